// Reads the view of an object from its canonical bytes (docs/formats/object.md). A query reads only
// its own fields.
//
// Shape: a *view* lists the live content by type, each as `{ type, value }`: usually one type,
// several after concurrent writes of different types. The readers of one body share a *place*, in
// which they note its values and edits. Dates are read only where they can decide something.
// Invariant: views are those of `protocol/src/crdt/object/projection.rs`. `test/object.test.mjs`
// compares them.

import { sumOf } from './additions.js';
import {
  LONG_NUMBER,
  binary,
  compareBytes,
  isText,
  number,
  parse,
  parseExact,
  stringify,
  textOf,
} from './json.js';
import { exactValues, order } from './terms.js';

// The numbers of `Conflict`.
const LWW = 1;
const DELETE_WINS = 2;
const VERSION_WITH_FLOOR = 3;
// Added to the version of an object with traces, which follow its body.
const WITH_TRACES = 4;
// The hidden field by which a put says that its document exists.
const MARKER = '\0';
const CONTENT_TYPES = ['application/json', 'application/octet-stream', 'application/msgpack'];
const NIL = 0xc0;
// The bytes of the number that follows each MessagePack tag from `NIL` on.
const WIDTHS = [
  0, 0, 0, 0, 1, 2, 4, 0, 0, 0, 0, 0, 1, 2, 4, 8, 1, 2, 4, 8, 0, 0, 0, 0, 0, 1, 2, 4, 2, 4, 2, 4,
];

// The media types of the values that are bytes.
export const contentTypes = new WeakMap();

// The state of the current call of `project`.
let bytes;
let at;
let conflict;
let time;
let ends;
let marker;
let actorsAt;

