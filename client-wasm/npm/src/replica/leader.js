// The work of the leading tab: it runs the replica, owns the store and the connection, and reports
// changes to all tabs.
//
// Shape: every event becomes one call of the engine (`client-wasm/src/web.rs`). The call returns
// actions, which are performed here in order. All tabs speak to the leader in messages, also the
// leading one. After each call, the leader reports all changes at once.

import { nextTask } from '../observable.js';
import { Connection } from './connection.js';
import { Parking } from './parking.js';

const OUTCOMES_MAX = 10_000;
const COMMIT_SLOW_MS = 10_000;
const INBOX_PAUSE_MS = 1000;
// A report of the rejected writes takes time for each of them. Above this number, the next one
// waits, by this much for each.
const REJECTED_AT_ONCE = 100;
const REJECTED_PAUSE_MS = 0.1;
// Bytes of pages in one message to another tab. Copying them takes a few milliseconds.
const SLICE_BYTES = 1 << 20;
// Errors that another node may not have.
const CUT_OFF = ['unavailable', 'not_serving', 'unknown', 'wrong_region'];
// The version of the messages between tabs. Raise it when older tabs would not understand them.
export const TAB_PROTOCOL = 9;

export class Leader {
  #engine;
  #store;
  #term;
  #connection;
  #isStopped = false;
  #timer;
  // By collection: its keyspace, its name, and `live`, `behind`, or the code and message of an
  // error.
  #subscriptions = new Map();
  // By collection: the range that the open tabs keep together.
  #ranges = new Map();
  // Writes of this tab that no commit includes yet.
  #unstored = [];
  // Resolves at the end of the last commit, to the writes of this tab that it has failed to store.
  #running = Promise.resolve([]);
  // Whether the changes since that commit are still stored after `stop`.
  #isDraining = false;
  #isCommitting = false;
  // Requests that get their response when the outcomes of all writes in the store are reported.
  #settling = [];
  // The last problem of each kind, as long as it lasts.
  #problems = {};
  #inbox = { last: 0, taken: [], isReading: false };
  // Writes of this tab that came before the inbox was taken over. The writes in the inbox are
  // older, so these wait. `null` after that.
  #early = [];
  // The latest outcomes by write, for tabs that have missed them.
  #outcomes = new Map();
  // The number of the engine's rejected writes in the last report; -1 after a retry or a discard.
  #failedCount = 0;
  #outboxPause;
  #parking;
  // Ids of the writes of this tab that are on their way through the inbox. Later ones must not pass
  // them.
  #detoured = new Set();
  // The key and the write of the inbox that the engine takes now.
  #taking;
  #changed = unchanged();
  status = {
    state: 'connecting',
    auth: 'unknown',
    storage: 'ok',
    node: null,
    region: null,
    transport: null,
    pending: 0,
    problem: null,
  };

