// This tab's copy of the collections that the page uses: the readings from the leading tab, with this tab's latest
// writes on top.

import { ShoalError } from './errors.js';
import { Observable } from './observable.js';
import { preview } from './preview.js';
import { NOTHING, Reading } from './views.js';

// Most changes that live queries apply one by one. After more of them, sorting again is cheaper.
const CHANGES_MAX = 1000;

export class Mirror {
  #collections = new Map();
  #request;
  isOver = false;

  // `request(collections)` asks the leading tab for collections, each as [keyspace, name].
  constructor(request) {
    this.#request = request;
  }

  collection(...place) {
    if (!this.known(...place)) {
      this.#collections.set(JSON.stringify(place), new Rows(this));
      this.#request([place]);
    }
    return this.known(...place);
  }

  // Returns a collection if it was asked for before.
  known(...place) {
    return this.#collections.get(JSON.stringify(place));
  }

  // Asks for all collections again, because another tab leads now.
  requestAgain() {
    for (const rows of this.#collections.values()) rows.included = new WeakSet();
    this.#request([...this.#collections.keys()].map((id) => JSON.parse(id)));
  }

  // Notes that no tab has subscriptions now.
  unsubscribed() {
    for (const rows of this.#collections.values()) if (!rows.error) rows.subscription('behind');
  }

  change({ rows, collections, subscriptions }) {
    for (const [keyspace, name, code, text] of subscriptions) this.known(keyspace, name)?.subscription(code, text);
    for (const { keyspace, name, rows } of collections) this.known(keyspace, name)?.replace(rows);
    for (const [keyspace, name, key, told] of rows) this.known(keyspace, name)?.set(key, told);
  }

  end() {
    this.isOver = true;
    for (const rows of this.#collections.values()) rows.changed();
    this.unsubscribed();
  }
}

// Returns a reading with writes on top of it. The view is computed only when it is used, because a thousand writes
// may come before that.
function previewed(told, writes) {
  const before = told ?? NOTHING;
  let view;
  return {
    ...before,
    pending: true,
    told,
    get view() {
      return (view ??= writes.reduce(preview, before.view));
    },
  };
}

// The rows of one collection.
class Rows extends Observable {
  #rows = new Map();
  // Writes of this tab that are not durable yet, by key. They show on top of the reading until it includes them.
  #own = new Map();
  // Those of them that a reading of the leading tab has included. A reading no longer names a write once a node has
  // acknowledged it, and the news that the write is durable may have been lost with an earlier leading tab.
  included = new WeakSet();
  // The keys that have changed, in order. A new array means that any row may have changed.
  changes = [];
  // Readings that nodes returned for single keys, while the collection was not kept here.
  fetched = new Map();
  // Whether the leading tab has reported the collection.
  isTold = false;
  // Whether the whole collection has arrived once. Then a key without a row does not exist.
  isComplete = false;
  // Whether this tab keeps the collection. Then its writes show before the collection has arrived.
  isKept = false;
  // The error with which nodes have refused the collection since the last call of `loaded`.
  refusal;
  // Why no changes arrive, until they do again.
  error = null;
  #isLive = false;
  #followers = new Set();

  constructor(source) {
    super();
    this.source = source;
  }

  get state() {
    if (this.error?.code === 'forbidden') return 'forbidden';
    if (this.error?.code === 'keyspace_gone') return 'gone';
    if (!this.isComplete) return 'loading';
    return this.#isLive ? 'live' : 'cached';
  }

  // Takes the state of the subscription: `live`, `behind`, or the code and message of an error.
  subscription(code, text) {
    this.#isLive = code === 'live';
    this.error = text ? new ShoalError(code, text) : null;
    this.changed();
  }

  get size() {
    return this.#rows.size;
  }

  get(key) {
    return this.#rows.get(key);
  }

  set(key, told) {
    this.#show(key, told && new Reading(told));
  }

  // Shows a write. Returns a function that ends this, to be called when the write is durable or refused.
  write(write) {
    const { key } = write;
    this.#change(key, (own) => [...own, write]);
    return () => this.#change(key, (own) => own.filter((one) => one !== write));
  }

  #change(key, change) {
    const own = change(this.#own.get(key) ?? []);
    own.length > 0 ? this.#own.set(key, own) : this.#own.delete(key);
    this.#show(key, this.#rows.get(key)?.told);
  }

  #show(key, told) {
    const own = this.#own.get(key) ?? [];
    // A reading names the last writes that it includes. It also includes all earlier writes of this tab.
    const last = own.findLastIndex((write) => this.included.has(write) || told?.writes.includes(write.id));
    for (let at = last; at >= 0 && !this.included.has(own[at]); at--) this.included.add(own[at]);
    const later = own.slice(last + 1);
    const shown = later.length > 0 && (told || this.isComplete || this.isKept) ? previewed(told, later) : told;
    if (shown === this.#rows.get(key)) return;
    shown ? this.#rows.set(key, shown) : this.#rows.delete(key);
    for (const onKey of this.#followers) onKey(key);
    if (this.changes.push(key) > CHANGES_MAX) this.changes = [];
    this.changed();
  }

  refuse(error) {
    this.refusal = error;
    this.changed();
  }

  // Replaces all rows; `undefined` if the collection is not complete.
  replace(rows) {
    this.isTold = true;
    this.isComplete = rows !== undefined;
    const before = this.#rows;
    this.#rows = new Map(rows?.map(([key, told]) => [key, new Reading(told)]));
    for (const key of this.#own.keys()) this.#show(key, this.#rows.get(key));
    for (const onKey of this.#followers) for (const key of [...before.keys(), ...this.keys()]) onKey(key);
    this.changes = [];
    this.changed();
  }

  // Calls `onKey` with each key whose reading changes. Returns a function that ends this.
  follow(onKey) {
    this.#followers.add(onKey);
    return () => this.#followers.delete(onKey);
  }

  keys() {
    return this.#rows.keys();
  }

  // Returns pairs of key and reading, in no particular order.
  entries() {
    return this.#rows.entries();
  }
}
