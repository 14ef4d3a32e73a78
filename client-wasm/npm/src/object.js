// Reads the view of an object from its canonical bytes (docs/formats/object.md). A query reads only its own fields.
//
// Shape: a *view* lists the live content by type, each as `{ type, value }`: usually one type, several after
// concurrent writes of different types.
// Invariant: views are those of `protocol/src/object/projection.rs`. `test/object.test.mjs` compares them.

import { LONG_NUMBER, compareBytes, isText, number, parse, parseExact, textOf } from './json.js';
import { exactValues, inOrder } from './terms.js';

// The numbers of `Conflict`.
const LWW = 1;
const DELETE_WINS = 3;
const VERSION_WITH_FLOOR = 3;
const MARKER = '\0';
const BASE_BYTES_MAX = 65_536;
const CONTENT_TYPES = ['application/json', 'application/octet-stream', 'application/msgpack'];
const NIL = 0xc0;
// The bytes of the number that follows each MessagePack tag from `NIL` on.
const WIDTHS = [0, 0, 0, 0, 1, 2, 4, 0, 0, 0, 0, 0, 1, 2, 4, 8, 1, 2, 4, 8, 0, 0, 0, 0, 0, 1, 2, 4, 2, 4, 2, 4];

// The media types of the values that are bytes.
export const contentTypes = new WeakMap();

// The state of the current call of `project`. `entries` are the shown ones of the last register.
let bytes, at, conflict, time, ends, entries, marker;

// Returns the `view` of the object at `offset`, and the time at which the first value in it `ends`. `rules` has the
// keyspace's `conflict` and the `time`. With `fields` (sorted binary strings), other top-level fields may be left out.
// An unreadable object shows nothing.
export function project(input, offset, rules, fields) {
  ({ conflict, time } = rules);
  ends = Infinity;
  marker = undefined;
  try {
    bodyOffset(input, offset);
    const view = body(true, fields);
    // Content in another field makes the key exist, too.
    return fields && view.length === 0 ? project(input, offset, rules) : { view, ends };
  } catch {
    return { view: [], ends };
  }
}

// Returns where the context of an object ends.
export function bodyOffset(input, offset) {
  bytes = input;
  at = offset + 2;
  skip(bytes[offset] === VERSION_WITH_FLOOR ? 3 : 2);
  return at;
}

function body(isTop, fields, isMarker) {
  const view = [];
  let base;
  for (let count = next(); count > 0; count--) {
    const type = TYPES[next() - 1];
    const one = { type, value: VALUES[type](isTop, fields, isMarker), expiresAt: undefined };
    if (one.value === undefined) continue;
    if (isTop && type === 'map') one.expiresAt = marker?.expiresAt;
    if (type === 'register') {
      const last = entries.reduce((last, { expiry }) => Math.max(last, expiry), 0);
      if (last < Infinity) one.expiresAt = last;
      if (entries.length === 1 && !isTop) base = entries[0];
    } else if (base && addBase(one, view[0].value[0], base)) {
      view.shift();
      base = null;
    }
    view.push(one);
  }
  return view;
}

// By type, in the order of their tags: reads a store, and returns its live content or nothing.
const VALUES = {
  register(isTop, fields, isMarker) {
    const count = next();
    let all = [];
    while (all.length < count) all.push(entry(count > 1));
    // Entries are in the order of their dots, which decide between equal dates.
    if (count > 1 && (conflict === LWW || conflict === DELETE_WINS)) all = [all.reduce((winner, one) => (one.date >= winner.date ? one : winner))];
    entries = [];
    for (const one of all) {
      if (one.expiry <= time || entries.some((other) => isSame(one, other))) continue;
      entries.push(one);
      ends = Math.min(ends, one.expiry);
    }
    if (entries.length > 0) return isMarker ? entries : valuesOf(entries);
  },

  flag: () => (skip(1), true),

  set() {
    const elements = new Set();
    for (let count = next(); count > 0; count--) {
      elements.add(isString(bytes[at]) ? text() : isBinary(bytes[at]) ? bytes.slice(span(), at) : number(integer()));
      skip(1);
    }
    return elements;
  },

  counter() {
    next();
    skip(2);
    let sum;
    for (let count = next(); count > 0; count -= 5) {
      next();
      const [added, subtracted, addedReset, subtractedReset] = [integer(), integer(), integer(), integer()];
      if (added > addedReset) sum = (sum ?? 0n) + added - addedReset;
      if (subtracted > subtractedReset) sum = (sum ?? 0n) - subtracted + subtractedReset;
    }
    if (sum !== undefined) return saturated(sum);
  },

  map(isTop, fields) {
    const live = {};
    let [shows, wanted] = [false, 0];
    for (let count = next(); count > 0; count--) {
      const start = span();
      if (isTop && compareBytes(bytes, start, at, MARKER) === 0) {
        [marker] = body(false, undefined, true);
        shows ||= marker;
        continue;
      }
      if (fields) {
        let order;
        while (wanted < fields.length && (order = compareBytes(bytes, start, at, fields[wanted])) > 0) wanted++;
        if (wanted === fields.length) break;
        if (order < 0) {
          skip(1);
          continue;
        }
      }
      const name = textOf(bytes, start, at);
      const value = body();
      if (value.length === 0) continue;
      name === '__proto__' ? Object.defineProperty(live, name, { value, enumerable: true }) : (live[name] = value);
      shows ||= !isTop || conflict !== DELETE_WINS;
    }
    if (shows) return live;
  },
};
const TYPES = Object.keys(VALUES);

