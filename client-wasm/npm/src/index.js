// The entry point for applications. Types and their documentation: index.d.ts.

export { open } from './open.js';
export { ShoalError } from './errors.js';
export { add, addToSet, removeFromSet } from './handles.js';
