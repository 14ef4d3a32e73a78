// Queries of a subtree, over the JSON API. Types and their documentation: below.d.ts.
//
// A *subtree* is a collection with all collections below it. The replica does not hold it, so each
// query asks a node. The live queries of a subtree share one stream of changes. An event only tells
// them to run again.
// Invariant: a query runs after the stream has opened and after each change, so its last result
// misses nothing.

import { ShoalError } from './errors.js';
import { transportOf } from './http/transport.js';
import { Observable } from './observable.js';
import { pageWrites } from './replica/own-writes.js';
import { Client } from './server.js';
import { stringify } from './values/json.js';

const REFRESH_MS = 1000;
const BACKOFF_MAX_MS = 30_000;
// A live query outlasts its last subscriber by this time, because iterators and components often
// subscribe again.
const LINGER_MS = 2000;
const NAMES_COUNT = 1000;
const LIVE_ROWS_COUNT = 100;

const subtrees = new WeakMap();

export function below(db, path) {
  if (!subtrees.has(db)) subtrees.set(db, memo());
  return subtrees.get(db)(path, () => new Subtree(db, path));
}

// Returns a function that gives one object for each key, as long as that object is in use.
function memo() {
  const known = new Map();
  const unused = new FinalizationRegistry((key) => known.get(key)?.deref() || known.delete(key));
  return (key, create) => {
    let value = known.get(key)?.deref();
    if (!value) {
      known.set(key, new WeakRef((value = create())));
      unused.register(value, key);
    }
    return value;
  };
}

// Waits longer after each failure in a row. Ends early with the signal.
function pause(failuresCount, signal) {
  return new Promise((resolve) => {
    if (signal.aborted) return resolve();
    const end = () => {
      clearTimeout(timer);
      signal.removeEventListener('abort', end);
      resolve();
    };
    const timer = setTimeout(end, Math.min(REFRESH_MS * 2 ** failuresCount, BACKOFF_MAX_MS));
    signal.addEventListener('abort', end);
  });
}

class Subtree {
  #db;
  #client;
  #address;
  #changes;
  #lives = memo();

  constructor(db, path) {
    this.#address = /^([^/]+)\/(.+)$/s.exec(path)?.slice(1);
    if (!this.#address)
      throw new ShoalError('bad_request', `expected keyspace/collection, but got ${path}`);
    this.path = path;
    this.#db = db;
    this.#client = Client.of(db);
    this.#changes = new Changes((signal) =>
      this.#client.watch(this.#address, { below: true, initial: false, signal }),
    );
  }

  find({ select, ...query } = {}, options) {
    const all = { ...query, ...options, below: true };
    return select === undefined
      ? this.#client.findPage(this.#address, all)
      : this.#client.selectPage(this.#address, select, all);
  }

  count(query, options) {
    return this.#client.count(this.#address, { ...withoutPaging(query), ...options, below: true });
  }

  aggregate(query, options) {
    return this.#client.aggregate(this.#address, {
      ...withoutPaging(query),
      ...options,
      below: true,
    });
  }

  async collections(options) {
    const [keyspace, root] = this.#address;
    const { guard } = pageWrites(this.#db.http);
    const query = new URLSearchParams({ below: root, sorted: true, limit: NAMES_COUNT });
    if (options?.level) query.set('level', options.level);
    for (const names = []; ;) {
      const path = `keyspaces/${encodeURIComponent(keyspace)}/collections?${query}`;
      const { body } = await transportOf(this.#db).send('GET', path, {
        ...options,
        keyspace,
        guard,
      });
      names.push(
        ...body.collections
          .map(({ collection }) => collection)
          .filter((name) => typeof name === 'string'),
      );
      if (!body.cursor) return names;
      query.set('cursor', body.cursor);
    }
  }

  live(query = {}) {
    return this.#lives(
      stringify(query),
      () => new LiveRows(this.#db, this.#changes, (signal) => this.#findFull(query, signal)),
    );
  }

  // A page ends early at its deadline. A live query has no cursor, so it would seem to have no
  // further rows.
  async #findFull(query, signal) {
    const limit = query.limit ?? LIVE_ROWS_COUNT;
    const page = await this.find({ ...query, limit }, { signal });
    if (page.cursor && page.rows.length < limit)
      throw new ShoalError('timeout', 'the query examines too many rows; add an index');
    return page;
  }
}

