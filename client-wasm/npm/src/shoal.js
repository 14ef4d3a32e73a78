// The client that `connect` returns: this tab's access to the replica.
//
// Shape: `Shoal` has this tab's copy of the data (`mirror.js`), and speaks to the leading tab (`tabs.js`), whose
// engine decides (`leader.js`). Handles read from the mirror at once, and write through it. Types and their
// documentation: index.d.ts.

import { collections, keyspaces } from './catalog.js';
import { Engine } from './engine.js';
import { ShoalError } from './errors.js';
import { Collection } from './collection.js';
import { Nodes, Versioned, acquire } from './consistent.js';
import { Leader, TAB_PROTOCOL } from './leader.js';
import { addresses } from './link.js';
import { Mirror } from './mirror.js';
import { Observable, closed } from './observable.js';
import { openStore } from './store.js';
import { Tabs } from './tabs.js';
import { argument } from './views.js';

export class Shoal extends Observable {
  #tabs;
  #mirror = new Mirror((collections) => this.#tabs.say({ type: 'join', collections }));
  #keyspaces = new Map();
  #requests = new Map();
  #wishes = new Set();
  #writes = new Map();
  // The last id of a write or request. It starts at a random number, so that tabs use different ids.
  #numbers = Math.floor(Math.random() * 2 ** 52);
  // Whether the leading tab has sent the collections that this tab asked for.
  #isTold = false;
  #store;
  #status = { state: 'connecting', node: null, transport: null, pending: 0, problem: null, leads: false, persisted: false, degraded: null };
  #cluster;
  #name;
  #options;
  // The reason why this tab must not lead or read the store: another version of the page has written it.
  #outdated;
  // The error of all requests while a tab leads that would not understand them.
  #mismatch;
  #nodes;
  #closed = new AbortController();
  outbox;

  constructor(name, options, cluster) {
    super();
    this.#name = name;
    this.#options = options;
    this.#cluster = cluster;
    this.#nodes = new Nodes([...options.urls, ...addresses(cluster)], options.token, () => {
      if (this.isOver) throw closed();
      if (this.#status.state === 'offline') throw new ShoalError('offline', 'consistent keys and locks need a connection');
    });
    this.outbox = { rejected: [], discard: (id) => this.#tabs.say({ type: 'discard', entry: Number(id) }) };
  }

  async open(store) {
    this.#store = store;
    store.onlost = () => {
      this.close();
      this.#tell({ problem: 'the browser has deleted the stored data: reload' });
    };
    const lead = async (tell) => {
      const own = store.isLasting ? await openStore(this.#name) : store;
      try {
        return new Leader(await load(own), own, this.#cluster, this.#options, tell);
      } catch (error) {
        own.close();
        if (!['store_newer', 'store_older'].includes(error.code)) throw error;
        // Writes of this tab go to the inbox, where a tab with that version finds them.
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
    const layout = this.#keyspaces.get(name);
    const parts = { mirror: this.#mirror, tabs: this.#tabs, insist: this.#insist, write: this.#write, request: this.#request };
    const collection = (within) => new Collection(parts, name, within);
    return layout === 'key' ? collection('') : { name, collection };
  }

  keyspaces({ signal } = {}) {
    return keyspaces(this.#options, signal);
  }

  collections(keyspace, { prefix = '', signal } = {}) {
    return collections(this.#options, keyspace, prefix, signal);
  }

  versioned(address) {
    return new Versioned(this.#nodes, address);
  }

  lock(address, options) {
    return acquire(this.versioned(address), options, this.#closed.signal);
  }

  // Resolves when no write waits for a node.
  synced({ signal } = {}) {
    return this.until(() => this.#status.pending === 0 && this.#status.state === 'online', signal);
  }

  // Deletes everything that is stored in this browser. Refuses while writes wait to be sent, unless forced.
  async logout({ force = false } = {}) {
    const waiting = force ? 0 : await this.#waiting();
    if (waiting > 0) throw new ShoalError('pending', `${waiting} writes would be lost`);
    const wiped = this.#tabs.dismiss(() => this.#store.wipe());
    this.close();
    await wiped;
  }

  // Returns the number of writes that would be lost: from the leading tab, or from the store if no tab leads.
  async #waiting() {
    const isLed = await this.#tabs.isLed();
    if (isLed) await this.until(() => this.#isTold || this.#mismatch);
    if (isLed && this.#mismatch) throw this.#mismatch;
    const posted = await this.#store.waiting(!isLed);
    return isLed ? posted + this.#status.pending + this.outbox.rejected.length : posted;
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

  [Symbol.asyncDispose ?? Symbol.for('asyncDispose')]() {
    this.close();
  }

  #write = (write) => {
    write = { ...write, id: ++this.#numbers };
    const written = new Write();
    const fail = (error) => written.become('failed', error);
    if (this.isOver) {
      fail(closed());
    } else {
      written.hide = this.#mirror.collection(write.keyspace, write.collection).write(write);
      this.#writes.set(write.id, written);
      this.#tabs.write(write).catch((error) => fail({ code: 'storage', message: String(error) }));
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

  // Sends a message to the leading tab, and to every tab that leads after it. Returns a function that ends this.
  #insist = (message) => {
    this.#wishes.add(message);
    this.#tabs.say(message);
    return () => this.#wishes.delete(message);
  };

  #tell(status) {
    this.#status = { ...this.#status, leads: this.#tabs.leads, ...status };
    this.changed();
  }

  #heard(message) {
    const { type, tab, id, outcome } = message;
    if (this.isOver) return;
    const isAll = type === 'state' && tab === this.#tabs.tab;
    if (type === 'led') {
      this.#isTold = false;
      this.#mismatch = undefined;
      this.#mirror.requestAgain();
    } else if (type === 'changes' || isAll) {
      if (message.protocol !== TAB_PROTOCOL) return this.#refuseLeader(message.protocol);
      this.#know(message.keyspaces);
      this.#mirror.change(message);
      const [rejected, ...bytes] = message.rejected;
      this.outbox.rejected = JSON.parse(rejected).map((one) => ({ ...one, value: argument(JSON.parse(one.value), bytes) }));
      this.#tell(message.status);
      if (!isAll || this.#isTold) return;
      this.#isTold = true;
      // The new leading tab does not know the requests in flight yet.
      const inFlight = [...this.#requests.values()].map(({ message }) => message);
      for (const message of [...inFlight, ...this.#wishes]) this.#tabs.say(message);
    } else if (type === 'dismissed') {
      this.close();
    } else if (type === 'responded') {
      this.#responded(message);
    } else if (type === 'refused') {
      this.#mirror.known(message.keyspace, message.name)?.refuse(new ShoalError(message.code, message.text));
    } else if (type === 'resolved') {
      this.#writes.get(id)?.become(outcome, message);
      if (outcome === 'acked' || outcome === 'failed') this.#writes.delete(id);
    }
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
    // Without a connection, a request waits for the next one. But a request for an object fails as soon as it is
    // certain that no node can be reached.
    const isInVain = () => inFlight.message.what === 'fetch' && this.#status.state === 'offline';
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
    code ? inFlight.reject(new ShoalError(code === 'offline' ? 'not_available_offline' : code, text)) : inFlight.resolve(text);
  }

  #know(keyspaces = []) {
    for (const { name, layout } of keyspaces) this.#keyspaces.set(name, layout);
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
