// This tab's copy of the collections that the page uses.
//
// A page reads from this copy without waiting. A *reading* is the state of one key, and comes from
// three layers:
// 1. *Pages* of encoded rows have the server's state. In the leading tab they are the engine's own.
// 2. For each key with writes in the outbox, the engine reports a reading that includes them.
// 3. This tab's latest writes, which the engine has not reported yet, are previewed on top.
//
// Source: docs/design/browser.md#rows-and-queries.

import { ShoalError, warn } from '../errors.js';
import { Observable } from '../observable.js';
import { ALL, covers, only } from '../query/range.js';
import { TIMER_MAX_MS } from '../replica/connection.js';
import { project } from '../values/object.js';
import { eachDifference, findRow, objectOf, rowCount, rowsOf, withPages } from '../values/pages.js';
import { NOTHING, Reading } from '../values/views.js';
import { preview } from './preview.js';

// Most changes that live queries apply one by one. After more of them, they scan again.
const CHANGES_MAX = 2000;

export class Mirror {
  #collections = new Map();
  #request;
  // The pages of a state that is still arriving, by their numbers.
  #staged = new Map();
  // By how many milliseconds the cluster's clock is ahead.
  skew = 0;
  // The errors that keep all collections from loading: from nodes, and also from the store.
  problem;
  failure;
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
    for (const rows of this.#collections.values()) rows.outdate();
    this.#request([...this.#collections.keys()].map((id) => JSON.parse(id)));
  }