const withoutPaging = ({ order, reverse, limit, ...query } = {}) => query;

// The stream of a subtree. It runs while any query uses it.
class Changes extends Observable {
  // Grows with each event and each error.
  version = 0;
  isOpen = false;
  error;
  #open;
  #running;
  #usersCount = 0;

  constructor(open) {
    super();
    this.#open = open;
  }

  useUntil(signal) {
    if (this.#usersCount++ === 0) this.#run((this.#running = new AbortController()).signal);
    signal.addEventListener('abort', () => --this.#usersCount || this.#running.abort());
  }

  async #run(signal) {
    const report = (isOpen, error) => {
      if (!signal.aborted)
        Object.assign(this, { isOpen, error, version: this.version + 1 }).changed();
    };
    report(false);
    for (let failuresCount = 0; !signal.aborted; await pause(failuresCount++, signal)) {
      try {
        for await (const { kind } of this.#open(signal)) {
          // After `restarted` the node would send the whole content. A new stream begins at the
          // present instead, and the queries run again anyway.
          if (kind === 'restarted') break;
          // Only the position has moved, so the queries need not run again.
          if (kind === 'progress') continue;
          failuresCount = 0;
          report(true);
        }
      } catch (error) {
        report(false, error);
      }
    }
  }
}

class LiveRows extends Observable {
  value = { state: 'loading', rows: [], error: undefined };
  getSnapshot = () => this.value;
  #changes;
  #find;
  #running;
  #lingering;

  constructor(db, changes, find) {
    super();
    this.source = db;
    this.#changes = changes;
    this.#find = find;
    const listen = this.subscribe;
    const subscriptions = new Set();
    this.subscribe = (listener) => {
      const end = listen(listener);
      subscriptions.add(listener);
      clearTimeout(this.#lingering);
      if (!this.#running) this.#start();
      return () => {
        end();
        if (subscriptions.delete(listener) && subscriptions.size === 0 && this.#running) {
          this.#lingering = setTimeout(() => this.#stop(), LINGER_MS);
        }
      };
    };
  }

  #start() {
    if (this.isOver) return this.#stop();
    const { signal } = (this.#running = new AbortController());
    signal.addEventListener(
      'abort',
      this.source.subscribe(() => this.isOver && this.#stop()),
    );
    this.#changes.useUntil(signal);
    this.#run(signal);
  }

  #stop() {
    clearTimeout(this.#lingering);
    this.#running?.abort();
    this.#running = undefined;
    if (this.isOver) this.#show('failed', [], new ShoalError('closed', 'this client was closed'));
    else this.#show('loading', this.value.rows);
  }

  async #run(signal) {
    const changes = this.#changes;
    let seen;
    for (let failuresCount = 0; !signal.aborted; await pause(failuresCount, signal)) {
      try {
        // Run the query when something has changed since the last run, or that run has failed.
        const isDue = () =>
          (changes.isOpen || changes.error) && (changes.version !== seen || failuresCount > 0);
        // `until` leaves its listener on the signal, so each wait gets one of its own.
        const waiting = new AbortController();
        signal.onabort = () => waiting.abort();
        await changes.until(isDue, waiting.signal);
        seen = changes.version;
        if (changes.error) throw changes.error;

        const { rows, complete } = await this.#find(signal);
        signal.throwIfAborted();
        if (!complete) throw new ShoalError('limit', 'a row is too large to be read');
        failuresCount = 0;
        this.#show('live', rows);
      } catch (error) {
        if (signal.aborted) return;
        // The stream has a backoff of its own.
        failuresCount = changes.error ? 0 : failuresCount + 1;
        this.#show('failed', error.retryable ? this.value.rows : [], error);
      }
    }
  }

  #show(state, rows, error) {
    const old = this.value;
    if (
      state === old.state &&
      error?.message === old.error?.message &&
      stringify(rows) === stringify(old.rows)
    )
      return;
    this.value = { state, rows, error };
    this.changed();
  }
}
