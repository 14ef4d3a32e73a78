// Ranges of keys.
//
// Shape: [from, to], where `to` is excluded. Both are binary strings (`utf8`), so they compare as
// keys do on nodes.

import { ShoalError } from '../errors.js';
import { isObject, isText, utf8 } from '../values/json.js';

// No text has the byte 255.
export const ALL = ['', '\xff'];
const KEY_BYTES_MAX = 512;

// A missing range covers nothing.
export const covers = (outer, [from, to]) => outer?.[0] <= from && to <= outer[1];
export const hull = (a, b) => (a ? [a[0] < b[0] ? a[0] : b[0], a[1] > b[1] ? a[1] : b[1]] : b);
export const overlap = (a, b) => [a[0] > b[0] ? a[0] : b[0], a[1] < b[1] ? a[1] : b[1]];
export const only = (key) => [utf8(key), `${utf8(key)}\0`];

export function rangeOf({ from, to, prefix }) {
  // A prefix ends where its last character is the next one. The greatest character has none.
  const [, head, last] = /^(.*)([^\u{10ffff}])/su.exec((prefix ??= '')) ?? [];
  const between = (from, to) => [utf8(from ?? ''), to == null ? '\xff' : utf8(to)];
  return overlap(
    between(from, to),
    between(prefix, last && head + String.fromCodePoint(last.codePointAt(0) + 1)),
  );
}

// Returns the range that a page names as `keep`.
export function keptRange(keep) {
  const isValid =
    keep === true ||
    (isObject(keep) &&
      Object.entries(keep).every(
        ([name, value]) => /^(from|to|prefix)$/.test(name) && isText(value ?? ''),
      ));
  const range = isValid && rangeOf(keep);
  if (range[0] < range[1] && range.every(({ length }) => length <= KEY_BYTES_MAX)) return range;
  throw new ShoalError(
    'bad_request',
    '`keep` must be true, or a range of keys that is not empty: from, to, prefix',
  );
}

// Returns a range as pages see it.
export function shownRange([from, to]) {
  const text = (bytes) => decodeURIComponent(escape(bytes));
  return { ...(from && { from: text(from) }), ...(to < '\xff' && { to: text(to) }) };
}
