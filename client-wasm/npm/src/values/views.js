// Readings of keys, and their conversion to plain values.

import { isObject, number, parse, stringify } from './json.js';
import { bodyOffset, contentTypes, encoded, project } from './object.js';

const CONFLICTS_MAX = 256;
const rows = new WeakMap();

// The state of one key. `view` is decoded on first use, so all its users get the same objects.
export class Reading {
  #decode;
  #view;
  // The reading without the writes that this tab shows on top (`page/mirror.js`).
  reported = this;

  // Takes the parts of `Engine::shown`, of which the first three suffice. `onEnd` gets the time at
  // which the view expires.
  constructor(
    [
      object,
      conflict,
      time,
      context = object.slice(0, bodyOffset(object, 0)),
      pending = false,
      ...writes
    ],
    onEnd,
  ) {
    Object.assign(this, { context, pending, writes });
    this.#decode = () => {
      const { view, ends } = project(object, 0, { conflict, time });
      this.#decode = null;
      onEnd?.(ends);
      return view;
    };
  }

  get view() {
    return (this.#view ??= this.#decode());
  }
}

// The reading of a key that certainly does not exist.
export const NOTHING = { view: [], pending: false, writes: [], context: '' };

// Returns the live content at a path of map fields.
export const at = (view, path) =>
  path.reduce((views, field) => {
    const fields = pick(views, [], 'map') ?? {};
    return Object.hasOwn(fields, field) ? fields[field] : [];
  }, view);

// Returns the content of one type at a path; `undefined` if there is none.
export const pick = (view, path, type) => at(view, path).find((one) => one.type === type)?.value;

// Returns whether a field shows an object that was written as one value. A patch cannot change its
// members, unless it has none.
export const holdsAtomic = (view) =>
  pick(view, [], 'register')
    ?.slice(-1)
    .some((value) => isObject(value) && Object.keys(value).length > 0) ?? false;

// Returns the row of a query; always the same object for the same reading.
export function rowOf(key, reading) {
  if (!rows.has(reading)) {
    const conflicts = [];
    const row = { key, value: plain(reading.view, [], conflicts), pending: reading.pending };
    if (conflicts.length > 0) row.conflicts = Object.fromEntries(conflicts.slice(0, CONFLICTS_MAX));
    rows.set(reading, row);
  }
  return rows.get(reading);
}

// Returns the row of a query that selects `paths`, as `protocol/src/document/query/select.rs` does.
export const projectionOf = (key, reading, paths) => ({
  key,
  fields: selected(rowOf(key, reading).value, paths) ?? {},
  pending: reading.pending,
});

function selected(value, paths) {
  if (paths.length === 0) return;
  if (paths.some((path) => path.length === 0)) return value;
  if (Array.isArray(value)) return value.filter(isObject).map((one) => selected(one, paths));
  const field = ([name, one]) => [
    name,
    selected(
      one,
      paths.filter((path) => path[0] === name).map((path) => path.slice(1)),
    ),
  ];
  if (isObject(value))
    return Object.fromEntries(
      Object.entries(value)
        .map(field)
        .filter(([, one]) => one !== undefined),
    );
}

// Converts a view to plain JSON, as `protocol/src/document.rs` does. Adds the paths with several
// values to `conflicts`. With `exactValues` as `exact`, long numbers stay marked.
export function plain(view, path, conflicts, exact) {
  const field = ([name, view]) => [
    name,
    plain(view, [...path, name.replace(/[.,\\]/g, '\\$&')], conflicts, exact),
  ];
  const values = view.flatMap(({ type, value }) => {
    if (type === 'register')
      return (exact?.get(value) ?? value).map((one) =>
        encoded(one, { content_type: contentTypes.get(one) ?? 'application/octet-stream' }),
      );
    if (type === 'set') return [[...value].map((one) => encoded(one))];
    return type === 'map' ? Object.fromEntries(Object.entries(value).map(field)) : value;
  });
  if (values.length > 1 && new Set(values.map(stringify)).size > 1)
    conflicts.push([path.join('.'), values]);
  return values.at(-1);
}

// Returns the value of a register, the element of a set, or the amount of an addition;
// `undefined` if there is none.
export function argument(about, bytes) {
  if (about === null) return undefined;
  if (typeof about === 'string') return about;
  if (about.int !== undefined) return number(about.int);
  if (about.json === undefined) return typed(bytes[about.bytes], about.type);
  try {
    return parse(about.json);
  } catch {
    return typed(new TextEncoder().encode(about.json), 'application/json');
  }
}

const typed = (bytes, type) => {
  contentTypes.set(bytes, type);
  return bytes;
};

export const unhex = (text) =>
  Uint8Array.from(text.match(/../g) ?? [], (pair) => parseInt(pair, 16));