// Returns the `view` of the object at `offset`, and the time at which the first value in it `ends`.
// `rules` has the keyspace's `conflict` and the `time`. With `fields` (sorted binary strings),
// other top-level fields may be left out. An unreadable object shows nothing.
export function project(input, offset, rules, fields) {
  ({ conflict, time } = rules);
  ends = Infinity;
  marker = undefined;
  actorsAt = offset + 2;
  try {
    bodyOffset(input, offset);
    const view = body(placeOf(false, true), fields);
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
  skip((bytes[offset] & ~WITH_TRACES) === VERSION_WITH_FLOOR ? 3 : 2);
  return at;
}

// Returns the state that the readers of one body share. `date` is the timestamp of the latest write
// that shows. Edits (additions to a number or an array) before the `cutoff` have expired.
const placeOf = (isDated, isTop = false, isMarker = false) => ({
  isDated,
  isTop,
  isMarker,
  date: 0,
  cutoff: 0,
  entries: null,
});

// Reads the content of an object or a field, which has one part for each type.
function body(place, fields) {
  const count = next();
  const dates = count > 1 && {};
  let view = [];
  place.isDated ||= count > 1;
  for (let left = count; left > 0; left--) {
    const type = TYPES[next() - 1];
    const one = { type, value: VALUES[type](place, fields), expiresAt: undefined };
    if (dates) {
      dates[type] = place.date;
      place.date = 0;
    }
    if (one.value === undefined) continue;
    if (place.isTop && type === 'map') one.expiresAt = marker?.expiresAt;
    if (type === 'register') {
      const last = place.entries.reduce((last, { expiry }) => Math.max(last, expiry), 0);
      if (last < Infinity) one.expiresAt = last;
    }
    view.push(one);
  }
  // The usual case is one type. Several are combined where one edits another, and sorted by time.
  if (!dates) return view;

  for (const date of Object.values(dates)) note(place, date);
  if (!place.isTop && place.entries?.[0]) view = edited(view, place);
  return place.isTop && !place.hasFields
    ? view
    : view.sort((a, b) => Number(BigInt(dates[a.type]) - BigInt(dates[b.type])));
}

function note(place, date) {
  if (date > place.date) place.date = date;
}

// By type, in the order of their tags: reads a store, and returns its live content or nothing.
const VALUES = {
  register(place) {
    const count = next();
    let all = [];
    while (all.length < count) all.push(entry(count > 1 || place.isDated));
    if (count > 1) {
      // Entries are in the order of their dots, which decide between equal dates.
      const isLww = conflict === LWW || conflict === DELETE_WINS;
      if (isLww || !place.isTop) all.sort((a, b) => order(a.date, b.date));
      if (isLww) all = all.slice(-1);
    }
    const shown = [];
    for (const one of all) {
      if (one.expiry <= time) continue;
      shown.push(one);
      note(place, one.date);
      ends = Math.min(ends, one.expiry);
    }
    place.shown = shown;
    place.entries = count > 1 ? distinct(shown, place.isTop) : shown;
    if (shown.length > 0) return place.isMarker ? shown : valuesOf(place.entries);
    if (place.isTop) return;
    place.cutoff = Math.max(...all.map(expiredAt));
    place.expired = all;
  },

  flag(place) {
    for (const dot of datedDots()) note(place, dot >> 128n);
    return true;
  },

  set(place) {
    const elements = new Set();
    place.added = [];
    for (let count = next(); count > 0; count--) {
      const element = isString(bytes[at])
        ? text()
        : isBinary(bytes[at])
          ? bytes.slice(span(), at)
          : number(integer());
      if (place.entries) {
        const dots = datedDots();
        if (dots.at(-1) >> 144n < place.cutoff) continue;
        place.added.push([dots[0], element]);
      } else skip(1);
      elements.add(element);
    }
    if (elements.size > 0) return elements;
  },

  counter(place) {
    place.cells = cells();
    // What an expired number includes has expired with it.
    const expired = place.cutoff
      ? place.expired.flatMap((one) => (one.included ? [one.included] : []))
      : [];
    const sum = sumOf(place.cells, place.cutoff, expired, actors);
    if (sum !== undefined) return saturated((place.sum = sum));
  },

  map(place, fields) {
    const { isTop, isDated } = place;
    const live = {};
    let shows = false;
    let wanted = 0;
    for (let count = next(); count > 0; count--) {
      const start = span();
      const isMarker = isTop && compareBytes(bytes, start, at, MARKER) === 0;
      if (fields && !isMarker) {
        let side;
        while (
          wanted < fields.length &&
          (side = compareBytes(bytes, start, at, fields[wanted])) > 0
        )
          wanted++;
        if (wanted === fields.length) break;
        if (side < 0) {
          skip(1);
          continue;
        }
      }
      const name = textOf(bytes, start, at);
      const field = placeOf(isDated, false, isMarker);
      const value = body(field);
      if (value.length === 0) continue;
      if (isDated) place.hasFields = true;
      note(place, field.date);
      if (isMarker) {
        shows = marker = value[0];
        continue;
      }
      if (name === '__proto__') {
        Object.defineProperty(live, name, { value, enumerable: true });
      } else {
        live[name] = value;
      }
      shows ||= !isTop || conflict !== DELETE_WINS;
    }
    if (shows) return live;
  },

  marks(place) {
    place.removed = VALUES.set({});
  },
};
const TYPES = Object.keys(VALUES);

function entry(needsDate) {
  const partsCount = next();
  skip(2);
  const date = needsDate ? integer() : (skip(1), 0);
  const type = isString(bytes[at]) ? text() : CONTENT_TYPES[next()];
  const expiry = bytes[at] === NIL ? (at++, Infinity) : next();
  const start = span();
  const end = at;
  const included = partsCount > 6 ? cells() : undefined;
  return { date, type, expiry, start, end, included, json: undefined };
}

// Reads the cells of a counter, as `additions.js` takes them.
const cells = () =>
  Array.from({ length: next() / 6 }, () => ({
    index: next(),
    added: integer(),
    subtracted: integer(),
    addedReset: integer(),
    subtractedReset: integer(),
    date: integer(),
  }));

// Returns the actor at each index of the object's table.
function actors() {
  const position = at;
  at = actorsAt;
  const table = Array.from({ length: next() }, integer);
  at = position;
  return table;
}

// Returns when a value has expired. Nodes free the content of such a value, and store that time in
// its place.
const expiredAt = ({ type, expiry, start, end }) =>
  expiry ||
  (type === '~' && end - start === 8
    ? bytes.subarray(start, end).reduce((value, byte) => value * 256 + byte)
    : 0);

// Returns dots in the order of their dates, each as one number: date, actor and count, with 64 bits
// each.
const datedDots = () =>
  Array.from(
    { length: next() / 3 },
    () => (integer() << 64n) | integer() | (integer() << 128n),
  ).sort(order);

// Of equal values, the top level shows the first, and a field the last.
const distinct = (entries, isTop) =>
  entries.filter(
    (one, index) =>
      !entries.some((other, at) => (isTop ? at < index : at > index) && isSame(one, other)),
  );

function isSame(a, b) {
  if (a.type !== b.type || a.expiry !== b.expiry) return false;
  if (a.json || b.json) return jsonOf(a) === jsonOf(b);
  return (
    a.end - a.start === b.end - b.start &&
    bytes.subarray(a.start, a.end).every((byte, offset) => byte === bytes[b.start + offset])
  );
}

// Only an edited entry has its own `json`.
const jsonOf = ({ json, start, end }) => json ?? textOf(bytes, start, end);

function valuesOf(entries) {
  let isLong;
  const values = entries.map((one) =>
    valueOf(one, (text) => {
      isLong ||= LONG_NUMBER.test(text);
      return parse(text);
    }),
  );
  if (isLong)
    exactValues.set(
      values,
      entries.map((one) =>
        valueOf(one, (text) => {
          // This throws for invalid JSON, which `parseExact` might accept.
          JSON.parse(text);
          return parseExact(text);
        }),
      ),
    );
  return values;
}

function valueOf(one, read) {
  try {
    if (one.type === CONTENT_TYPES[0]) return read(jsonOf(one));
  } catch {}
  const value = bytes.slice(one.start, one.end);
  contentTypes.set(value, one.type);
  return value;
}

// Applies the edits of a field to each value that is their base
// (`protocol/src/crdt/object/edits.rs`).
function edited(view, { shown: entries, cells, sum, added, removed }) {
  const [register] = view;
  // Equal numbers can include different additions, so none is left out before the edits apply.
  const bases = entries.length > register.value.length ? valuesOf(entries) : register.value;
  const appended =
    added?.sort(([a], [b]) => order(a, b)).map(([, element]) => encoded(element)) ?? [];
  const fits = (value) => (isText(value) ? !/\p{Cs}/u.test(value) : saturated(value) === value);
  entries.forEach((one, index) => {
    const base = bases[index];
    const type = editedAs(base);
    if (!type || (type === 'set' ? (added ?? removed) : sum) === undefined) return;
    // `1.0` is not an integer, and nodes look only at the first bytes for the type.
    if (
      ![base].flat().every(fits) ||
      /^\s{64}|[.e]/i.test(jsonOf(one).replace(/"([^"\\]|\\.)*"/g, ''))
    )
      return;
    if (type === 'set') {
      const kept = base.filter((element) => !removed?.has(element));
      const present = new Set(kept);
      one.json = stringify([...kept, ...appended.filter((element) => !present.has(element))]);
    } else {
      const later = one.included ? sumOf(cells, 0, [one.included], actors) : sum;
      one.json = `${BigInt(base) + (later ?? 0n)}`;
    }
    view = view.filter((one) => one.type !== type);
  });
  register.value = valuesOf(distinct(entries));
  return view;
}

// Returns the type whose operations edit a written value in a field, if there is one.
export const editedAs = (value) =>
  isInteger(value)
    ? 'counter'
    : Array.isArray(value) && value.every((one) => isText(one) || isInteger(one)) && 'set';
const isInteger = (value) => typeof value === 'bigint' || Number.isSafeInteger(value);

// Returns a value or an element as JSON. Bytes can get `more` members.
export const encoded = (one, more) =>
  one instanceof Uint8Array ? { base64: btoa(binary(one)), ...more } : one;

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
  const value = bytes
    .subarray(at, (at += width))
    .reduce((value, byte) => (value << 8n) | BigInt(byte), 0n);
  return tag < 0xd0 ? value : BigInt.asIntN(8 * width, value);
}

// Passes over a string or bytes, and returns where the content begins.
function span() {
  const length = next();
  return (at += length) - length;
}

const text = () => textOf(bytes, span(), at);

// Passes over MessagePack values. A map or an array adds its members to the count.
function skip(count) {
  for (; count > 0; count--) {
    const tag = bytes[at];
    if (tag < 0x80) at++;
    else if (tag < 0x90 || tag === 0xde || tag === 0xdf) count += 2 * next();
    else if (tag < 0xa0 || tag === 0xdc || tag === 0xdd) count += next();
    else if (tag === 0xcf) at += 9;
    else if (isString(tag) || isBinary(tag)) span();
    else next();
  }
}
