// Writes the reference of the JavaScript client into the directory in the argument: one module for
// each import of the package.

import { readFileSync } from 'node:fs';
import { basename } from 'node:path';
import { Application, Comment, Converter, ReflectionKind } from 'typedoc';

const { name, exports } = JSON.parse(readFileSync('client-wasm/npm/package.json', 'utf8'));
// The import of each declaration file. If several share one, the first counts.
const imports = {};
for (const [path, { types }] of Object.entries(exports)) {
  if (types) imports[basename(types, '.d.ts')] ??= name + path.slice(1);
}
const source = (file) => `client-wasm/npm/src/${file}.d.ts`;

const typedoc = await Application.bootstrap({
  name: 'Shoal for JavaScript',
  entryPoints: Object.keys(imports).map(source),
  tsconfig: 'scripts/docs.d/tsconfig.json',
  readme: 'none',
  disableSources: true,
  excludeExternals: true,
  navigation: { includeFolders: false },
  useFirstParagraphOfCommentAsSummary: true,
});
typedoc.converter.on(Converter.EVENT_RESOLVE_BEGIN, ({ project }) => {
  for (const module of project.getChildrenByKind(ReflectionKind.Module)) {
    // The comment that opens a file describes its module.
    const header = readFileSync(source(module.name), 'utf8').match(/^\/\*\*([^]*?)\*\//)?.[1];
    if (header)
      module.comment ??= new Comment([
        { kind: 'text', text: header.replace(/^ \* ?/gm, '').trim() },
      ]);
    module.name = imports[module.name];
  }
});

const project = await typedoc.convert();
if (!project) process.exit(1);
typedoc.validate(project);
await typedoc.generateDocs(project, process.argv[2]);
if (typedoc.logger.hasErrors()) process.exit(1);