function entry(needsDate) {
  next();
  skip(2);
  const date = needsDate ? integer() : skip(1);
  const type = isString(bytes[at]) ? text() : CONTENT_TYPES[next()];
  const expiry = bytes[at] === NIL ? (at++, Infinity) : next();
  return { date, type, expiry, start: span(), end: at };
}

const isSame = (a, b) =>
  a.type === b.type && a.expiry === b.expiry && a.end - a.start === b.end - b.start &&
  bytes.subarray(a.start, a.end).every((byte, offset) => byte === bytes[b.start + offset]);

function valuesOf(entries) {
  let isLong;
  const values = entries.map((one) => valueOf(one, (text) => ((isLong ||= LONG_NUMBER.test(text)), parse(text))));
  if (isLong) exactValues.set(values, entries.map((one) => valueOf(one, (text) => (JSON.parse(text), parseExact(text)))));
  return values;
}

function valueOf({ type, start, end }, read) {
  try {
    if (type === CONTENT_TYPES[0]) return read(textOf(bytes, start, end));
  } catch {}
  const value = bytes.slice(start, end);
  contentTypes.set(value, type);
  return value;
}

// Lets a counter start from an integer, or a set from an array (`protocol/src/object/base.rs`). Returns whether it did.
function addBase(one, base, { start, end }) {
  const isInteger = (value) => (typeof value === 'bigint' || Number.isInteger(value)) && saturated(value) === value;
  const isElement = (value) => (isText(value) ? !/\p{Cs}/u.test(value) : isInteger(value));
  const fits = one.type === 'set' ? Array.isArray(base) && base.every(isElement) : one.type === 'counter' && isInteger(base);
  // `1.0` is not an integer, and nodes look only at the first bytes for the type.
  if (!fits || end - start > BASE_BYTES_MAX || /^\s{64}|[.e]/i.test(textOf(bytes, start, end).replace(/"([^"\\]|\\.)*"/g, ''))) return false;
  one.value = one.type === 'set' ? inOrder([...base, ...one.value]) : saturated(BigInt(base) + BigInt(one.value));
  return true;
}

const LIMIT = 2n ** 63n;
const saturated = (sum) => number(sum >= LIMIT ? LIMIT - 1n : sum < -LIMIT ? -LIMIT : sum);

const isString = (tag) => tag >> 5 === 5 || (tag >= 0xd9 && tag <= 0xdb);
const isBinary = (tag) => tag >= 0xc4 && tag <= 0xc6;

// Reads an unsigned number, a length or a count.
function next() {
  const tag = bytes[at++];
  if (tag < NIL) return tag & (tag < 0x80 ? 127 : tag < 0xa0 ? 15 : 31);
  if (tag === undefined) throw new RangeError();
  let value = 0;
  for (let width = WIDTHS[tag - NIL]; width > 0; width--) value = value * 256 + bytes[at++];
  return value;
}

// Reads any integer exactly.
function integer() {
  const tag = bytes[at++];
  const width = WIDTHS[tag - NIL];
  if (!width) return BigInt((tag << 24) >> 24);
  const value = bytes.subarray(at, (at += width)).reduce((value, byte) => (value << 8n) | BigInt(byte), 0n);
  return tag < 0xd0 ? value : BigInt.asIntN(8 * width, value);
}

// Passes over a string or bytes, and returns where the content begins.
function span() {
  const length = next();
  return (at += length) - length;
}

const text = () => textOf(bytes, span(), at);

function skip(count) {
  for (; count > 0; count--) {
    const tag = bytes[at];
    if (tag < 0x80) at++;
    else if (tag < 0x90 || tag === 0xde || tag === 0xdf) count += 2 * next();
    else if (tag < 0xa0 || tag === 0xdc || tag === 0xdd) count += next();
    else if (tag === 0xcf) at += 9;
    else isString(tag) || isBinary(tag) ? span() : next();
  }
}
