// The sandbox for Node.js, where modules are read from the disk.

import { readFile } from 'node:fs/promises';
import { sandbox as open } from './testing.js';

const read = (name) => readFile(new URL(name, import.meta.url));

export async function sandbox(options = {}) {
  return open({
    wasm: await read('./engine_bg.wasm'),
    module: await read('./sandbox_bg.wasm'),
    ...options,
  });
}
