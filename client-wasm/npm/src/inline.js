// The client with its WebAssembly module inside, for bundlers and servers that carry only scripts. It is a third
// larger.

import { connect as open } from './connect.js';
import module from './engine_inline.js';

export { ShoalError } from './errors.js';
export { add, addToSet, removeFromSet } from './handles.js';

export const connect = (options) =>
  open({ wasm: Uint8Array.from(atob(module), (character) => character.charCodeAt(0)), ...options });
