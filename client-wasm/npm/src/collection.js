// A collection: its typed handles, and its queries.

import { ShoalError } from './errors.js';
import { COUNTER, DOCUMENT, FLAG, Handle, MAP, REGISTER, SET } from './handles.js';
import { count, find } from './http.js';
import { Observable } from './observable.js';
import { Query } from './query.js';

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

  document(key) { return this.#handle(key, DOCUMENT); }
  register(key) { return this.#handle(key, REGISTER); }
  counter(key) { return this.#handle(key, COUNTER); }
  set(key) { return this.#handle(key, SET); }
  flag(key) { return this.#handle(key, FLAG); }
  map(key) { return this.#handle(key, MAP); }

  // Deletes the content of a key, whatever its type.
  delete(key) {
    return this.#handle(key, REGISTER).delete();
  }

  async find(query, options) {
    const checked = new Query(query, this.name);
    if (await this.#mustAsk(options)) {
      const page = await find(this.#parts.ask(this.#keyspace, this.name), query, options?.signal);
      return { ...page, rows: page.rows.map(({ collection, ...row }) => row) };
    }
    const page = checked.page(checked.matches(this.name, this.#rows.entries()));
    return { ...page, complete: true, index: null, examined: this.#rows.size, fromCache: this.state !== 'live' };
  }

  async count(query, options) {
    const checked = new Query(query, this.name);
    if (await this.#mustAsk(options)) return count(this.#parts.ask(this.#keyspace, this.name), query, options?.signal);
    return checked.matches(this.name, this.#rows.entries()).length;
  }

  // Returns the rows of a query that this browser has, and keeps them up to date.
  live(query) {
    return new Live(this.name, this.#rows, new Query(query, this.name));
  }

  // Returns the current rows of such a query.
  scan(query) {
    if (!this.#rows.isComplete) throw this.error ?? new ShoalError('not_available_offline', `call sync() on ${this.name} first`);
    return this.live(query).value;
  }

  async #mustAsk({ signal, fromNodes } = {}) {
    await this.#rows.until(() => fromNodes || this.#rows.isTold, signal);
    return fromNodes || !this.#rows.isComplete;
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
  #name;
  #query;
  // All matches in order and by key, as of the first `#seenCount` of the changes `#seen`.
  #matches;
  #byKey;
  #seen;
  #seenCount;
  #value = [];

  constructor(name, rows, query) {
    super();
    this.#name = name;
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
    const { changes } = this.#rows;
    if (changes !== this.#seen) {
      this.#matches = this.#query.matches(this.#name, this.#rows.entries());
      this.#byKey = null;
    } else if (changes.length === this.#seenCount) {
      return this.#value;
    } else {
      for (const key of new Set(changes.slice(this.#seenCount))) this.#update(key);
    }
    [this.#seen, this.#seenCount] = [changes, changes.length];

    // Return the same array as long as it has the same rows, so that React does not render again.
    const { rows, cursor } = this.#query.page(this.#matches, Infinity);
    const isSame = cursor === this.#value.cursor && rows.length === this.#value.length && rows.every((row, at) => row === this.#value[at]);
    if (!isSame) this.#value = Object.defineProperty(rows, 'cursor', { value: cursor });
    return this.#value;
  }

  getSnapshot = () => this.value;

  #update(key) {
    this.#byKey ??= new Map(this.#matches.map((match) => [match.key, match]));
    const [before, after] = [this.#byKey.get(key), this.#query.match(this.#name, key, this.#rows.get(key))];
    if (before) this.#matches.splice(this.#indexOf(before), 1);
    if (after) this.#matches.splice(this.#indexOf(after), 0, after);
    this.#byKey.set(key, after);
  }

  // Returns the number of matches before this one.
  #indexOf(match) {
    let [low, high] = [0, this.#matches.length];
    while (low < high) {
      const middle = (low + high) >> 1;
      if (this.#query.compare(this.#matches[middle], match) < 0) low = middle + 1;
      else high = middle;
    }
    return low;
  }
}
