// A collection: its typed handles, and live queries over its keys.

import { ShoalError } from './errors.js';
import { COUNTER, FLAG, Handle, MAP, REGISTER, SET } from './handles.js';
import { Observable } from './observable.js';

export class Collection extends Observable {
  #parts;
  #keyspace;
  #rows;

  constructor(parts, keyspace, name) {
    super();
    this.name = name;
    this.#parts = parts;
    this.#keyspace = keyspace;
    this.#rows = this.source = parts.mirror.collection(keyspace, name);
    this.subscribe = this.#rows.subscribe;
  }

  get state() {
    return this.#rows.state;
  }

  get error() {
    return this.#rows.error;
  }

  getSnapshot = () => this.state;

  // Keeps the collection in this browser from now on. Resolves when all of it has arrived.
  async sync({ signal, onProgress = () => {} } = {}) {
    if (this.name === '') throw new ShoalError('bad_request', 'a keyspace with layout `key` has no collections to hold');
    await this.#parts.tabs.hold([this.#keyspace, this.name]);
    const rows = this.#rows;
    const stop = rows.subscribe(() => onProgress(rows.size));
    rows.refusal = null;
    this.#parts.tabs.say(this.#held(true));
    try {
      await rows.until(() => rows.isComplete || rows.refusal, signal);
      if (!rows.isComplete) throw rows.refusal;
    } finally {
      stop();
    }
    return this;
  }

  // Stops keeping the collection for this tab. The browser deletes its copy if no other tab keeps it. Writes that
  // are still open are sent all the same.
  release() {
    const forget = () => this.#parts.tabs.say(this.#held(false));
    this.#parts.tabs.release([this.#keyspace, this.name], forget);
  }

  register(key) { return this.#handle(key, REGISTER); }
  counter(key) { return this.#handle(key, COUNTER); }
  set(key) { return this.#handle(key, SET); }
  flag(key) { return this.#handle(key, FLAG); }
  map(key) { return this.#handle(key, MAP); }

  // Deletes the content of a key, whatever its type.
  delete(key) {
    return this.#handle(key, REGISTER).delete();
  }

  // Returns a live query: the rows whose keys begin with `prefix`, from `start` on.
  live(query = {}) {
    return new Live(this.#rows, query);
  }

  // Returns the current rows of such a query.
  scan(query = {}) {
    if (!this.#rows.isComplete) throw this.error ?? new ShoalError('not_available_offline', `call sync() on ${this.name} first`);
    return this.live(query).value;
  }

  #held(isHeld) {
    return { type: 'hold', keyspace: this.#keyspace, name: this.name, isHeld };
  }

  #handle(key, type) {
    if (typeof key !== 'string' || key === '') throw new ShoalError('bad_request', 'a key must be a non-empty string');
    return new Handle(this.#parts, { keyspace: this.#keyspace, collection: this.name, key }, this.#rows, [], type);
  }
}

class Live extends Observable {
  #rows;
  #query;
  #seen = null;
  #value = [];

  constructor(rows, query) {
    super();
    this.#rows = this.source = rows;
    this.#query = query;
    const subscribe = this.subscribe;
    // Subscribers of the query also listen to the rows of the collection.
    this.subscribe = (listener) => {
      const stops = [subscribe(listener), rows.subscribe(() => this.changed())];
      return () => stops.forEach((stop) => stop());
    };
  }

  get value() {
    const sorted = this.#rows.sorted();
    if (sorted === this.#seen) return this.#value;
    const { prefix = '', start = '', limit = Infinity, reverse = false } = this.#query;
    let found = sorted.filter(([key]) => key.startsWith(prefix) && (start === '' || (reverse ? key <= start : key >= start)));
    if (reverse) found = found.reverse();
    const rows = found.slice(0, limit).map(([key, reading]) => rowOf(key, reading));
    // Return the same array as long as it has the same rows, so that React does not render again.
    if (rows.length !== this.#value.length || rows.some((row, at) => row !== this.#value[at])) this.#value = rows;
    this.#seen = sorted;
    return this.#value;
  }

  getSnapshot = () => this.value;
}

const made = new WeakMap();

// Returns a row for live queries; always the same object for the same reading.
function rowOf(key, reading) {
  if (!made.has(reading)) made.set(reading, { key, value: plain(reading.view), pending: reading.pending });
  return made.get(reading);
}

// Converts a view to a plain value: the first sibling of a register, an object with the fields of a map.
function plain(view) {
  if (view.length === 0) return undefined;
  const [{ type, value }] = view;
  if (type === 'register') return value[0];
  if (type === 'map') return Object.fromEntries(Object.entries(value).map(([field, view]) => [field, plain(view)]));
  return value;
}
