// The work of the leading tab: it runs the replica, owns the store and the connection, and reports changes to all
// tabs.
//
// Shape: every event becomes one call of the engine (`client-wasm/src/web.rs`). The call returns actions, which are
// performed here in order. All tabs speak to the leader in messages, also the leading one. After each call, the
// leader reports all changes at once.

import { addresses, dial, discover } from './link.js';

const PING_AFTER_MS = 3000;
const PAUSE_MS = [100, 5000];
const RENEWAL_MIN_MS = 1000;
// A reading begins with the time at which one of its values expires; 0 if none does.
const ENDS = /^{"ends":(\d+)/;
// Longest time of a timer in browsers.
const TIMER_MAX_MS = 2 ** 31 - 1;
// The version of the messages between tabs. Raise it when older tabs would not understand them.
export const TAB_PROTOCOL = 1;

export class Leader {
  #engine;
  #store;
  #options;
  #tell;
  #cluster;
  #link = null;
  #isStopped = false;
  #failures = 0;
  #timer;
  #pinger;
  #isDialling = false;
  #renewal;
  // Times: when the node last sent something, when data last left this page, and when the node was asked whether it
  // is alive.
  #life = {};
  // By place: the timer that reads a place again when a value there expires.
  #ends = new Map();
  #isFull = false;
  #inbox = { last: 0, taken: [], isReading: false };
  // Writes of this tab that came before the inbox was taken over. The writes in the inbox are older, so these wait.
  // `null` after that.
  #early = [];
  #rejected = ['[]'];
  #changed = { rows: new Map(), collections: new Map() };
  status = { state: 'connecting', node: null, transport: null, pending: 0, problem: null };

  // `tell(message)` reaches all tabs. `options`: urls, transport, token.
  constructor(engine, store, cluster, options, tell) {
    this.#engine = engine;
    this.#store = store;
    this.#cluster = cluster;
    this.#options = options;
    this.#tell = tell;
  }

  start() {
    this.#perform(this.#engine.tick());
    this.#takeInbox().then(() => this.#takeEarly());
    this.#connect();
    this.#pinger = setInterval(() => this.#look(), PING_AFTER_MS / 2);
  }

  // Stops leading. Writes since the last commit are committed after it, for the next leading tab.
  stop() {
    this.#takeEarly();
    this.#perform(this.#engine.committed(true));
    this.#isStopped = true;
    for (const timer of [this.#timer, this.#pinger, this.#renewal, ...this.#ends.values()]) clearTimeout(timer);
    this.#link?.close();
    this.#store.close();
  }

  // Handles a message from a tab.
  receive(message) {
    const { tab, type, write } = message;
    if (type === 'join') return this.#welcome(tab, message.collections);
    if (type === 'inbox') return this.#takeInbox();
    if (type === 'write') return this.#early ? this.#early.push(write) : this.#write(write);
    if (type === 'hold') return this.#perform(this.#engine.hold([message.keyspace, message.name], message.isHeld));
    if (type === 'discard') return this.#perform(this.#engine.discard(message.entry));
    if (type === 'request') this.#request(message);
  }

  #request({ requestId, what, about }) {
    try {
      this.#perform(this.#engine[what](requestId, about));
    } catch ([code, text]) {
      this.responded(requestId, code, text);
    }
  }

  #write({ id, keyspace, collection, key, path, what, form, text, context }) {
    try {
      this.#perform(this.#engine.write(id, [keyspace, collection, key], path, [what, form, text, context]));
    } catch ([code, message]) {
      this.resolved(id, 'failed', code, message);
    }
  }

  // Takes over the writes of other tabs.
  async #takeInbox() {
    if (this.#inbox.isReading) return void (this.#inbox.isReading = 'again');
    this.#inbox.isReading = true;
    const posted = await this.#store.posted(this.#inbox.last);
    for (const [key, { write }] of posted) {
      if (this.#isStopped) return;
      this.#inbox.last = key;
      this.#inbox.taken.push(key);
      this.#write(write);
    }
    const isAgain = this.#inbox.isReading === 'again';
    this.#inbox.isReading = false;
    if (isAgain) this.#takeInbox();
  }

  #takeEarly() {
    const early = this.#early ?? [];
    this.#early = null;
    for (const write of early) this.#write(write);
  }

  #perform(actions) {
    for (const [what, ...about] of actions) this[what](...about);
    const wait = this.#engine.wait();
    clearTimeout(this.#timer);
    if (wait !== undefined && !this.#isStopped) {
      this.#timer = setTimeout(() => this.#perform(this.#engine.tick()), Math.ceil(wait) + 1);
    }
    this.#report();
  }

  // Reports everything that has changed since the last report.
  #report(status = {}) {
    const { rows, collections } = this.#changed;
    const now = { ...this.status, ...status, pending: this.#engine.pending() };
    const rejected = this.#engine.rejected();
    const isNew = rejected[0] !== this.#rejected[0] || Object.keys(now).some((name) => now[name] !== this.status[name]);
    if (!isNew && rows.size === 0 && collections.size === 0) return;
    // Send waiting data first. Then the node can work while this tab reports thousands of rows.
    this.#link?.flush();
    this.status = now;
    this.#rejected = rejected;
    this.#changed = { rows: new Map(), collections: new Map() };
    this.#tellOf({ type: 'changes', rows: [...rows.values()].map((place) => [...place, this.#read(place)]) }, [...collections.values()]);
  }

  // `collections`: the collections whose rows are all sent.
  #tellOf(message, collections) {
    const all = ([keyspace, name]) => {
      const keys = this.#engine.keys([keyspace, name]);
      return { keyspace, name, rows: keys?.map((key) => [key, this.#read([keyspace, name, key])]) };
    };
    this.#tell({ ...message, protocol: TAB_PROTOCOL, collections: collections.map(all), rejected: this.#rejected, status: this.status });
  }

  // Returns the reading of a place. When a value there expires, the place is reported again.
  #read(place) {
    // A value can expire while the engine reads.
    const now = Date.now();
    const told = this.#engine.read(place);
    const id = JSON.stringify(place);
    clearTimeout(this.#ends.get(id));
    this.#ends.delete(id);
    const left = ENDS.exec(told?.[0])?.[1] - now;
    if (left >= 0) {
      const look = () => (this.changed(...place), this.#report());
      this.#ends.set(id, setTimeout(look, Math.min(left + 1, TIMER_MAX_MS)));
    }
    return told;
  }

  // Sends the current state to a tab that asks for some collections.
  #welcome(tab, collections) {
    this.#tellOf({ type: 'state', tab, keyspaces: JSON.parse(this.#engine.keyspaces()), rows: [] }, collections);
  }

  // The actions that the engine returns, each by its name.

  async commit(records) {
    const taken = this.#inbox.taken.splice(0);
    const error = await this.#store.commit(records, taken).then(() => null, String);
    if (error) this.#inbox.taken.unshift(...taken);
    const actions = this.#engine.committed(!error);
    if (this.#isStopped) {
      for (const [what, ...about] of actions) if (what === 'resolved') this.resolved(...about);
      return;
    }
    if (error || this.#isFull) this.#report({ problem: error && `nothing can be kept: ${error}` });
    this.#isFull = error !== null;
    this.#perform(actions);
  }

  keep(witness) {
    if (!this.#store.keep(witness)) this.#perform(this.#engine.notKept());
  }

  send(bytes) {
    this.#link?.send(bytes);
  }

  // `why`: the node's reason, if the node ended the connection.
  hangUp(why = this.status.problem) {
    this.#link?.close();
    this.#link = null;
    this.#report({ state: 'connecting', problem: why });
    this.#again();
  }

  welcomed() {
    this.#failures = 0;
    this.#report({ state: 'online', node: this.#link.node, transport: this.#link.transport, problem: null });
  }

  changed(...place) {
    this.#changed.rows.set(JSON.stringify(place), place);
  }

  collection(...collection) {
    this.#changed.collections.set(JSON.stringify(collection), collection);
  }

  refused(keyspace, name, code, text) {
    this.#tell({ type: 'refused', keyspace, name, code, text });
    this.#report({ problem: text });
  }

  resolved(id, outcome, code, message) {
    this.#tell({ type: 'resolved', id, outcome, code, message });
  }

  responded(requestId, code, text) {
    // The tab may have asked for a keyspace, so the response includes all keyspaces.
    const keyspaces = code ? [] : JSON.parse(this.#engine.keyspaces());
    this.#tell({ type: 'responded', requestId, code, text, keyspaces });
  }

  // The connection to a node.

  async #connect() {
    if (this.#link || this.#isDialling || this.#isStopped) return;
    this.#isDialling = true;
    try {
      const { token, dial = () => this.#dial() } = this.#options;
      const presented = typeof token === 'function' ? await token() : token;
      const link = await dial();
      if (this.#isStopped) return link.close();
      this.#link = link;
      link.onreceived = (bytes) => {
        this.#heard();
        this.#perform(this.#engine.received(bytes));
      };
      link.onclosed = () => this.#lost();
      this.#heard();
      this.#perform(this.#engine.opened(presented));
      this.#renewBefore(expiry(presented));
    } catch (error) {
      this.#report({ state: 'offline', problem: error.message });
      this.#again();
    } finally {
      this.#isDialling = false;
    }
  }

  // Connects to a node. Asks for the cluster's description each time, because certificates and addresses change,
  // and asks all nodes that were known.
  async #dial() {
    const { urls } = this.#options;
    this.#cluster = await discover([...urls, ...addresses(this.#cluster)], this.#cluster.cluster);
    return dial(this.#cluster, this.#options, this.status.node);
  }

  // Ends the connection before its token expires. The next one presents a new token.
  #renewBefore(end) {
    clearTimeout(this.#renewal);
    if (end === undefined) return;
    const left = Math.min(0.9 * (end - Date.now()), TIMER_MAX_MS);
    this.#renewal = setTimeout(() => this.#leave(), Math.max(left, RENEWAL_MIN_MS));
  }

  #lost() {
    this.#link = null;
    this.#perform(this.#engine.closed());
    this.#report({ state: 'connecting' });
    this.#again();
  }

  #again() {
    if (this.#isStopped) return;
    const [least, most] = PAUSE_MS;
    const pause = Math.min(most, least * 2 ** this.#failures) * (0.5 + Math.random() / 2);
    this.#failures += 1;
    setTimeout(() => this.#connect(), pause);
  }

  #heard() {
    const now = Date.now();
    this.#life = { heard: now, moved: now, pinged: 0, waiting: 0 };
  }

  // Asks a silent node whether it is alive, and leaves it if it does not respond. A large value may take minutes to
  // leave the page, and the ping waits until then. Then the node gets as much time again, because networks
  // buffer data, too.
  #look() {
    if (!this.#link) return;
    const [life, now, waiting] = [this.#life, Date.now(), this.#link.waiting()];
    if (waiting < life.waiting) life.moved = now;
    life.waiting = waiting;
    if (now - life.moved < PING_AFTER_MS) return;
    if (life.pinged === 0) {
      life.pinged = now;
      this.#perform(this.#engine.ping());
    } else if (now - Math.max(life.pinged, life.moved) >= PING_AFTER_MS + life.moved - life.heard) {
      this.#leave();
    }
  }

  // Ends the connection, so that another one is opened.
  #leave() {
    this.#link?.close();
    if (this.#link) this.#lost();
  }
}

// Returns when a token expires, in milliseconds; `undefined` if it does not say so.
const expiry = (token) => claims(token).exp * 1000 || undefined;

// Returns the claims of a signed token (JWT); none for other tokens.
export function claims(token) {
  try {
    return JSON.parse(atob(token.split('.')[1].replaceAll('-', '+').replaceAll('_', '/')));
  } catch {
    return {};
  }
}
