// Typed handles for an object, or for one field of a map. Reads are served from this tab's memory,
// and writes show at once.
// To add a data type: its handle and `TYPES` here, `VALUES` in `values/object.js`, `CHANGES` in
// `preview.js`, and the operations in `web.rs`. The tests in `client-wasm/src/tests.rs` name the
// places that are still missing.

import { ShoalError } from '../errors.js';
import { Observable } from '../observable.js';
import { isAtomic } from '../values/atomic.js';
import { DEPTH_MAX, checkJson, isFields, isText, stringify } from '../values/json.js';
import { editedAs, encoded } from '../values/object.js';
import { inOrder } from '../values/terms.js';
import { at, pick } from '../values/views.js';

export class Handle extends Observable {
  #access;
  #path;
  #type;
  #seen = {};

  constructor(access, key, path, type) {
    super();
    const { rows } = (this.#access = access);
    this.#path = path;
    this.#type = type;
    this.key = key;
    this.source = rows;
    const subscribe = this.subscribe;
    // The collection reports every change. The listener gets only those of this key.
    this.subscribe = (listener) => {
      let seen = this.#reading();
      let fromCache = this.fromCache;
      const check = () => {
        if (this.#reading() === seen && this.fromCache === fromCache && !rows.isOver) return;
        seen = this.#reading();
        fromCache = this.fromCache;
        this.changed();
      };
      const stops = [subscribe(listener), rows.subscribe(check)];
      return () => stops.forEach((stop) => stop());
    };
    for (const [name, operate] of Object.entries(type.operations)) {
      this[name] = (...about) => this.#write(operate(...about));
    }
    if (type === MAP) {
      const field = (type) => (name) => new Handle(access, key, [...path, checkName(name)], type);
      Object.assign(this, {
        register: field(REGISTER),
        counter: field(COUNTER),
        set: field(SET),
        flag: field(FLAG),
        map: field(MAP),
      });
    }
  }

  // The value; `undefined` if this browser does not know it.
  get value() {
    return this.#type.shown(this.#live());
  }

  // All values of a register that were written at the same time.
  get siblings() {
    return this.#live() ?? NONE;
  }

  // When the last of the siblings expires, in milliseconds since 1970.
  get expiresAt() {
    return at(this.#reading()?.view ?? [], this.#path).find(({ type }) => type === 'register')
      ?.expiresAt;
  }

  // Whether a write to the object has not reached enough nodes yet.
  get pending() {
    return this.#reading()?.pending ?? false;
  }

  // Whether the nodes may have newer content.
  get fromCache() {
    return this.source.state !== 'live';
  }

  getSnapshot = () => this.value;

  // Returns the value: from this browser if it keeps the whole collection, otherwise from a node.
  async get({ signal } = {}) {
    return this.#type.shown(this.#pick(await this.#access.read(this.key, signal)));
  }

  // Removes the content, whatever its type.
  delete() {
    return this.#write(['delete']);
  }

  // Replaces the siblings that this tab shows by one value. Values that it does not show yet stay.
  resolve(merge) {
    return this.#write(put(merge(this.siblings)), this.expiresAt);
  }

  #write([what, form, text], expiresAt) {
    return this.#access.write({ key: this.key, path: this.#path, what, form, text, expiresAt });
  }

  #reading() {
    return this.#access.reading(this.key);
  }

  // Returns the live content of this type, `null` if there is none. It is the same object as long
  // as nothing changes.
  #live() {
    const reading = this.#reading();
    if (reading !== this.#seen.reading) {
      this.#seen = { reading, live: reading && this.#pick(reading) };
    }
    return this.#seen.live;
  }

