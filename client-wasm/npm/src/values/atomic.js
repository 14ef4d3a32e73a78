// Marks an object that a document stores as one value, so that it never merges with another one.
//
// Shape: a marked object is a shallow copy with a hidden property. It is still plain JSON, so an
// array or a plain value can have one, and nothing needs to unwrap it.
// Source: docs/guides/documents.md#atomic-values.

import { isFields } from './json.js';

// Other copies of this package know the same symbol.
const ATOMIC = Symbol.for('shoal.atomic');

// Any other value is stored whole anyway.
export const atomic = (value) => (isFields(value) ? mark({ ...value }) : value);

export const isAtomic = (value) => value?.[ATOMIC] === true;

// Gives a deep copy the marks of its original.
export function copyMarks(original, copy) {
  if (!isFields(original)) return;
  if (isAtomic(original)) mark(copy);
  else for (const name of Object.keys(copy)) copyMarks(original[name], copy[name]);
}

const mark = (object) => Object.defineProperty(object, ATOMIC, { value: true });
