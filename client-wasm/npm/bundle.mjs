// Bundles the scripts of a directory into a few small files. A page loads `index.js` and `shared.js`, which has
// nothing that only optional entry points import. Comments, spaces and long local names are removed.

import { readFileSync, readdirSync, rmSync, writeFileSync } from 'node:fs';
import { basename, join } from 'node:path';
import { rolldown } from 'rolldown';

const { exports } = JSON.parse(readFileSync(join(import.meta.dirname, 'package.json')));
const ENTRIES = [...JSON.stringify(exports).match(/[\w-]+(?=\.js")/g), 'sandbox'].sort();
const ELSEWHERE = [/^node:/, 'react', 'ws', 'yjs', /engine_inline/];
// Node.js prints the source line of an uncaught error, which here is a whole file, unless the line has this text.
const NO_SOURCE_LINE = '/*node-do-not-add-exception-line*/';

const [directory] = process.argv.slice(2);
const core = new Set(['index.js']);
for (const name of core) {
  for (const [, next] of readFileSync(join(directory, name), 'utf8').matchAll(/from ["']\.\/([\w-]+\.js)["']/g)) core.add(next);
}

const input = Object.fromEntries(ENTRIES.map((name) => [name, join(directory, `${name}.js`)]));
const bundle = await rolldown({ input, external: ELSEWHERE });
const { output } = await bundle.generate({
  format: 'esm',
  minify: true,
  chunkFileNames: '[name].js',
  codeSplitting: { groups: [{ name: 'shared', test: (id) => core.has(basename(id)), minShareCount: 2 }] },
});
for (const name of readdirSync(directory).filter((name) => name.endsWith('.js'))) rmSync(join(directory, name));
for (const { fileName, code, moduleIds } of output) {
  const mark = moduleIds.some((id) => basename(id).startsWith('server')) ? NO_SOURCE_LINE : '';
  writeFileSync(join(directory, fileName), mark + code.replaceAll('/* @__PURE__ */ ', ' ') + mark);
}
