// Reads the pages of a collection, as `client-wasm/src/replica/pages.rs` writes them.
//
// Shape: a page is a pair of its start, as a binary string, and its bytes. A list of pages is
// sorted by start. Neither is ever changed.

import { compareBytes, textOf, utf8 } from './json.js';

const HEAD_BYTES = 12;
const length = (bytes, at) =>
  (bytes[at] | (bytes[at + 1] << 8) | (bytes[at + 2] << 16) | (bytes[at + 3] << 24)) >>> 0;

// Returns the number of leading items for which `isBefore` holds.
export function bisect(items, isBefore) {
  let low = 0;
  let high = items.length;
  while (low < high) {
    const middle = (low + high) >> 1;
    if (isBefore(items[middle])) low = middle + 1;
    else high = middle;
  }
  return low;
}

// Calls `visit` with the offsets of each row's key, object and proofs, until it returns something.
// Returns that.
function walk(bytes, visit) {
  for (let at = 0; at < bytes.length;) {
    const start = at + HEAD_BYTES + length(bytes, at);
    const end = start + length(bytes, at + 4);
    const found = visit(at + HEAD_BYTES, start, end);
    if (found) return found;
    at = end + length(bytes, at + 8);
  }
}

// Returns the rows of a page: each has its `key`, and an object in `bytes` from `start` to `end`.
// Keys that are not text are left out.
export function rowsOf([, bytes]) {
  const rows = [];
  walk(bytes, (at, start, end) => {
    const key = textOf(bytes, at, start);
    if (key !== undefined) rows.push({ key, bytes, start, end });
  });
  return rows;
}

export function rowCount(page) {
  if (page.count === undefined) {
    page.count = 0;
    walk(page[1], () => void page.count++);
  }
  return page.count;
}

export function findRow(pages, key) {
  const sought = utf8(key);
  const bytes = pages[bisect(pages, (page) => page[0] <= sought) - 1]?.[1];
  return (
    bytes &&
    walk(
      bytes,
      (at, start, end) =>
        compareBytes(bytes, at, start, sought) === 0 && { key, bytes, start, end },
    )
  );
}

// Applies changed pages; one without bytes is removed. Returns the new list, and the pages that
// have left and entered it.
export function withPages(pages, changed) {
  const all = [...pages];
  const left = [];
  const entered = [];
  for (const page of changed) {
    const [start, bytes] = page;
    const at = bisect(all, (other) => other[0] < start);
    if (all[at]?.[0] === start) {
      if (bytes && isSame(all[at][1], bytes)) {
        all[at] = page;
        continue;
      }
      left.push(...all.splice(at, 1));
    }
    if (bytes) {
      all.splice(at, 0, page);
      entered.push(page);
    }
  }
  return [all, left, entered];
}

// Calls `visit` with each key whose object differs between two lists of pages, and with its new row
// if it has one.
export function eachDifference(left, entered, visit) {
  const before = new Map();
  for (const page of left) for (const row of rowsOf(page)) before.set(row.key, row);
  for (const page of entered) {
    for (const row of rowsOf(page)) {
      const old = before.get(row.key);
      if (old) before.delete(row.key);
      if (!old || !isSame(objectOf(old), objectOf(row))) visit(row.key, row);
    }
  }
  for (const key of before.keys()) visit(key);
}

export const objectOf = ({ bytes, start, end }) => bytes.subarray(start, end);

function isSame(a, b) {
  if (a === b || a.length !== b.length) return a === b;
  for (let at = 0; at < a.length; at++) if (a[at] !== b[at]) return false;
  return true;
}