  // Notes that no tab has subscriptions now.
  unsubscribed() {
    for (const rows of this.#collections.values()) if (!rows.nodeError) rows.subscription('behind');
  }

  stage(pages) {
    for (const [number, bytes] of pages) this.#staged.set(number, bytes);
  }

  change({ collections, subscriptions, skew, staged = [] }) {
    this.skew = skew;
    for (const [keyspace, name, code, text] of subscriptions)
      this.known(keyspace, name)?.subscription(code, text);
    for (const change of collections) {
      const pages = change.pages.map(([start, bytes]) => [
        start,
        typeof bytes === 'number' ? this.#staged.get(bytes) : bytes,
      ]);
      // If a message was lost, the tab has already asked again.
      if (!change.isWhole || pages.every(([, bytes]) => bytes))
        this.known(change.keyspace, change.name)?.change({ ...change, pages });
    }
    for (const number of staged) this.#staged.delete(number);
  }

  end() {
    this.isOver = true;
    for (const rows of this.#collections.values()) rows.end();
    this.unsubscribed();
  }
}

// Returns a reading with writes on top of it. The view is computed only when it is used, because a
// thousand writes may come before that.
function previewed(reported, writes) {
  const before = reported ?? NOTHING;
  let view;
  return {
    ...before,
    pending: true,
    reported,
    get view() {
      return (view ??= writes.reduce(preview, before.view));
    },
  };
}

// The rows of one collection.
class Rows extends Observable {
  #pages = [];
  #conflict;
  // Whether the pages may be of another leading tab, which has divided the keys differently.
  #isOutdated = true;
  // What the engine has reported of the keys with open writes.
  #pending = new Map();
  // The readings that were asked for.
  #readings = new Map();
  // The rows that have arrived last, which live queries are about to read.
  #arrived = new Map();
  // By key: when a value expires that was read. The timer is set for the earliest one.
  #ends = new Map();
  #nextEnd = Infinity;
  #timer;
  // Writes of this tab that are not durable yet, by key. They show on top of the reading until it
  // includes them.
  #own = new Map();
  // Those of them that a reading of the leading tab has included. A reading no longer names a write
  // once a node has acknowledged it, and the news that the write is durable may have been lost with
  // an earlier leading tab.
  #included = new WeakSet();
  // The keys that have changed last, and the number of all changes.
  #changes = [];
  version = 0;
  // Readings that nodes returned for single keys, while the collection was not kept here.
  fetched = new Map();
  // By key: the exact value that a query of nodes has shown, if it has long numbers
  // (`values/digits.js`).
  digits = new Map();
  // Whether the leading tab has reported the collection.
  isReported = false;
  // The range that has arrived once, for any tab. In it, a key without a row does not exist. Its
  // third element is the number of last rows that have arrived.
  #listed;
  // Whether this tab keeps `range`. Then its writes show before that has arrived.
  isKept = false;
  // The last range that this tab has kept.
  range = ALL;
  // The error with which nodes have refused the collection since the last call of `loaded`, until
  // they send it.
  refusal;
  // Why no changes arrive, until they do again.
  nodeError;
  // Set if the page has asked for the collection.
  path;
  #isLive = false;
  #followers = new Set();

  constructor(source) {
    super();
    this.source = source;
  }

  get time() {
    return this.#rules().time;
  }

  get isComplete() {
    return this.has(this.range);
  }

  // Until the leading tab has reported the collection, there may be a stored copy, which needs no
  // node.
  get #problem() {
    return this.source.failure || ((this.isReported || this.isOver) && this.source.problem);
  }

  get error() {
    return this.nodeError || (this.isKept && !this.isComplete && this.#problem) || null;
  }

  // The error that waiting does not cure.
  get failure() {
    return this.refusal || (!this.#problem?.retryable && this.#problem);
  }

  get state() {
    if (!this.isKept) return 'remote';
    if (this.error?.code === 'forbidden') return 'forbidden';
    if (this.error?.code === 'keyspace_gone') return 'gone';
    if (!this.isComplete) return this.failure ? 'failed' : 'loading';
    return this.#isLive ? 'live' : 'cached';
  }

  has(range) {
    return covers(this.#listed, range);
  }

  knows(key) {
    return this.has(only(key));
  }

  // Returns whether this tab keeps a range, however many rows there are.
  alwaysKeeps(range) {
    return this.isKept && covers(this.range, range);
  }

  // Returns whether this tab has a range, or waits for it.
  keeps(range) {
    if (!this.isKept || !this.range[2]) return this.alwaysKeeps(range);
    // Until the last rows have arrived, any key can be one of them.
    return !this.isComplete || this.has(range);
  }

  // Sets the range of this tab. Without one, it keeps nothing.
  keep(range) {
    this.isKept = !!range;
    this.range = range ?? this.range;
    for (const key of this.#own.keys()) this.#touch(key);
    this.changed();
  }

  // Throws unless this tab gets the changes of a range.
  checkKept(range = this.range) {
    // Keys enter and leave the last rows at any time, which must not make a component throw.
    const isMoving = this.isKept && this.range[2];
    if (!isMoving && !this.keeps(range))
      throw new ShoalError(
        'bad_request',
        `this tab does not keep these keys of ${this.path}; use \`keep\` or shoal-client/below`,
      );
  }

  // Takes the state of the subscription: `live`, `behind`, or the code and message of an error.
  subscription(code, text) {
    this.#isLive = code === 'live';
    this.nodeError = text ? new ShoalError(code, text) : (this.refusal = null);
    if (this.path && /forbidden|gone/.test(this.state)) warn('read', this.path, code, text);
    this.changed();
  }

  // The number of keys, including deleted ones.
  get size() {
    const unstored = [...this.#written()].filter((key) => !findRow(this.#pages, key));
    return this.#pages.reduce((sum, page) => sum + rowCount(page), unstored.length);
  }

  // Returns whether `size` is above `count`, without reading all pages.
  exceeds(count) {
    let sum = 0;
    return (
      this.#pending.size > count ||
      this.#pages.some((page) => (sum += rowCount(page)) > count) ||
      this.size > count
    );
  }

  // Returns the reading of a key: the same object until the key changes.
  get(key) {
    const reading = this.peek(key);
    if (reading) this.#readings.set(key, reading);
    return reading;
  }

  // Does the same without keeping the reading in memory.
  peek(key) {
    return this.#readings.get(key) ?? this.#withOwn(key, this.#reported(key));
  }

  // Returns a *partial* reading, whose `view` has at least the fields that a query reads. That
  // saves decoding the others.
  peekFields(key, query) {
    if (this.#pending.has(key) || this.#own.has(key)) return this.get(key);
    const row = this.#row(key);
    return row && this.#project(row, query, this.#rules());
  }

  // Calls `visit` with each key that may match before `bound()`, and with its partial reading.
  // Yields after each page. It may miss changes after its start.
  *scan(query, visit, bound) {
    const pages = this.#pages;
    const written = this.#written();
    for (const key of written) {
      visit(key, this.get(key));
      yield;
    }
    for (let step = 0; step < pages.length; step++) {
      const at = query.reverse ? pages.length - 1 - step : step;
      if (!query.reaches(pages[at][0], pages[at + 1]?.[0], bound?.())) continue;
      const rows = rowsOf(pages[at]).filter(({ key }) => !written.has(key));
      const rules = this.#rules();
      for (const row of query.reverse ? rows.reverse() : rows)
        visit(row.key, this.#project(row, query, rules));
      yield;
    }
  }

  *keys() {
    const written = this.#written();
    for (const page of this.#pages)
      for (const { key } of rowsOf(page)) {
        written.delete(key);
        yield key;
      }
    yield* written;
  }

  // Returns the keys that have changed since a version; nothing if they are too many.
  changesSince(version) {
    const count = this.version - version;
    if (count <= Math.min(this.#changes.length, CHANGES_MAX))
      return new Set(this.#changes.slice(-count));
  }

  // Calls `onKey` with each key whose reading changes. Returns a function that ends this.
  follow(onKey) {
    this.#followers.add(onKey);
    return () => this.#followers.delete(onKey);
  }

  // Shows a write, after all others but those that `isLater` selects. Returns a function that ends
  // this, to be called when the write is durable or refused.
  write(write, isLater) {
    const { key } = write;
    this.#changeOwn(key, (own) =>
      isLater
        ? [...own.filter((one) => !isLater(one)), write, ...own.filter(isLater)]
        : [...own, write],
    );
    return () =>
      this.#own.get(key)?.includes(write) &&
      this.#changeOwn(key, (own) => own.filter((one) => one !== write));
  }

  refuse(error) {
    this.refusal = error;
    this.changed();
  }

  // Notes that changes may have been missed. Pages stay as they are until all of them arrive.
  outdate() {
    this.#included = new WeakSet();
    this.#isOutdated = true;
  }

  // Takes a report of the leading tab: changed `pages` and `pending` keys, or with `isWhole` all of
  // them.
  change({ isWhole, listed, conflict, pages, pending }) {
    if (isWhole) {
      // An entry without a value removes its page or key. So all that the report lacks is removed.
      pages = new Map([...this.#pages.map(([start]) => [start]), ...pages]);
      pending = new Map([...[...this.#written()].map((key) => [key]), ...pending]);
      this.#isOutdated = false;
    }
    this.#conflict = conflict;
    if (!this.#isOutdated) {
      this.#changePages(pages);
      if (JSON.stringify(listed) !== JSON.stringify(this.#listed)) {
        // Most rows that a query showed while the collection arrived were soon displaced.
        this.#readings.clear();
        for (const key of this.#own.keys()) this.#touch(key);
      }
      this.isReported = true;
      this.#listed = listed;
    }
    for (const [key, reported] of pending)
      if (reported || !this.#isOutdated) this.#setPending(key, reported);
    this.changed();
  }

  end() {
    clearTimeout(this.#timer);
    super.end();
  }

  #changePages(changed) {
    const [pages, left, entered] = withPages(this.#pages, changed);
    this.#pages = pages;
    this.#arrived.clear();
    if (this.isReported || this.#followers.size > 0) {
      eachDifference(left, entered, (key, row) => {
        if (this.#arrived.size < CHANGES_MAX) this.#arrived.set(key, row);
        this.#touch(key);
      });
    } else {
      // No listener needs the single keys yet. This jump makes live queries scan again.
      this.version += CHANGES_MAX + 1;
    }
  }

  #setPending(key, reported) {
    if (reported) this.#pending.set(key, reported);
    else this.#pending.delete(key);
    const own = this.#own.get(key) ?? [];
    // A reading names the last writes that it includes. It also includes all earlier writes of this
    // tab.
    const writes = reported && new Reading(reported).writes;
    const last = own.findLastIndex((write) => writes?.includes(write.id));
    for (let at = last; at >= 0 && !this.#included.has(own[at]); at--) this.#included.add(own[at]);
    this.#touch(key);
  }

  #changeOwn(key, change) {
    const before = this.#readings.get(key);
    const own = change(this.#own.get(key) ?? []);
    if (own.length > 0) this.#own.set(key, own);
    else this.#own.delete(key);
    const after = before?.reported && this.#withOwn(key, before.reported);
    if (!after || after !== before) this.#touch(key, after);
  }

  // Returns a reading with those writes of this tab on top that it does not include yet.
  #withOwn(key, reported) {
    const own = this.#own.get(key);
    const later = own?.slice(
      own.findLastIndex(
        (write) => this.#included.has(write) || reported?.writes.includes(write.id),
      ) + 1,
    );
    return later?.length && (reported || this.knows(key) || this.keeps(only(key)))
      ? previewed(reported, later)
      : reported;
  }

  // Returns the reading of a key as the leading tab has reported it.
  #reported(key) {
    const pending = this.#pending.get(key);
    const row = pending ? null : this.#row(key);
    if (!pending && !row) return;
    // A copy, so that the reading does not keep an old page in memory.
    const [object, , , ...more] = pending ?? [objectOf(row).slice()];
    return new Reading([object, this.#conflict, this.#rules().time, ...more], (ends) =>
      this.#expireAt(key, ends),
    );
  }

  #row(key) {
    return this.#arrived.get(key) ?? findRow(this.#pages, key);
  }

  #written() {
    return new Set([...this.#pending.keys(), ...this.#own.keys()]);
  }

  #rules() {
    return { conflict: this.#conflict, time: Date.now() + this.source.skew };
  }

  #project({ key, bytes, start }, { fields }, rules) {
    const partial = project(bytes, start, rules, fields);
    this.#expireAt(key, partial.ends);
    return partial;
  }

  // Notes that a key has changed, and tells the listeners.
  #touch(key, reading) {
    if (reading) this.#readings.set(key, reading);
    else this.#readings.delete(key);
    this.version++;
    if (this.#changes.push(key) > 2 * CHANGES_MAX) this.#changes.splice(0, CHANGES_MAX);
    for (const onKey of this.#followers) onKey(key);
    this.changed();
  }

  // Plans to read a key again when a value in it expires, because no message announces that.
  #expireAt(key, time) {
    if (time === Infinity || time >= this.#ends.get(key) || this.isOver) return;
    this.#ends.set(key, time);
    if (time < this.#nextEnd) this.#wakeAt(time);
  }

  #wakeAt(time) {
    clearTimeout(this.#timer);
    this.#nextEnd = time;
    if (time < Infinity)
      this.#timer = setTimeout(
        () => this.#expire(),
        Math.min(time - this.#rules().time + 1, TIMER_MAX_MS),
      );
  }

  #expire() {
    let { time } = this.#rules();
    let next = Infinity;
    this.#ends.forEach((end, key) => {
      if (end > time) return (next = Math.min(next, end));
      this.#ends.delete(key);
      this.#touch(key);
    });
    this.#wakeAt(next);
  }
}
