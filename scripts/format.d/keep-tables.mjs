// A plugin of Prettier that leaves the tables in Markdown as they are.
//
// Prettier pads each cell to the widest of its column. Our cells hold sentences, so rows would be
// hundreds of columns wide, and a change of one cell could change every row.
// Shape: the parser is Prettier's own. Each table then becomes raw HTML, which is printed as it is.

import markdown from 'prettier/plugins/markdown';

const builtIn = markdown.parsers.markdown;

export const parsers = {
  markdown: {
    ...builtIn,
    async parse(text, options) {
      return keepTables(await builtIn.parse(text, options), text);
    },
  },
};

function keepTables(node, text) {
  if (node.type === 'table') {
    const { position } = node;
    const source = text.slice(position.start.offset, position.end.offset);
    // The list or quotation around a table prints the indentation of its rows again.
    return { type: 'html', value: source.replace(/^[ >]+/gm, ''), position };
  }
  if (node.children) node.children = node.children.map((child) => keepTables(child, text));
  return node;
}
