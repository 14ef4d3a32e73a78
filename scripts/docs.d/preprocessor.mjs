// A preprocessor of mdBook that makes the links of the repository work in the site.
//
// It adds a page for each file or directory outside of docs/ that a page links to.
// Shape: mdBook writes [context, book] to standard input, and reads the changed book. A `file` is a
// path from the root.

import { execFileSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { dirname, extname, join, relative } from 'node:path';
import { json } from 'node:stream/consumers';

// Links to these files lead to the pages that are generated from them.
const GENERATED = {
  'client-rs/src/lib.rs': 'api/rust/shoal_client/index.html',
  'client-wasm/npm/src': 'api/js/index.html',
  'docs/SUMMARY.md': 'toc.html',
};
const LANGUAGES = { mjs: 'js', tsx: 'ts', service: 'ini', conf: 'nginx' };
// A block or span of code, which stays as it is, or the path and the fragment of a relative link.
const CODE_OR_LINK = /^ *```[^]*?^ *```|`[^`\n]*`|\]\(([^\s:#)]+)(#[^)]*)?\)/gm;

if (process.argv[2] === 'supports') process.exit(0);

// mdBook starts this program in docs/.
process.chdir('..');

const [, book] = await json(process.stdin);
const tracked = execFileSync(
  'git',
  ['ls-files', '-z', '--cached', '--others', '--exclude-standard'],
  { encoding: 'utf8' },
).split('\0');
const pages = new Map(chaptersOf(book.items).map((page) => [join('docs', page.source_path), page]));
const sources = pages.get('docs/reference/repository.md');

// The loop also visits the pages that it adds.
for (const [file, page] of pages) {
  page.path = sitePath(file);
  if (!file.endsWith('.md')) continue;
  page.content = page.content.replace(CODE_OR_LINK, (text, path, fragment = '') =>
    path ? `](${relative(dirname(page.path), resolve(file, path))}${fragment})` : text,
  );
}

sources.sub_items.sort((a, b) => (a.Chapter.name < b.Chapter.name ? -1 : 1));
for (const [index, { Chapter: page }] of sources.sub_items.entries()) {
  page.number = [...sources.number, index + 1];
  sources.content += `\n- [${page.name}](${relative(dirname(sources.path), page.path)})`;
}
process.stdout.write(JSON.stringify(book));

function chaptersOf(items) {
  return items
    .flatMap(({ Chapter: page }) => (page ? [page, ...chaptersOf(page.sub_items)] : []))
    .filter((page) => page.path);
}

/**
 * Returns the path in the site for a link in the file `from`, and adds the page if it lies outside
 * of docs/.
 */
function resolve(from, link) {
  let file = join(dirname(from), link, '.');
  if (GENERATED[file]) return GENERATED[file];
  const readme = join(file, 'README.md');
  if (tracked.includes(readme)) file = readme;
  if (!tracked.includes(file) && !filesIn(file).length)
    throw new Error(`${from}: ${link} is not in the repository`);
  if (!file.startsWith('docs/') && !pages.has(file)) add(sources, file, file);
  return sitePath(file);
}

/**
 * Returns where a file lies in the site. Source files and `.github` lose their dots, because web
 * servers hide files such as `.env`.
 */
function sitePath(file) {
  const page = file.replace(/README\.md$/, 'index.md');
  if (file.startsWith('docs/')) return relative('docs', page);
  return file.endsWith('.md')
    ? `repository/${page.replace(/^\./, '_')}`
    : `source/${file.replaceAll('.', '_')}.md`;
}

function add(parent, file, name) {
  const path = sitePath(file);
  const page = {
    name,
    path,
    source_path: path,
    content: contentOf(file),
    sub_items: [],
    parent_names: [parent.name],
  };
  parent.sub_items.push({ Chapter: page });
  pages.set(file, page);
}

/** Returns a file or a directory as Markdown. */
function contentOf(file) {
  if (!tracked.includes(file))
    return `# ${file}\n\nThis directory of the repository contains:\n\n\`\`\`text\n${filesIn(file).join('\n')}\n\`\`\`\n`;
  const text = readFileSync(file, 'utf8');
  const type = extname(file).slice(1);
  return type === 'md'
    ? text
    : `# ${file}\n\n\`\`\`\`${LANGUAGES[type] ?? type}\n${text}\`\`\`\`\n`;
}

function filesIn(directory) {
  return tracked
    .filter((file) => file.startsWith(`${directory}/`))
    .map((file) => relative(directory, file));
}
