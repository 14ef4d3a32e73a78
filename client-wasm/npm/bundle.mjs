// Bundles the scripts of a directory into a few small files. A page loads `index.js` and one file that all entry
// points share. Comments, spaces and long local names are removed.

import { readdirSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { rolldown } from 'rolldown';

const ENTRIES = ['backend', 'consistent', 'index', 'inline', 'node', 'react', 'sandbox', 'tanstack', 'testing', 'testing-node', 'yjs'];
const ELSEWHERE = [/^node:/, 'react', 'ws', 'yjs', /engine_inline/];

const IN_PAGES = /\/(?!sandbox|testing)[\w-]+\.js$/;

const [directory] = process.argv.slice(2);
const input = Object.fromEntries(ENTRIES.map((name) => [name, join(directory, `${name}.js`)]));
const bundle = await rolldown({ input, external: ELSEWHERE });
const { output } = await bundle.generate({
  format: 'esm',
  minify: true,
  chunkFileNames: '[name].js',
  codeSplitting: { groups: [{ name: 'shared', test: IN_PAGES, minShareCount: 2 }] },
});
for (const name of readdirSync(directory).filter((name) => name.endsWith('.js'))) rmSync(join(directory, name));
for (const { fileName, code } of output) writeFileSync(join(directory, fileName), code.replaceAll('/* @__PURE__ */ ', ' '));
