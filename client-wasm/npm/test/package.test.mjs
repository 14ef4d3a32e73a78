// Tests of the published package: its size, and its types as programs use them.

import assert from 'node:assert/strict';
import { execFileSync, spawnSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { brotliCompressSync } from 'node:zlib';

const package_ = join(import.meta.dirname, '..');
const BYTES_MAX = 200 * 1024;

const read = (name) => readFileSync(join(package_, 'dist', name));

// Returns a script and all scripts that it imports.
function loaded(name, files = new Set()) {
  files.add(name);
  for (const [, next] of read(name)
    .toString()
    .matchAll(/(?:from|import) ?["']\.\/([\w-]+\.js)["']/g)) {
    if (!files.has(next)) loaded(next, files);
  }
  return files;
}

test('the whole client, compressed as servers send it, stays below its limit', () => {
  const files = [...loaded('index.js'), 'engine_bg.wasm'];
  const sizes = files.map((name) => [name, brotliCompressSync(read(name)).length]);
  const all = sizes.reduce((sum, [, size]) => sum + size, 0);
  console.log(`${all} bytes: ${sizes.map(([name, size]) => `${name} ${size}`).join(', ')}`);
  assert.ok(all <= BYTES_MAX, `${all} bytes are more than ${BYTES_MAX}; was it built with --dev?`);
});

test('the types fit the example programs', () => {
  execFileSync(join(package_, 'node_modules/.bin/tsc'), ['--project', join(package_, 'test')], {
    stdio: 'inherit',
  });
});

test('an uncaught error of a service prints no minified source', () => {
  const script =
    "import { Client } from './dist/server.js'; new Client('http://127.0.0.1:1', { timeoutMs: -1 });";
  const { stderr } = spawnSync(process.execPath, ['--input-type=module', '--eval', script], {
    cwd: package_,
    encoding: 'utf8',
  });
  assert.match(stderr, /invalid timeoutMs -1/);
  assert.doesNotMatch(stderr, /.{1000}/);
});
