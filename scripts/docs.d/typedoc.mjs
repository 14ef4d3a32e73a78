// Writes the reference of the JavaScript client into the directory in the argument: one module for each import of the package.

import { readFileSync } from 'node:fs';
import { basename } from 'node:path';
import { Application, Converter, ReflectionKind } from 'typedoc';

const { name, exports } = JSON.parse(readFileSync('client-wasm/npm/package.json', 'utf8'));
// The import of each declaration file. If several share one, the first counts.
const imports = {};
for (const [path, { types }] of Object.entries(exports)) {
  if (types) imports[basename(types, '.d.ts')] ??= name + path.slice(1);
}

const typedoc = await Application.bootstrap({
  name: 'Shoal for JavaScript',
  entryPoints: Object.keys(imports).map((file) => `client-wasm/npm/src/${file}.d.ts`),
  tsconfig: 'scripts/docs.d/tsconfig.json',
  readme: 'none',
  disableSources: true,
  excludeExternals: true,
});
typedoc.converter.on(Converter.EVENT_RESOLVE_BEGIN, ({ project }) => {
  for (const module of project.getChildrenByKind(ReflectionKind.Module)) module.name = imports[module.name];
});

const project = await typedoc.convert();
if (project) await typedoc.generateDocs(project, process.argv[2]);
if (!project || typedoc.logger.hasErrors()) process.exit(1);
