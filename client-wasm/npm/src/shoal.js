// The client that `connect` returns: this tab's access to the replica.
//
// Shape: `Shoal` has this tab's copy of the data (`mirror.js`), and speaks to the leading tab (`tabs.js`), whose
// engine decides (`leader.js`). Handles read from the mirror at once, and write through it. Types and their
// documentation: index.d.ts.

import { collections, count, find, keyspaces, pathOf, request } from './http.js';
import { Engine } from './engine.js';
import { ShoalError, within } from './errors.js';
import { Collection } from './collection.js';
import { Nodes, Versioned, acquire } from './consistent.js';
import { Leader, TAB_PROTOCOL } from './leader.js';
import { addresses } from './link.js';
import { Mirror } from './mirror.js';
import { Observable, closed, notifyNow } from './observable.js';
import { Tabs } from './tabs.js';
import { argument } from './views.js';

const OFFER_MS = 10_000;
const LOGOUT_MS = 30_000;

export class Shoal extends Observable {
  #tabs;
  #mirror = new Mirror((collections) => this.#tabs.say({ type: 'join', collections, writes: this.#isTold ? [] : [...this.#writes.keys()] }));
  #keyspaces = new Map();
  #requests = new Map();
  #writes = new Map();
  // Ids of those writes that no leading tab has stored yet, and the number of writes that the leading tab has.
  #untaken = new Set();
  #pending = 0;
  // Ids of the writes that were open when the leading tab sent its state, until a message may be missed again.
  #doubted;
  // The last id of a write or request. It starts at a random number, so that tabs use different ids.
  #numbers = Math.floor(Math.random() * 2 ** 52);
  // Whether the leading tab has sent the collections that this tab asked for.
  #isTold = false;
  #store;
  #status = { state: 'connecting', auth: 'ok', storage: 'ok', node: null, transport: null, pending: 0, problem: null, leads: false, persisted: false, degraded: null };
  #cluster;
  #name;
  #options;
  // The reason why this tab must not lead or read the store: another version of the page has written it, or it
  // is damaged.
  #outdated;
  // The error of all requests while a tab leads that would not understand them.
  #mismatch;
  #nodes;
  #http;
  #offeredAt = -Infinity;
  #closed = new AbortController();
  outbox;

  constructor(name, options, cluster) {
    super();
    this.#name = name;
    this.#options = options;
    this.#cluster = cluster;
    const urls = [...options.urls, ...addresses(cluster)].map((url) => String(url).split('/', 3).join('/'));
    this.#http = { urls: [...new Set(urls)], token: options.token };
    this.#nodes = new Nodes(this.#http.urls, options.token, () => {
      if (this.isOver) throw closed();
      if (this.#status.state === 'offline' && this.#status.auth === 'ok') throw new ShoalError('offline', 'consistent keys and locks need a connection');
    });
    this.outbox = { rejected: [], discard: (id) => this.#tabs.say({ type: 'discard', entry: Number(id) }) };
  }

