// Bundles the scripts of a directory into a few small files. A page loads `index.js` and
// `shared.js`, which has nothing that only optional entry points import. Comments, spaces and long
// local names are removed.

import {
  readFileSync,
  readdirSync,
  realpathSync,
  rmSync,
  rmdirSync,
  statSync,
  writeFileSync,
} from 'node:fs';
import { dirname, join, relative } from 'node:path';
import { rolldown } from 'rolldown';

const { exports } = JSON.parse(readFileSync(join(import.meta.dirname, 'package.json')));
const ENTRIES = [...JSON.stringify(exports).match(/[\w-]+(?=\.js")/g), 'sandbox'].sort();
const ELSEWHERE = [/^node:/, 'react', 'yjs', /engine_inline/];
// Node.js prints the source line of an uncaught error, which here is a whole file, unless the line
// has this text.
const NO_SOURCE_LINE = '/*node-do-not-add-exception-line*/';
// The scripts that throw the errors of the client for servers.
const OF_SERVERS = /^(server\.js$|server\/|http\/)/;

// Rolldown names each script by its real path.
const directory = realpathSync(process.argv[2]);

// The scripts that `index.js` imports, directly or not. The loop also visits those that it adds.
const core = new Set([join(directory, 'index.js')]);
for (const script of core) {
  const imports = readFileSync(script, 'utf8').matchAll(/from ["'](\.\.?\/[\w./-]+\.js)["']/g);
  for (const [, path] of imports) core.add(join(dirname(script), path));
}

const input = Object.fromEntries(ENTRIES.map((name) => [name, join(directory, `${name}.js`)]));
const bundle = await rolldown({ input, external: ELSEWHERE });
const { output } = await bundle.generate({
  format: 'esm',
  minify: true,
  chunkFileNames: '[name].js',
  codeSplitting: { groups: [{ name: 'shared', test: (id) => core.has(id), minShareCount: 2 }] },
});

// The bundles replace all scripts. A folder stays only if it has declarations of types.
for (const name of readdirSync(directory, { recursive: true })) {
  if (name.endsWith('.js')) rmSync(join(directory, name));
}
// In this order, a folder comes after those in it.
for (const name of readdirSync(directory, { recursive: true }).sort().reverse()) {
  const path = join(directory, name);
  if (statSync(path).isDirectory() && readdirSync(path).length === 0) rmdirSync(path);
}
for (const { fileName, code, moduleIds } of output) {
  const mark = moduleIds.some((id) => OF_SERVERS.test(relative(directory, id)))
    ? NO_SOURCE_LINE
    : '';
  writeFileSync(join(directory, fileName), mark + code.replaceAll('/* @__PURE__ */ ', ' ') + mark);
}
