// The entry point for applications. Types and their documentation: index.d.ts.

export { open } from './page/open.js';
export { ShoalError } from './errors.js';
export { add, addToSet, removeFromSet } from './page/handles.js';
export { atomic } from './values/atomic.js';
