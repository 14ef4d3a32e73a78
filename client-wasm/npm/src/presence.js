// Who is here, and who is typing. Types and their documentation: presence.d.ts.
//
// Each tab has one key, `USER:RANDOM`, whose value expires unless the tab writes it again. These
// writes use the JSON API and not the replica, so none is ever queued, counted as pending, or
// listed as rejected. The keys of all tabs are read like any other collection.
//
// Invariant: a tab has at most one put in flight, so an older state never replaces a newer one.
// Source: docs/guides/presence.md.

import { ShoalError, warn } from './errors.js';
import { sleep } from './http/call.js';
import { transportOf } from './http/transport.js';
import { pathOf } from './http/urls.js';
import { Derived } from './observable.js';
import { checkJson, isObject, randomHex, stringify } from './values/json.js';

// With this lifetime, an entry outlasts one lost heartbeat, and ends well within 30 seconds.
const LIFETIME_S = 20;
const HEARTBEAT_MS = 7000;
// Least time between two writes. Each is a durable write at the nodes, and wakes every reader.
const WRITE_PAUSE_MS = 200;
// How long after the last call of `typing` the user counts as typing.
const TYPING_MS = 4000;

const presences = new WeakMap();

export function presence(db, path) {
  if (!presences.has(db)) presences.set(db, new Map());
  const known = presences.get(db);
  if (!known.has(path)) known.set(path, new Presence(db, path));
  return known.get(path);
}

class Presence extends Derived {
  #db;
  #transport;
  #address;
  #collection;
  #ownKey;
  #subscriptions = new Set();
  // What this tab shows to the others; `null` while it is not here.
  #state = null;
  #typingTimer;
  // The JSON of the last write, and whether a node may have an entry.
  #sent;
  #mayBeStored = false;
  #isRunning = false;
  // Ends the wait for the next heartbeat.
  #wake = new AbortController();
  error = null;

  constructor(db, path) {
    const address = /^([^/]+)\/(.+)$/s.exec(path)?.slice(1);
    if (!address)
      throw new ShoalError('bad_request', `expected keyspace/collection, but got ${path}`);
    const transport = transportOf(db);
    const tab = randomHex().slice(16);
    const collection = db.collection(path);
    const rows = collection.live();
    const ownKey = () => `${db.status.user ?? ''}:${tab}`;
    super(rows, entriesOf(rows, ownKey));

    const { subscribe } = this;
    this.subscribe = (listener) => {
      const stop = subscribe(listener);
      this.#subscriptions.add(stop);
      this.#follow();
      return () => {
        stop();
        this.#subscriptions.delete(stop);
        this.#follow();
      };
    };
    this.#collection = collection;

    this.#db = db;
    this.#transport = transport;
    this.#address = address;
    this.#ownKey = ownKey;
    this.path = path;
  }

  enter(state = {}) {
    if (!isObject(state)) throw new ShoalError('bad_request', 'the state must be a plain object');
    checkJson('bad_request', state);
    this.#state = structuredClone(state);
    this.#follow();
    this.#publish();
  }

  typing(isTyping = true) {
    clearTimeout(this.#typingTimer);
    this.#typingTimer = isTyping ? setTimeout(() => this.typing(false), TYPING_MS) : undefined;
    this.#publish();
  }

  leave() {
    this.#state = null;
    this.#follow();
    this.typing(false);
  }

  // A room that this tab neither is in nor shows must not keep a watch, and receive all heartbeats.
  #follow() {
    const isUsed = this.#state !== null || this.#subscriptions.size > 0;
    const isFollowed = this.#collection.range !== null;
    if (isUsed === isFollowed || this.isOver) return;
    if (isUsed) this.#collection.keep(true);
    else this.#collection.release();
  }

  // Returns the value that the nodes should have; `null` for none.
  get #wanted() {
    return this.#state && { state: this.#state, typing: this.#typingTimer !== undefined };
  }

  #publish() {
    if (!this.#isRunning) this.#run();
    else if (stringify(this.#wanted) !== this.#sent) this.#wake.abort();
  }

  // Writes the entry after each change and at each heartbeat, until the tab has left.
  async #run() {
    this.#isRunning = true;
    const { closed } = this.#db.http;
    const stopListening = this.#wakeWhenOnline();
    globalThis.addEventListener?.('pagehide', this.#deleteAtExit);
    while (!closed.aborted && (this.#state || this.#mayBeStored)) {
      this.#wake = new AbortController();
      await this.#write(this.#wanted);
      await sleep(WRITE_PAUSE_MS, closed);
      if (this.#state) await sleep(HEARTBEAT_MS, this.#wake.signal);
    }
    stopListening();
    globalThis.removeEventListener?.('pagehide', this.#deleteAtExit);
    clearTimeout(this.#typingTimer);
    this.#typingTimer = undefined;
    this.#isRunning = false;
  }

  // Without this, each reload would show the user once more for a while. If it fails, or a put
  // overtakes it, the entry expires.
  #deleteAtExit = () => {
    if (this.#db.status.state !== 'online') return;
    const [keyspace] = this.#address;
    const path = pathOf('data', ...this.#address, this.#ownKey());
    this.#transport.send('DELETE', path, { keyspace, keepalive: true }).catch(() => {});
  };

  // Skips the wait for the next heartbeat when the client reconnects or closes.
  #wakeWhenOnline() {
    let before = this.#db.status.state;
    return this.#db.subscribe(() => {
      const { state } = this.#db.status;
      if (state !== before && (state === 'online' || state === 'closed')) this.#wake.abort();
      before = state;
    });
  }

  // Puts or deletes the entry. It is retried only until the next heartbeat, which has a newer
  // state. An entry that was not deleted expires.
  async #write(value) {
    const db = this.#db;
    this.#sent = stringify(value);
    this.#mayBeStored = value !== null;
    if (db.status.state !== 'online') return;

    try {
      const signal = AbortSignal.timeout(HEARTBEAT_MS);
      // At the first start of an account, its id is not known yet.
      if (!db.status.user && db.hasUser) await db.until(() => db.status.user, signal);

      const [keyspace] = this.#address;
      const path = pathOf('data', ...this.#address, this.#ownKey());
      const options = { keyspace, signal };
      if (value) {
        const expiring = `${path}?expires_in=${LIFETIME_S}`;
        await this.#transport.send('PUT', expiring, { ...options, json: value });
      } else {
        await this.#transport.send('DELETE', path, options);
      }
      this.error = null;
    } catch (error) {
      if (!(error instanceof ShoalError) || error.retryable || error.code === 'closed') return;
      this.error = error;
      warn('write', this.path, error.code, error.message);
    }
  }
}

// Returns a function that gives the entries of the live `rows`: the same array until they change.
// So heartbeats render nothing.
function entriesOf(rows, ownKey) {
  let seenRows;
  let seenText;
  let entries;
  return () => {
    if (rows.value === seenRows) return entries;
    seenRows = rows.value;

    // Any member can write any value under its own keys.
    const valid = seenRows.filter(({ key, value }) => key.includes(':') && isObject(value?.state));
    const current = valid.map(({ key, value }) => {
      const [user] = key.split(':');
      const typing = value.typing === true;
      return { id: key, user: user || null, isSelf: key === ownKey(), typing, state: value.state };
    });
    const text = stringify(current);
    if (text !== seenText) entries = current;
    seenText = text;
    return entries;
  };
}
