// Copies and encodes the usual values at about the speed of `JSON.stringify`.
//
// Shape: a value is *ordinary* if `JSON.stringify` writes it as this client must. It has only plain
// objects without marks, arrays without holes, strings, booleans, `null`, and numbers that need no
// special form. All other values are left to the general functions, which also refuse bad ones.

import { MARK, stringify } from '../values/json.js';

// A deeper value is not ordinary. This ends the walk through a value that contains itself.
const DEPTH_MAX = 32;

/**
 * Returns what `stringify` does.
 * @param {unknown} value
 * @returns {string}
 */
export function encode(value) {
  return needsNoMarks(value, 0) ? JSON.stringify(value) : stringify(value);
}

/**
 * Returns a deep copy without the fields that are `undefined`; nothing unless the value is
 * ordinary.
 * @param {any} value
 * @returns {any}
 */
export function copyIfOrdinary(value, depth = 0) {
  if (typeof value !== 'object' || value === null) return isScalar(value) ? value : undefined;
  if (depth > DEPTH_MAX) return undefined;
  return Array.isArray(value) ? copyArray(value, depth) : copyObject(value, depth);
}

/**
 * @param {unknown[]} array
 * @param {number} depth
 */
function copyArray(array, depth) {
  if ('toJSON' in array || Object.keys(array).length !== array.length) return undefined;
  const copy = [];
  for (const element of array) {
    const copied = copyIfOrdinary(element, depth + 1);
    if (copied === undefined) return undefined;
    copy.push(copied);
  }
  return copy;
}

/**
 * @param {Record<string, unknown>} object
 * @param {number} depth
 */
function copyObject(object, depth) {
  // The mark of an atomic value is a symbol.
  const isPlain = Object.getPrototypeOf(object) === Object.prototype && !('toJSON' in object);
  if (!isPlain || Object.getOwnPropertySymbols(object).length > 0) return undefined;

  /** @type {Record<string, unknown>} */
  const copy = {};
  for (const name of Object.keys(object)) {
    const field = object[name];
    if (field === undefined) continue;
    const copied = copyIfOrdinary(field, depth + 1);
    // An assignment to `__proto__` would make no field.
    if (copied === undefined || name === '__proto__') return undefined;
    copy[name] = copied;
  }
  return copy;
}

/**
 * Returns whether `stringify` would mark no part of a value.
 * @param {any} value
 * @param {number} depth
 * @returns {boolean}
 */
function needsNoMarks(value, depth) {
  if (typeof value !== 'object' || value === null) return value === undefined || isScalar(value);
  if (depth > DEPTH_MAX || value.toJSON !== undefined) return false;
  for (const inner of Array.isArray(value) ? value : Object.values(value)) {
    if (!needsNoMarks(inner, depth + 1)) return false;
  }
  return true;
}

/** @param {unknown} value */
function isScalar(value) {
  if (typeof value === 'string') return !value.startsWith(MARK);
  if (typeof value === 'number') return Math.abs(value) <= Number.MAX_SAFE_INTEGER;
  return typeof value === 'boolean' || value === null;
}
