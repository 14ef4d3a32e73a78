// The client for Node.js. Its module is read from the disk, and its replica is in memory.

import { readFile } from 'node:fs/promises';
import { WebSocket } from 'ws';
import { connect as open } from './connect.js';

export { ShoalError } from './errors.js';
export { add, addToSet, removeFromSet } from './handles.js';

export async function connect(options = {}) {
  const wasm = await readFile(new URL('./engine_bg.wasm', import.meta.url));
  // Node.js has a WebSocket of its own only since version 22.
  return open({ wasm, webSocket: globalThis.WebSocket ?? WebSocket, ...options });
}
