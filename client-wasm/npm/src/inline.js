// The client with its WebAssembly module inside, for bundlers and servers that carry only scripts.
// It is a third larger.

import module from './engine_inline.js';
import { open as openWith } from './page/open.js';

export { ShoalError } from './errors.js';
export { add, addToSet, removeFromSet } from './page/handles.js';
export { atomic } from './values/atomic.js';

export const open = (options) =>
  openWith({
    wasm: Uint8Array.from(atob(module), (character) => character.charCodeAt(0)),
    ...options,
  });
