// The client for Node.js. Its module is read from the disk, and its replica is in memory.

import { readFileSync } from 'node:fs';
import { open as openWith } from './page/open.js';

export { ShoalError } from './errors.js';
export { add, addToSet, removeFromSet } from './page/handles.js';
export { atomic } from './values/atomic.js';

export function open(options = {}) {
  const wasm = readFileSync(new URL('./engine_bg.wasm', import.meta.url));
  return openWith({ wasm, ...options });
}
