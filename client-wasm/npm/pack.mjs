// Adds to a build what nodes send: the npm package, and compressed copies of the files that pages
// load without a bundler.
//
// Invariant: equal files give equal bytes, whatever their dates and modes are, because lock files
// have the package's hash.

import { execFileSync } from 'node:child_process';
import {
  mkdirSync,
  mkdtempSync,
  readFileSync,
  readdirSync,
  renameSync,
  rmSync,
  statSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { basename, dirname, join, resolve } from 'node:path';
import { brotliCompressSync, gzipSync } from 'node:zlib';

const ONLY_IN_PACKAGE = /^(engine_inline|inline|node|sandbox|testing)|\.d\.ts$/;

const directory = resolve(process.argv[2]);
const stage = mkdtempSync(join(tmpdir(), 'shoal-package-'));
const source = (name) => readFileSync(join(import.meta.dirname, name));
const add = (name, bytes) => {
  mkdirSync(dirname(join(stage, name)), { recursive: true });
  writeFileSync(join(stage, name), bytes);
};
process.umask(0o022);

for (const name of readdirSync(directory, { recursive: true })) {
  const path = join(directory, name);
  if (/\.(br|gz|tgz)$/.test(name) || statSync(path).isDirectory()) continue;
  const bytes = readFileSync(path);
  add(join('dist', name), bytes);
  if (ONLY_IN_PACKAGE.test(name)) continue;
  writeFileSync(`${path}.br`, brotliCompressSync(bytes));
  writeFileSync(`${path}.gz`, gzipSync(bytes, { level: 9 }));
}

const { scripts, devDependencies, ...manifest } = JSON.parse(source('package.json'));
add('package.json', `${JSON.stringify(manifest, null, 2)}\n`);
for (const name of ['README.md', '../../LICENSE-APACHE', '../../LICENSE-MIT'])
  add(basename(name), source(name));
execFileSync('npm', ['pack', '--loglevel=error', '--pack-destination', directory], { cwd: stage });
renameSync(
  join(directory, `shoal-client-${manifest.version}.tgz`),
  join(directory, 'shoal-client.tgz'),
);
rmSync(stage, { recursive: true });