  // In a field, a written integer reads as a counter, and a written array as a set.
  #pick({ view }) {
    const { name } = this.#type;
    const written = (this.#path.length > 0 && pick(view, this.#path, 'register')) || [];
    const base = written.filter((one) => editedAs(one) === name).at(-1);
    return (
      pick(view, this.#path, name) ?? (Array.isArray(base) ? inOrder([...base]) : base) ?? null
    );
  }
}

const NONE = Object.freeze([]);
const NO_ELEMENTS = new Set();
const NO_FIELDS = Object.freeze({});

// The types: how each one shows its live content (`undefined`: unknown, `null`: none), and its
// operations.
const shows =
  (empty, of = (live) => live) =>
  (live) =>
    live === undefined ? undefined : live === null ? empty : of(live);

export const REGISTER = {
  name: 'register',
  shown: shows(null, (siblings) => siblings.at(-1)),
  operations: { put },
};
export const FLAG = {
  name: 'flag',
  shown: shows(false),
  operations: { enable: () => ['enable'], disable: () => ['disable'] },
};
export const COUNTER = {
  name: 'counter',
  shown: shows(0),
  operations: { add: (by = 1) => ['add', 'int', whole(by, '`add`')], reset: () => ['reset'] },
};
export const SET = {
  name: 'set',
  shown: shows(NO_ELEMENTS),
  operations: {
    add: (element) => ['setAdd', ...written(element)],
    remove: (element) => ['setRemove', ...written(element)],
    clear: () => ['setClear'],
  },
};
export const MAP = { name: 'map', shown: shows(NO_FIELDS, plainMap), operations: {} };

export function checkKey(key) {
  if (typeof key !== 'string' || key === '')
    throw new ShoalError('bad_request', 'a key must be a non-empty string');
  return checkName(key);
}

// Names are stored in UTF-8, where half of a surrogate pair would become U+FFFD.
export function checkName(name) {
  if (!isText(name) || /\p{Cs}/u.test(name))
    throw new ShoalError('bad_request', 'a name or an element must be a well-formed string');
  return name;
}

// Operations on a counter or a set, as a field of a patch.
class Change {
  constructor(operations) {
    this.operations = operations;
  }

  and = (other) => new Change([...this.operations, ...other.operations]);

  // Makes a change an edit for `encodePatch`, because consistent keys are written by the JSON API.
  toParts() {
    return this.operations.map(([what, form, text]) => ({
      [API_NAMES[what]]: form === 'int' ? BigInt(text) : encoded(text),
    }));
  }
}

const API_NAMES = { add: 'counter_add', setAdd: 'set_add', setRemove: 'set_remove' };

export const add = (by) => new Change([COUNTER.operations.add(by)]);
export const addToSet = (...elements) => new Change(elements.map(SET.operations.add));
export const removeFromSet = (...elements) => new Change(elements.map(SET.operations.remove));

// Splits a document or a merge patch (RFC 7396) into operations, each followed by its path.
export function partsOf(value, path, isWhole) {
  if (isAtomic(value) && path.length === 0)
    throw new ShoalError(
      'bad_request',
      'a whole document cannot be atomic; write it as a plain value, with `register(key).put`',
    );
  if (isFields(value) && !isAtomic(value) && path.length < DEPTH_MAX) {
    const parts = Object.entries(value).flatMap(([name, field]) =>
      field === undefined ? [] : partsOf(field, [...path, checkName(name)], isWhole),
    );
    return parts.length === 0 && isWhole && path.length > 0 ? [[...putJson({}), path]] : parts;
  }
  if (path.length === 0)
    throw new ShoalError('bad_request', 'a document or a patch must be a plain object');
  if (value instanceof Change) return value.operations.map((operation) => [...operation, path]);
  if (value === null && !isWhole) return [['delete', '', '', path]];
  return [[...putJson(value, path), path]];
}

function put(value) {
  return value instanceof Uint8Array ? ['put', 'binary', new Uint8Array(value)] : putJson(value);
}

function putJson(value, path) {
  checkJson('bad_request', value, path);
  return ['put', 'json', stringify(value)];
}

function written(element) {
  if (typeof element === 'string') return ['text', checkName(element)];
  if (element instanceof Uint8Array) return ['binary', new Uint8Array(element)];
  return ['int', whole(element, 'a set')];
}

function whole(number, taker) {
  if (typeof number !== 'bigint' && !Number.isSafeInteger(number)) {
    throw new ShoalError('bad_request', `${taker} takes exact whole numbers, not ${number}`);
  }
  return String(number);
}

const maps = new WeakMap();

// Converts a map to plain values; always the same object for the same map.
function plainMap(fields) {
  if (!maps.has(fields)) {
    const plain = ([field, view]) => [
      field,
      view[0] && TYPES[view.at(-1).type].shown(view.at(-1).value),
    ];
    maps.set(fields, Object.freeze(Object.fromEntries(Object.entries(fields).map(plain))));
  }
  return maps.get(fields);
}

const TYPES = { register: REGISTER, flag: FLAG, counter: COUNTER, set: SET, map: MAP };