  async open(store) {
    this.#store = store;
    store.onlost = () => this.abandon({ storage: 'failing', problem: 'the browser has deleted the stored data: reload' });
    const lead = async (term) => {
      try {
        return new Leader(await load(store), store, this.#cluster, this.#options, term);
      } catch (error) {
        // Writes of this tab go to the inbox, where a tab that can load the store finds them.
        this.#outdated = error;
        this.#tell({ degraded: error.message });
        return null;
      }
    };
    this.#tabs = new Tabs(this.#name, store, lead, (message) => this.#heard(message));
    await this.#tabs.start();
    const persisted = (await globalThis.navigator?.storage?.persisted?.()) ?? false;
    this.#tell({ persisted, degraded: this.#status.degraded ?? degraded(store) });
  }

  get status() {
    return this.#status;
  }

  // Returns the status: the same object as long as nothing changes.
  getSnapshot = () => this.#status;

  // Asks the browser not to delete the stored data. Best called after a click, because some browsers ask the
  // person.
  async persist() {
    const persisted = (await globalThis.navigator?.storage?.persist?.()) ?? false;
    this.#tell({ persisted });
    return persisted;
  }

  // Returns a keyspace. After the first time, this also works without a connection.
  async keyspace(name, { signal } = {}) {
    if (!this.#keyspaces.has(name)) {
      if (this.#outdated && !(await this.#tabs.isLed())) throw this.#outdated;
      // The leading tab may know the keyspace already, and report it soon.
      const isKnown = this.until(() => this.#keyspaces.has(name), signal);
      await Promise.race([this.#request('lookUp', [name], signal), isKnown]);
    }
    const { layout } = this.#keyspaces.get(name);
    const parts = { mirror: this.#mirror, tabs: this.#tabs, write: this.#write, request: this.#request, ask: this.#ask };
    const collection = (within) => new Collection(parts, name, within);
    const atNodes = (verb) => (query, { signal } = {}) => verb(this.#ask(name), query, signal);
    return layout === 'key' ? collection('') : { name, collection, find: atNodes(find), count: atNodes(count) };
  }

  keyspaces({ signal } = {}) {
    return keyspaces(this.#http, signal);
  }

  collections(keyspace, { prefix = '', signal } = {}) {
    return collections(this.#http, keyspace, prefix, signal);
  }

  versioned(address) {
    return new Versioned(this.#nodes, address);
  }

  lock(address, options) {
    return acquire(this.versioned(address), options, this.#closed.signal);
  }

  // Fetches a token in this tab, and lets the leading tab connect with it.
  async refreshToken() {
    try {
      await this.#request('present', [await this.#options.token()]);
    } catch (error) {
      // The user has left, so the connection must not go on with the old token.
      if (['unauthenticated', 'other_user'].includes(error.code) && this.#status.auth === 'ok') await this.#request('present', []).catch(() => {});
      throw error;
    }
  }

  // Resolves when no write waits for a node.
  synced({ signal } = {}) {
    return this.until(() => this.#writes.size + this.#status.pending === 0 && this.#status.state === 'online', signal);
  }

  // Deletes everything that is stored in this browser. Refuses while writes wait to be sent, unless forced.
  async logout({ force = false } = {}) {
    const waiting = force ? 0 : await this.#waiting();
    if (waiting > 0) throw new ShoalError('pending', `${waiting} writes would be lost`);
    const wiped = this.#tabs.dismiss(() => this.#store.wipe());
    this.close();
    this.#options.onLogout?.();
    await within(LOGOUT_MS, 'another tab does not respond, so the data is not deleted yet', () => wiped);
  }

  // Returns the number of writes that would be lost: from the leading tab, or from the store if no tab leads.
  async #waiting() {
    const isLed = await this.#tabs.isLed();
    if (isLed) await this.until(() => this.#isTold || this.#mismatch);
    if (isLed && this.#mismatch) throw this.#mismatch;
    const posted = await this.#store.waiting(!isLed);
    return isLed ? posted + this.#pending + this.outbox.rejected.length : posted;
  }

  // Closes the client. Everything that waits for it fails with `closed`.
  close() {
    this.#tabs.close();
    this.#closed.abort();
    this.#tell({ state: 'closed' });
    this.end();
    this.#mirror.end();
    for (const { reject } of this.#requests.values()) reject(closed());
    for (const write of this.#writes.values()) {
      // The write may be stored all the same, so the caller does not have to handle this error.
      write.ignore();
      write.become('failed', closed());
    }
  }

  // Closes the client, with a status that says why.
  abandon(status) {
    this.close();
    this.#tell(status);
  }

  [Symbol.asyncDispose ?? Symbol.for('asyncDispose')]() {
    this.close();
  }

  // Returns a function that asks a node for one page of a query, in a collection or in all of a keyspace.
  #ask = (keyspace, collection) => async (query, signal) => {
    const offline = new ShoalError('not_available_offline', 'no node responds; only collections after sync() can be queried offline');
    if (this.isOver) throw closed();
    if (this.#status.state === 'offline' && this.#status.auth === 'ok') throw offline;
    try {
      const path = pathOf('query', keyspace, ...(collection ? [collection] : []));
      return await (this.#options.query?.(keyspace, collection, query) ?? request(this.#http, path, signal, 'POST', query));
    } catch (error) {
      throw error?.code === 'offline' ? offline : error;
    }
  };

  #write = (write) => {
    write = { ...write, id: ++this.#numbers, conflict: this.#keyspaces.get(write.keyspace)?.conflict };
    const written = new Write();
    const fail = (error) => written.become('failed', error);
    if (this.isOver) {
      fail(closed());
    } else if (this.#status.storage === 'failing') {
      fail({ code: 'storage', message: this.#status.problem });
    } else {
      written.hide = this.#mirror.collection(write.keyspace, write.collection).write(write);
      this.#writes.set(write.id, written);
      this.#tabs.write(write);
      if (!this.#tabs.leads) this.#untaken.add(write.id);
      this.#recount();
      notifyNow();
    }
    return written.promise;
  };

  #request = (what, about, signal) =>
    new Promise((resolve, reject) => {
      if (this.isOver) throw closed();
      if (this.#mismatch) throw this.#mismatch;
      signal?.throwIfAborted();
      const requestId = ++this.#numbers;
      const message = { type: 'request', requestId, what, about };
      this.#requests.set(requestId, { message, resolve, reject });
      signal?.addEventListener('abort', () => (this.#requests.delete(requestId), reject(signal.reason)));
      this.#tabs.say(message);
    });

  // Not the sum, because the leading tab counts a write before it has stored it.
  #pendingCount() {
    return Math.max(this.#pending, this.#untaken.size);
  }

  #recount() {
    if (this.#status.pending !== this.#pendingCount()) this.#tell();
  }

  #tell(status) {
    this.#status = { ...this.#status, leads: this.#tabs.leads, ...status, pending: this.#pendingCount() };
    this.changed();
  }

  #heard(message) {
    const { type, tab, id, outcome } = message;
    if (this.isOver) return;
    const isAll = type === 'state' && tab === this.#tabs.tab;
    if (type === 'led' || type === 'unled') this.#doubted = null;
    if (type === 'led') {
      this.#isTold = false;
      this.#mismatch = undefined;
      this.#mirror.unsubscribed();
      this.#mirror.requestAgain();
    } else if (type === 'unled') {
      this.#mirror.unsubscribed();
      this.#tell({ state: 'connecting', problem: message.problem ?? this.#status.problem });
    } else if (type === 'changes' || isAll) {
      if (message.protocol !== TAB_PROTOCOL) return this.#refuseLeader(message.protocol);
      this.#know(message.keyspaces);
      this.#mirror.change(message);
      const [rejected, ...bytes] = message.rejected;
      this.outbox.rejected = JSON.parse(rejected).map((one) => ({ ...one, value: argument(JSON.parse(one.value), bytes) }));
      if (message.status.auth === 'ok') this.#offeredAt = -Infinity;
      this.#pending = message.status.pending;
      this.#tell(message.status);
      if (isAll && !this.#isTold) this.#repeatRequests(message.keyspaces);
    } else if (type === 'pong') {
      this.#offerToken();
    } else if (type === 'dismissed') {
      this.close();
    } else if (type === 'responded') {
      this.#responded(message);
    } else if (type === 'refused') {
      this.#mirror.known(message.keyspace, message.name)?.refuse(new ShoalError(message.code, message.text));
    } else if (type === 'resolved') {
      this.#writes.get(id)?.become(outcome, message);
      if (outcome === 'acked' || outcome === 'failed') this.#writes.delete(id);
      if (outcome !== 'posted') this.#untaken.delete(id);
      this.#recount();
      if (this.#writes.size === 0) this.changed();
    }
  }

  // If the leading tab has no valid token, this one may: a login can be known to one tab only.
  #offerToken() {
    if (this.#status.auth === 'ok' || performance.now() - this.#offeredAt < OFFER_MS) return;
    this.#offeredAt = performance.now();
    this.#options.token().then((token) => token && this.#request('present', [token])).catch(() => {});
  }

  // Tells a new leading tab of the requests in flight, and of what the last one may not have stored. `known`: its keyspaces.
  #repeatRequests(known) {
    this.#isTold = true;
    if (this.#writes.size > 0) this.#failMissed().catch(() => {});
    for (const { message } of [...this.#requests.values()]) this.#tabs.say(message);
    for (const keyspace of this.#keyspaces.keys()) {
      const hold = () => {
        for (const [of, name] of this.#tabs.held) if (of === keyspace) this.#tabs.say({ type: 'hold', keyspace, name, isHeld: true });
      };
      known.some(({ name }) => name === keyspace) ? hold() : this.#request('lookUp', [keyspace]).then(hold, () => {});
    }
  }

  // Fails the writes that have left the store, if no tab remembers how.
  async #failMissed() {
    const ids = (this.#doubted = [...this.#writes.keys()]);
    await this.#tabs.posted();
    await this.#request('settle');
    const missed = { type: 'resolved', outcome: 'failed', code: 'unknown', message: 'this tab has missed the outcome: see `outbox.rejected`' };
    if (ids === this.#doubted) for (const id of ids) this.#heard({ ...missed, id });
  }

  #refuseLeader(protocol) {
    const code = protocol > TAB_PROTOCOL ? 'store_newer' : 'store_older';
    this.#mismatch = new ShoalError(code, 'another version of this page is open: close its tabs and reload');
    for (const { reject } of this.#requests.values()) reject(this.#mismatch);
    this.#requests.clear();
    this.changed();
  }

  #responded({ requestId, code, text, keyspaces }) {
    const inFlight = this.#requests.get(requestId);
    if (!inFlight) return;
    this.#know(keyspaces);
    // Without a connection, a request waits for the next one. But all except look-ups fail as soon as it is
    // certain that no node can be reached.
    const isInVain = () => inFlight.message.what !== 'lookUp' && this.#status.state === 'offline';
    if (code === 'offline' && !isInVain()) {
      const isSure = this.until(() => this.#status.state === 'online' || isInVain());
      return void isSure.then(() => this.#requests.has(requestId) && this.#tabs.say(inFlight.message), () => {});
    }
    this.#requests.delete(requestId);
    // The keyspace was dropped. Look its name up again, because there may be a new one.
    if (code === 'keyspace_gone') {
      const { what, about } = inFlight.message;
      return void this.#request('lookUp', [about[0]]).then(() => this.#request(what, about)).then(inFlight.resolve, inFlight.reject);
    }
    const isUnfetched = code === 'offline' && inFlight.message.what === 'fetch';
    code ? inFlight.reject(new ShoalError(isUnfetched ? 'not_available_offline' : code, text)) : inFlight.resolve(text);
  }

  #know(keyspaces = []) {
    for (const keyspace of keyspaces) this.#keyspaces.set(keyspace.name, keyspace);
  }
}

async function load(store) {
  try {
    return new Engine(await store.records(), store.witness());
  } catch (error) {
    if (Array.isArray(error)) throw new ShoalError(...error);
    throw error;
  }
}

function degraded(store) {
  if (store.isLasting) return null;
  const why = globalThis.isSecureContext === false ? 'open the page by https or as localhost' : 'this browser or window has no storage';
  return `nothing is kept when the page closes: ${why}`;
}

// The result of a write. The caller gets the promise `durable`, with `acked` as its property. If a write fails and
// the caller uses neither, that is an unhandled rejection, because the failure shows nowhere else. A write can also
// fail after it was durable, if no tab led at that time.
class Write {
  #durable = settled();
  #acked = settled();
  #isIgnored = false;
  promise = Object.defineProperty(this.#durable.promise, 'acked', { get: () => (this.ignore(), this.#acked.promise) });
  // Stops showing the write before the leading tab has reported it.
  hide = () => {};

  constructor() {
    this.#acked.promise.catch(() => {});
  }

  // Notes that the caller does not have to handle a failure of `durable`.
  ignore() {
    this.#isIgnored = true;
    this.#durable.promise.catch(() => {});
  }

  become(outcome, { code, message } = {}) {
    if (outcome !== 'posted') this.hide();
    if (outcome === 'failed') {
      const error = new ShoalError(code, message);
      this.#durable.reject(error);
      return this.#acked.reject(error);
    }
    this.#durable.resolve();
    if (outcome === 'posted') this.#durable = settled();
    if (this.#isIgnored) this.ignore();
    if (outcome === 'acked') this.#acked.resolve({ atLeastOnce: code === 'at_least_once' });
  }
}

function settled() {
  const settled = {};
  settled.promise = new Promise((resolve, reject) => Object.assign(settled, { resolve, reject }));
  return settled;
}