  // `term` has its `number`, its `tab`, `tell(message)`, which reaches all tabs, `post(write)`,
  // `hull(collection, range)` and `resign()`. `options`: urls, transport, token.
  constructor(engine, store, cluster, options, term) {
    this.#engine = engine;
    this.#store = store;
    this.#term = term;
    this.#parking = new Parking(JSON.parse(engine.keyspaces()), {
      post: (record, key) => store.post(record, key, term.number),
      lookUp: (requestId, name) => this.#ask(requestId, 'lookUp', [name]),
      hold: (keyspace, name) => this.#hold(keyspace, name),
      take: (key, write) => this.#take(key, { write }),
      resolved: (...about) => (this.#report(), this.resolved(...about)),
      subscription: (...about) => this.subscription(...about),
    });
    this.#connection = new Connection(cluster, options, {
      opened: (token) => this.#perform(engine.opened(token)),
      received: (bytes) => {
        // Before the engine sees an acknowledgement, because the tab can close at any time after
        // that.
        if (this.status.state === 'online' && this.status.region && engine.pending() > 0)
          options.onWrite?.(this.status.region);
        this.#perform(engine.received(bytes));
      },
      ping: () => this.#perform(engine.ping()),
      closed: () => this.#perform(engine.closed()),
      report: (status) => this.#connectionChanged(status),
    });
  }

  start() {
    this.#perform(this.#engine.tick());
    this.#takeInbox().finally(() => this.#takeEarly());
    this.#connection.start();
  }

  // Stops leading, and hands back the writes of this tab that are not stored: the promise of those
  // whose commit fails, and the later ones. `mayDrain`: the caller keeps the lock until that
  // promise resolves.
  stop(mayDrain) {
    this.#isStopped = true;
    clearTimeout(this.#timer);
    this.#connection.stop();
    this.#parking.stop();
    const later = [...this.#unstored.splice(0), ...(this.#early?.splice(0) ?? [])];
    // Another commit would include the later writes, which would then count twice.
    this.#isDraining = mayDrain && later.length === 0;
    return [this.#running, later];
  }

  // Handles a message from a tab.
  receive(message) {
    const { type, write } = message;
    if (type === 'join') return this.#welcome(message);
    if (type === 'inbox') return this.#takeInbox();
    if (type === 'write') return this.#early ? this.#early.push(write) : this.#writeOwn(write);
    if (type === 'hold') return (this.#connection.requested(), this.#changeRange(message));
    if (type === 'discard') return this.#discard(message.entry);
    if (type === 'request') this.#request(message);
  }

  async #changeRange({ keyspace, name, range }) {
    this.#ranges.set(
      JSON.stringify([keyspace, name]),
      await this.#term.hull([keyspace, name], range),
    );
    if (!this.#isStopped) this.#hold(keyspace, name);
  }

  #hold(keyspace, name) {
    const range = this.#ranges.get(JSON.stringify([keyspace, name]));
    const isParked = this.#parking.lacks(keyspace);
    this.#parking.wait(keyspace, name, range && isParked);
    if (!range) {
      this.subscription(keyspace, name, 'behind');
      this.#subscriptions.delete(JSON.stringify([keyspace, name]));
    }
    const bounds = (range || ['', '']).map((bound) =>
      Uint8Array.from(bound, (character) => character.charCodeAt(0)),
    );
    const actions = isParked ? [] : this.#engine.hold([keyspace, name], ...bounds);
    // Keys with open writes may have entered or left the range.
    if (actions.some(([what]) => what === 'collection'))
      this.#changeOf(keyspace, name).isWhole = true;
    this.#perform(actions);
  }

  #discard(id) {
    const [key] = this.#parking.find(id);
    if (key) this.#parking.set(key);
    this.#failedCount = -1;
    this.#perform(this.#engine.discard(Number(id)));
  }

  #request({ requestId, what, about }) {
    if (what === 'settle') return (this.#settling.push(requestId), this.#takeInbox());
    if (what === 'regroup')
      return (
        this.#parking.again(),
        this.#term.tell({ type: 'regrouped' }),
        this.responded(requestId)
      );
    this.#connection.requested();
    if (what === 'present')
      return this.#connection.present(about[0], (code, text) =>
        this.responded(requestId, code, text),
      );
    this.#ask(requestId, what, about);
  }

  #ask(requestId, what, about) {
    try {
      this.#perform(this.#engine[what](requestId, about));
    } catch ([code, text]) {
      this.responded(requestId, code, text);
    }
  }

  #writeOwn(write) {
    // An inbox that could not be read may have earlier writes.
    if (
      this.#detoured.size > 0 ||
      this.#problems.inbox ||
      write.replaces ||
      this.#parking.lacks(write.keyspace)
    ) {
      this.#detoured.add(write.id);
      return this.#term
        .post(write)
        .then((hasFailed) => hasFailed && this.#detoured.delete(write.id));
    }
    this.#parking.release(write);
    this.#unstored.push(write);
    this.#write(write);
  }

  #write({ id, keyspace, collection, key, path, what, form, text, context, expiresAt, level }) {
    this.#connection.requested();
    if (what === 'retry') return this.#retry(id, text);
    try {
      this.#perform(
        this.#engine.write(id, [keyspace, collection, key, level], path, [
          what,
          form,
          text,
          context,
          expiresAt,
        ]),
      );
    } catch ([code, message]) {
      this.resolved(id, 'failed', code, message);
    }
  }

  #retry(id, rejected) {
    const [key, record] = this.#parking.find(rejected);
    this.#failedCount = -1;
    if (!key) return this.#perform(this.#engine.retry(Number(rejected), id));
    const write = { ...record.write, id, context: undefined };
    this.#parking.set(key, { write });
    this.#parking.set(key, null, true);
    this.#take(key, { write });
    this.#report();
  }

  // Gives a write of the inbox to the engine, or parks it.
  #take(key, record) {
    const { write, failure } = record;
    this.#detoured.delete(write.id);
    this.#parking.release(write);
    if (
      failure ||
      this.#parking.lacks(write.keyspace) ||
      (write.replaces && this.status.state !== 'online')
    ) {
      this.#parking.set(key, record, true);
      if (!failure && write.replaces) this.#parking.replace(write);
      return this.resolved(
        write.id,
        failure ? 'failed' : 'parked',
        failure?.code,
        failure?.message,
      );
    }
    this.#inbox.taken.push(key);
    this.#taking = { key, write };
    this.#write(write);
    this.#taking = null;
  }

  // Takes over the writes of other tabs.
  async #takeInbox() {
    if (this.#inbox.isReading) return void (this.#inbox.isReading = 'again');
    this.#inbox.isReading = true;
    const posted = await this.#store.posted(this.#inbox.last).catch(({ message }) => {
      this.#problems.inbox = message;
      clearTimeout(this.#inbox.timer);
      this.#inbox.timer = setTimeout(() => this.#isStopped || this.#takeInbox(), INBOX_PAUSE_MS);
    });
    if (posted) this.#problems.inbox = null;
    const ids = new Set();
    for (const [key, record] of posted ?? []) {
      if (this.#isStopped) return;
      this.#inbox.last = key;
      // A retry gives its id to the refused record. If both are here, an earlier leading tab has
      // performed it.
      ids.has(record.write.id) ? this.#parking.set(key) : this.#take(key, record);
      ids.add(record.write.id);
    }
    const isAgain = this.#inbox.isReading === 'again';
    this.#inbox.isReading = false;
    isAgain ? this.#takeInbox() : this.#perform([]);
  }

  #takeEarly() {
    const early = this.#early ?? [];
    this.#early = null;
    for (const write of early) this.#writeOwn(write);
  }

  #perform(actions) {
    if (this.#isStopped) return;
    for (const [what, ...about] of actions) this[what](...about);
    const wait = this.#engine.wait();
    clearTimeout(this.#timer);
    if (wait !== undefined) {
      this.#timer = setTimeout(() => this.#perform(this.#engine.tick()), Math.ceil(wait) + 1);
    }
    this.#report();
    const isBusy =
      this.status.pending > 0 ||
      this.#isCommitting ||
      this.#early ||
      this.#inbox.isReading ||
      this.#problems.inbox;
    if (!isBusy) for (const requestId of this.#settling.splice(0)) this.responded(requestId);
  }

  #connectionChanged({ problem = this.#problems.connection, ...status }) {
    this.#problems.connection = problem;
    for (const [keyspace, name, code] of this.#subscriptions.values()) {
      if (code === 'live') this.subscription(keyspace, name, 'behind');
    }
    this.#report(status);
  }

  // Reports everything that has changed since the last report.
  #report(status = {}) {
    const { collections, subscriptions } = this.#changed;
    const pending = this.#engine.pending() + this.#parking.pending;
    if (pending < this.status.pending) this.#problems.write = null;
    const { storage, slow, inbox, connection, write } = this.#problems;
    const now = {
      ...this.status,
      ...status,
      pending,
      storage: storage ? 'failing' : 'ok',
      problem: storage ?? slow ?? inbox ?? connection ?? write ?? null,
    };
    const isNew =
      this.#isOutboxNew() || Object.keys(now).some((name) => now[name] !== this.status[name]);
    if (!isNew && collections.size + subscriptions.length === 0) return;
    // Send waiting data first. Then the node can work while this tab reports thousands of rows.
    this.#connection.link?.flush();
    this.status = now;
    this.#changed = unchanged();
    this.#tellOf(
      { type: 'changes', subscriptions },
      [...collections.values()].map((change) => this.#describe(change)),
    );
  }

  #tellOf(message, collections) {
    const skew = this.#engine.time() - Date.now();
    this.#term.tell({
      ...message,
      protocol: TAB_PROTOCOL,
      collections,
      skew,
      outbox: this.#outbox(message.type === 'state'),
      status: this.status,
    });
  }

  // Returns the report of a collection: of its changed `pages` and `keys`, or with `isWhole` of
  // all.
  #describe({ place, isWhole, pages, keys }) {
    const [listed, conflict, allPages = [], allKeys = []] =
      this.#engine.collection(place, isWhole) ?? [];
    if (isWhole) {
      pages = allPages.map(([start, bytes]) => [nameOf(start), bytes]);
      keys = allKeys;
    }
    const pending = [...keys].map((key) => [key, this.#engine.read([...place, key])]);
    return {
      keyspace: place[0],
      name: place[1],
      isWhole,
      listed: listed?.map(nameOf),
      conflict,
      pages: [...pages],
      pending,
    };
  }

  // Sends the current state to a tab that asks for some collections, and the outcomes of its open
  // `writes`. Another tab gets copies of the pages. Most go ahead in slices, and the state refers
  // to them by number.
  async #welcome({ tab, collections, writes = [] }) {
    const describe = () => collections.map((place) => this.#describe({ place, isWhole: true }));
    const numbers = new Map();
    let slice = [];
    let size = 0;
    for (const [, bytes] of tab === this.#term.tab
      ? []
      : describe().flatMap(({ pages }) => pages)) {
      slice.push([Math.random(), bytes]);
      if ((size += bytes.length) < SLICE_BYTES) continue;
      for (const [number, bytes] of slice) numbers.set(bytes, number);
      this.#term.tell({ type: 'pages', tab, pages: slice });
      slice = [];
      size = 0;
      await nextTask();
      if (this.#isStopped) return;
    }

    for (const id of writes) if (this.#outcomes.has(id)) this.#term.tell(this.#outcomes.get(id));
    const subscriptions = collections
      .map((one) => this.#subscriptions.get(JSON.stringify(one)))
      .filter(Boolean);
    const all = describe().map((one) => ({
      ...one,
      pages: one.pages.map(([start, bytes]) => [start, numbers.get(bytes) ?? bytes]),
    }));
    this.#tellOf(
      {
        type: 'state',
        tab,
        subscriptions,
        keyspaces: JSON.parse(this.#engine.keyspaces()),
        staged: [...numbers.values()],
      },
      all,
    );
  }

  #changeOf(...place) {
    const { collections } = this.#changed;
    const id = JSON.stringify(place);
    if (!collections.has(id))
      collections.set(id, { place, isWhole: false, pages: new Map(), keys: new Set() });
    return collections.get(id);
  }

  #isOutboxNew() {
    return (
      !this.#outboxPause &&
      (this.#parking.changes.size > 0 || this.#failedCount !== this.#engine.failed())
    );
  }

  // Returns the rejected and the parked writes: all for one tab that joins, or what has changed for
  // all tabs.
  #outbox(isForOne) {
    const { records, changes, pending, isFull } = this.#parking;
    if (isForOne) return [this.#engine.rejected(), [...records], isFull];
    if (!this.#isOutboxNew()) return;

    const before = this.#failedCount;
    this.#parking.changes = new Map();
    this.#failedCount = this.#engine.failed();
    const count = this.#failedCount + records.size - pending;
    if (count > REJECTED_AT_ONCE)
      this.#outboxPause = setTimeout(
        () => ((this.#outboxPause = null), this.#perform([])),
        count * REJECTED_PAUSE_MS,
      );
    return [
      before === this.#failedCount ? undefined : this.#engine.rejected(),
      [...changes],
      isFull,
    ];
  }

  // The actions that the engine returns, each by its name.

  commit(records) {
    this.#isCommitting = true;
    // A write leaves the list before its retry is durable.
    if (this.#failedCount < 0) this.#outboxPause = clearTimeout(this.#outboxPause);
    const own = this.#unstored.splice(0);
    const taken = this.#inbox.taken.splice(0);
    const slow = setTimeout(() => {
      this.#problems.slow = "the browser's storage does not respond: another tab may block it";
      this.#perform([]);
    }, COMMIT_SLOW_MS);
    const stored = this.#store
      .commit(this.#term.number, records, taken)
      .finally(() => (clearTimeout(slow), delete this.#problems.slow));
    this.#running = stored.then(
      () => this.#committed(),
      (error) => this.#notCommitted(error, own, taken),
    );
  }

  #committed() {
    this.#isCommitting = false;
    const actions = this.#engine.committed(true);
    this.#problems.storage = null;
    this.#perform(actions);
    for (const [what, ...about] of this.#isStopped ? actions : []) {
      if (what === 'resolved' || (what === 'commit' && this.#isDraining)) this[what](...about);
    }
    return [];
  }

  // Returns the writes of this tab that are neither stored nor failed.
  #notCommitted({ code, message }, own, taken) {
    if (this.#isStopped) return own;
    if (code === 'deposed') return (this.#term.resign(), own);

    const failed = [...own, ...this.#unstored.splice(0)];
    for (const { id } of failed) this.resolved(id, 'failed', code, message);
    // The engine cannot take writes back. The next one begins with what is stored.
    if (failed.length > 0) return (this.#term.resign(), []);

    this.#inbox.taken.unshift(...taken);
    this.#problems.storage = message;
    this.#perform(this.#engine.committed(false));
    return [];
  }

  keep(witness) {
    if (!this.#store.keep(witness)) this.#perform(this.#engine.notKept());
  }

  send(bytes) {
    this.#connection.link?.send(bytes);
  }

  // The arguments are the node's reason, if the node ended the connection.
  hangUp(code, text) {
    this.#connection.leave(code, text);
  }

  welcomed() {
    this.#connection.welcomed(this.#engine.time());
    queueMicrotask(() => this.#isStopped || (this.#parking.release(), this.#parking.again()));
  }

  checkToken(number) {
    this.#connection.checkToken(() => this.#perform(this.#engine.confirmRefusal(number)));
  }

  delayed(code, text, ...regions) {
    this.#problems.write = text;
    if (CUT_OFF.includes(code)) this.#connection.troubled(code, regions);
  }

  changed(keyspace, name, key) {
    this.#changeOf(keyspace, name).keys.add(key);
  }

  page(keyspace, name, start, bytes) {
    this.#changeOf(keyspace, name).pages.set(nameOf(start), bytes);
  }

  // A collection without a listed range has begun again. The tabs already have the pages of any
  // other.
  collection(...place) {
    this.#changeOf(...place).isWhole ||= !this.#engine.collection(place, false)[0];
  }

  subscription(...state) {
    const [keyspace, name, code, text, ...regions] = state;
    const id = JSON.stringify([keyspace, name]);
    if (this.#subscriptions.get(id)?.[2] !== code) this.#changed.subscriptions.push(state);
    this.#subscriptions.set(id, state);
    if (code === 'forbidden') this.#parking.wait(keyspace, name, true);
    // The message quotes the stable name of the limit (`RequestError::Limit`).
    const isFull = code === 'overloaded' || (code === 'limit' && text.includes('`watches`'));
    if (isFull || CUT_OFF.includes(code)) return this.#connection.troubled(code, regions);
    if (!text || text.startsWith('quota `rate`')) return;
    // The state first, so that the caller of `sync` finds it.
    this.#report();
    this.#term.tell({ type: 'refused', keyspace, name, code, text });
  }

  resolved(id, outcome, code, message) {
    if (this.#unstored.at(-1)?.id === id) this.#unstored.pop();
    if (outcome === 'failed' && this.#taking?.write?.id === id) {
      const { key, write } = this.#taking;
      this.#inbox.taken.pop();
      // The write was durable, and its tab may be gone. The original of a retry is still listed.
      this.#parking.set(key, write.what !== 'retry' && { write, failure: { code, message } });
    }
    const resolved = { type: 'resolved', id, outcome, code, message };
    if (this.#outcomes.set(id, resolved).size > OUTCOMES_MAX)
      this.#outcomes = new Map([...this.#outcomes].slice(OUTCOMES_MAX / 2));
    this.#term.tell(resolved);
  }

  responded(requestId, code, text, ...regions) {
    if (CUT_OFF.includes(code) && regions[0]) {
      this.#connection.troubled(code, regions);
      // The tab then repeats the read on the next link.
      if (this.#connection.isLeaving) code = 'offline';
    }
    // Not at once, because the other actions of this call come first.
    if (this.#parking.isOwn(requestId))
      queueMicrotask(() => this.#isStopped || this.#parking.responded(requestId, code, text));
    // The tab may have asked for a keyspace, so the response includes all keyspaces.
    const keyspaces = code ? [] : JSON.parse(this.#engine.keyspaces());
    this.#term.tell({ type: 'responded', requestId, code, text, keyspaces });
  }
}

// Returns the start of a page, or the bound of a range, as a binary string.
const nameOf = (start) => String.fromCharCode.apply(null, start);
const unchanged = () => ({ collections: new Map(), subscriptions: [] });
