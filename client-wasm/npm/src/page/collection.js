// A collection: its state, its queries, its feed of changes, and its typed handles.

import { ShoalError } from '../errors.js';
import { aggregate, find } from '../http/queries.js';
import { Observable, nextTask } from '../observable.js';
import { Live, liveTotals, select, totalsOf } from '../query/live.js';
import { Query, check } from '../query/query.js';
import { keptRange, rangeOf, shownRange } from '../query/range.js';
import { stringify } from '../values/json.js';
import { projectionOf, rowOf } from '../values/views.js';
import { COUNTER, FLAG, Handle, MAP, REGISTER, SET, checkKey } from './handles.js';

// Most rows in one call of a feed's listener, and the time after which the next call waits for
// another task.
const FEED_ROWS = 200;
const FEED_MS = 10;

const checkUnlimited = ({ isCount, limit }) =>
  check(!isCount || !limit, 'limit', 'aggregates cover all matching rows; remove the limit');
const remoteRow =
  (access) =>
  ({ collection, context, ...row }) => ({
    ...row,
    ...(!access.name && { collection }),
    pending: false,
  });

// What collections and documents share. `access` is the client's part for one path
// (`Shoal.#access`). `form` converts rows: `local(key, reading)` and `remote(row)` to results, and
// `changed(key, reading)` for the feed. Each may leave a row out.
export class Source extends Observable {
  #access;
  #form;
  #levels = new Map();
  #lives = new Map();
  #collected = new FinalizationRegistry(
    (id) => this.#lives.get(id)?.deref() || this.#lives.delete(id),
  );

  constructor(access, form) {
    super();
    this.#access = access;
    this.#form = form;
    this.path = access.path;
    // For `yjs.js`.
    this.client = access.client;
    this.source = access.rows;
    this.subscribe = this.source.subscribe;
  }

  get state() {
    return this.source.state;
  }

  get error() {
    return this.source.error;
  }

  get range() {
    return this.source.isKept ? shownRange(this.source.range) : null;
  }

  getSnapshot = () => this.state;

  async loaded({ signal, onProgress } = {}) {
    const { rows, until } = this.#access;
    await this.#keep(rows.range);
    const stop = rows.subscribe(() => onProgress?.(rows.size));
    let failure;
    await until(() => rows.isComplete || (failure = rows.failure) || !rows.isKept, signal).finally(
      stop,
    );
    if (failure) throw failure;
    if (!rows.isComplete) rows.checkKept();
    return this;
  }

  level(name) {
    if (!this.#levels.has(name))
      this.#levels.set(name, new this.constructor(this.#access.atLevel(name), this.#form.schema));
    return this.#levels.get(name);
  }

  keep(range) {
    this.#keep(keptRange(range));
  }

  release() {
    this.#access.keep();
  }

  async find(query, options) {
    const { rows, name, ask } = this.#access;
    const checked = new Query(query, name);
    for (const { name } of checked.aggregates)
      check(false, name, 'aggregates return no rows; use `aggregate`');
    check(!checked.isCount, 'count', 'a count returns no rows; use `count`');
    const { local, remote, digits } = this.#formOf(checked);
    if (await this.#mustAsk(checked, options))
      return find(ask, query, options?.signal, remote, digits);
    const page = await select(name, rows, checked, local);
    return {
      ...page,
      complete: true,
      index: null,
      examined: rows.size,
      fromCache: this.state !== 'live',
    };
  }

  async count(query, options) {
    return (await this.aggregate(query, options)).count;
  }

  async aggregate(query, options) {
    const { rows, name, ask } = this.#access;
    const checked = new Query(query, name);
    checkUnlimited(checked);
    check(!query?.select, 'count', 'a count returns no rows; remove `select`');
    const { result } = await ((await this.#mustAsk(checked, options))
      ? aggregate(ask, query, options?.signal)
      : totalsOf(name, rows, checked));
    if (result.error) throw result.error;
    return result;
  }

  live(query) {
    const { rows, name } = this.#access;
    const checked = new Query(query, name);
    const id = stringify(query);
    checkUnlimited(checked);
    rows.checkKept();
    let live = this.#lives.get(id)?.deref();
    if (!live) {
      live = checked.isCount
        ? liveTotals(name, rows, checked)
        : new Live(name, rows, checked, this.#formOf(checked).local);
      this.#lives.set(id, new WeakRef(live));
      this.#collected.register(live, id);
    }
    return live;
  }

  onChanges(listener, options) {
    const prefix = options?.prefix;
    const range = prefix ? rangeOf({ prefix }) : undefined;
    this.source.checkKept(range);
    return feed(this.source, this.#form.changed, listener, prefix, range);
  }

  #keep(range) {
    if (!this.#access.name) throw new ShoalError('bad_request', 'the path names no collection');
    return this.#access.keep(range);
  }

  // Selected fields pass no schema, and are no read on which a write could build.
  #formOf({ select }) {
    if (select.length === 0) return { ...this.#form, digits: this.source.digits };
    return {
      local: (key, reading) => projectionOf(key, reading, select),
      remote: remoteRow(this.#access),
    };
  }

  // Resolves to whether a query needs the nodes. If this tab keeps its range, it first waits for
  // that to arrive, or to fail.
  async #mustAsk({ range }, { signal, fromNodes } = {}) {
    const { rows, until, asksNodes } = this.#access;
    fromNodes ||= asksNodes;
    await until(
      () => fromNodes || (rows.isReported && (rows.has(range) || !rows.keeps(range) || rows.error)),
      signal,
    );
    return fromNodes || !rows.has(range);
  }
}

export class Collection extends Source {
  #access;

  constructor(access) {
    super(access, {
      local: rowOf,
      remote: remoteRow(access),
      changed: (key, reading) => ({
        key,
        pending: reading.pending,
        get value() {
          return rowOf(key, reading).value;
        },
      }),
    });
    this.#access = access;
  }

  register(key) {
    return this.#handle(key, REGISTER);
  }
  counter(key) {
    return this.#handle(key, COUNTER);
  }
  set(key) {
    return this.#handle(key, SET);
  }
  flag(key) {
    return this.#handle(key, FLAG);
  }
  map(key) {
    return this.#handle(key, MAP);
  }

  delete(key) {
    return this.register(key).delete();
  }

  #handle(key, type) {
    return new Handle(this.#access, checkKey(key), [], type);
  }
}

// Calls `listener` with `convert(key, reading)` of all rows, and then of those that change. Returns
// a function that ends this.
export function feed(rows, convert, listener, prefix = '', range) {
  const due = new Set();
  const shown = new Set();
  // Lists the rows that were there at the start.
  let keys;
  let isListed;
  let isScheduled;
  let isStopped;
  let wasComplete = false;
  const note = (key) => key.startsWith(prefix) && due.add(key);

  const emit = () => {
    for (const end = performance.now() + FEED_MS; rows.isReported && !isStopped && !rows.isOver;) {
      // The first time, begin to follow changes, and to list the existing keys.
      keys ??= (stops.push(rows.follow(note)), rows.keys());
      for (let count = 0; count < FEED_ROWS && !isListed; count++) {
        const { value, done } = keys.next();
        if (done) isListed = true;
        else note(value);
      }

      // Convert the next keys. A row that is gone or left out is reported only if it was shown.
      const changes = [];
      let count = 0;
      for (const key of due) {
        due.delete(key);
        const reading = rows.peek(key);
        const change = reading?.view.length > 0 && convert(key, reading);
        if (change) {
          changes.push(change);
          shown.add(key);
        } else if (shown.delete(key))
          changes.push({ key, value: undefined, pending: reading?.pending ?? false });
        if (++count === FEED_ROWS) break;
      }

      const hasMore = !isListed || due.size > 0;
      const isComplete = rows.has(range ?? rows.range) && (wasComplete || !hasMore);
      // Before the call, so that a listener that throws still gets the other rows.
      if (hasMore) isScheduled ||= nextTask().then(() => ((isScheduled = false), emit()));
      if (changes.length > 0 || isComplete !== wasComplete)
        listener(changes, (wasComplete = isComplete));
      if (!hasMore || performance.now() > end) return;
    }
  };

  const stops = [rows.subscribe(emit), () => (isStopped = true)];
  queueMicrotask(emit);
  return () => stops.forEach((stop) => stop());
}
