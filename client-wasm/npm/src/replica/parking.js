// The writes and collections that the engine of the leading tab cannot take yet.
//
// The engine needs the settings of a keyspace, which a page that has never been online lacks. A
// write to such a keyspace is *parked*: it stays in the inbox (`store.js`), and every tab shows it.
// When a node has described the keyspace, the write goes on to the engine. If it is refused
// instead, its record gets the `failure`, and it is listed among the rejected writes. Collections
// to hold wait in the same way, as do those that nodes forbid. All are tried again after growing
// pauses.
//
// A put with `replaces` is *deferred*: it is also parked while there is no connection. Its value
// contains that of the put to the key `replaces`, which is dropped if it is still parked. So a long
// offline session of `yjs.js` sends one merged update, and not one for each keystroke.
//
// Invariant: the writes to one keyspace reach the engine in the order of the inbox, but those to
// other keys pass a deferred one.

import { ShoalError } from '../errors.js';

const PAUSE_MIN_MS = 1000;
const PAUSE_MAX_MS = 60_000;
// As for the engine's outbox. Tabs refuse further writes before they store them.
const COUNT_MAX = 10_000;
const BYTES_MAX = 32 << 20;

export class Parking {
  #owner;
  // The names of the keyspaces that the engine knows.
  #known;
  // The names that were looked up. The index of a name is the id of its requests; those of tabs
  // have large random ids.
  #names = [];
  // The names whose look-up is in flight.
  #asking = new Set();
  // The collections that wait to be held, each as keyspace and name.
  #holds = new Map();
  #pause = PAUSE_MIN_MS;
  #timer;
  // By key in the inbox: `write`, and `failure` if it was refused.
  records = new Map();
  // The same for the changes since the last report.
  changes = new Map();
  // The number of records without a failure.
  pending = 0;
  #bytes = 0;
  // Keys in the inbox, by `nameOf` their records.
  #keys = new Map();

  // `owner` has `post(record, key)`, `lookUp(id, name)`, `hold(keyspace, name)`,
  // `take(key, write)`, `resolved` and `subscription`.
  constructor(keyspaces, owner) {
    this.#known = new Set(keyspaces.map(({ name }) => name));
    this.#owner = owner;
  }

  get isFull() {
    return this.records.size >= COUNT_MAX || this.#bytes >= BYTES_MAX;
  }

  // Returns whether a keyspace is unknown, and then looks it up.
  lacks(keyspace) {
    if (keyspace === undefined || this.#known.has(keyspace)) return false;
    if (!this.#names.includes(keyspace)) this.#names.push(keyspace);
    if (!this.#asking.has(keyspace)) {
      this.#asking.add(keyspace);
      // Not at once: without a connection the response is immediate, and the caller has not parked
      // its write yet.
      queueMicrotask(() => this.#owner.lookUp(this.#names.indexOf(keyspace), keyspace));
    }
    return true;
  }

  // Changes a record, or without one removes it. `isStored`: the inbox has it already, or loses it
  // with the next commit.
  set(key, record, isStored) {
    this.#count(key, -1);
    if (record) this.records.set(key, record);
    else this.records.delete(key);
    this.#count(key, 1);
    this.changes.set(key, record);
    // If this fails, the next leading tab finds the earlier record.
    if (!isStored) this.#owner.post(record, key).catch(() => {});
  }

  // Adds a record to the totals and to `#keys`, or with the sign -1 takes it out.
  #count(key, sign) {
    const record = this.records.get(key);
    if (!record) return;
    if (!record.failure) this.pending += sign;
    this.#bytes += sign * sizeOf(record.write.text);
    const name = nameOf(record);
    if (!name) return;
    if (sign > 0) this.#keys.set(name, key);
    else this.#keys.delete(name);
  }

  // Returns the key and record with a name.
  find(name) {
    const key = this.#keys.get(name);
    return [key, this.records.get(key)];
  }

  // Drops the deferred write that a stored one replaces.
  replace(write) {
    const [key, record] = this.find(placeOf(write, write.replaces));
    if (!key) return;
    this.set(key);
    this.#owner.resolved(record.write.id, 'failed', 'replaced');
  }

  // Stops deferring the write to the key of `later`, or all writes.
  release(later) {
    if (this.pending === 0) return;
    const candidates = later ? [this.find(placeOf(later, later.key))] : [...this.records];
    for (const [key, record] of candidates) {
      // The last condition is for records that an earlier turn of this loop has changed.
      if (!record?.write.replaces || record.failure || this.records.get(key) !== record) continue;
      this.set(key, null, true);
      this.#owner.take(key, { ...record.write, replaces: undefined });
    }
  }

  // Notes whether a collection waits to be held.
  wait(keyspace, name, isWaiting) {
    const id = JSON.stringify([keyspace, name]);
    if (isWaiting) {
      this.#holds.set(id, [keyspace, name]);
      this.#later();
    } else {
      this.#holds.delete(id);
    }
  }

  // Tries everything again, with this pause before the next attempt.
  again(pause = PAUSE_MIN_MS) {
    this.stop();
    this.#pause = pause;
    for (const { write, failure } of this.records.values()) {
      if (!failure) this.lacks(write.keyspace);
    }
    for (const hold of [...this.#holds.values()]) this.#owner.hold(...hold);
  }

  stop() {
    clearTimeout(this.#timer);
    this.#timer = undefined;
  }

  isOwn = (requestId) => requestId < this.#names.length;

  // Handles the result of a look-up. Without a `code`, the engine now knows the keyspace.
  responded(requestId, code, message) {
    const keyspace = this.#names[requestId];
    this.#asking.delete(keyspace);
    if (!code) this.#known.add(keyspace);
    else if (new ShoalError(code, message).retryable) return this.#later();

    const holds = [...this.#holds.values()].filter(([of]) => of === keyspace);
    const holdCode = code === 'unknown_keyspace' ? 'keyspace_gone' : code;
    for (const hold of holds) {
      if (code) this.#owner.subscription(...hold, holdCode, message);
      else this.#owner.hold(...hold);
    }

    // Change all records before the owner hears of the first, because it reports them to the tabs.
    const due = [...this.records].filter(
      ([, { write, failure }]) => !failure && write.keyspace === keyspace,
    );
    for (const [key, { write }] of due) {
      this.set(key, code && { write, failure: { code, message } }, !code);
    }
    for (const [key, { write }] of due) {
      if (code) this.#owner.resolved(write.id, 'failed', code, message);
      else this.#owner.take(key, write);
    }
  }

  // Schedules the next attempt, unless one is scheduled.
  #later() {
    this.#timer ??= setTimeout(
      () => this.again(Math.min(2 * this.#pause, PAUSE_MAX_MS)),
      this.#pause,
    );
  }
}

const placeOf = (write, key) => JSON.stringify([write.keyspace, write.collection, key]);
// Returns the name by which `find` finds a record: the id under which the page lists a rejected
// write, or the place of a deferred one. Other records have none.
const nameOf = ({ write, failure }) =>
  failure ? `w${write.id}` : write.replaces && placeOf(write, write.key);
const sizeOf = (text) =>
  Array.isArray(text) ? text.reduce((sum, part) => sum + sizeOf(part), 0) : (text?.length ?? 0);
