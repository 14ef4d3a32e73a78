// What the engine of the leading tab cannot take yet: writes and holds for a keyspace that no node
// has described, and collections that nodes forbid.
//
// Shape: such a write is *parked*: it stays in the inbox, and every tab shows it. If it is refused
// later, its record gets the `failure`, and it is listed among the rejected writes. Look-ups and
// forbidden collections are repeated after growing pauses. A put with `replaces` is *deferred*: it
// is also parked while there is no connection. It contains the put to the key `replaces`, which is
// dropped if it is still parked.
// Invariant: the writes to one keyspace reach the engine in the order of the inbox, but those to
// other keys pass a deferred one.

import { ShoalError } from '../errors.js';

const PAUSE_MS = [1000, 60_000];
// As for the engine's outbox. Tabs refuse further writes before they store them.
const COUNT_MAX = 10_000;
const BYTES_MAX = 32 << 20;

export class Parking {
  #owner;
  #known;
  // The index of a name is the id of its look-ups. The ids of tabs are random.
  #names = [];
  #asking = new Set();
  #holds = new Map();
  #pause = PAUSE_MS[0];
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
    if (!this.#asking.has(keyspace))
      (this.#asking.add(keyspace),
        queueMicrotask(() => this.#owner.lookUp(this.#names.indexOf(keyspace), keyspace)));
    return true;
  }

  // Changes a record, or without one removes it. `isStored`: the inbox has it already, or loses it
  // with the next commit.
  set(key, record, isStored) {
    this.#count(key, -1);
    record ? this.records.set(key, record) : this.records.delete(key);
    this.#count(key, 1);
    this.changes.set(key, record);
    // If this fails, the next leading tab finds the earlier record.
    if (!isStored) this.#owner.post(record, key).catch(() => {});
  }

  #count(key, sign) {
    const record = this.records.get(key);
    if (!record) return;
    if (!record.failure) this.pending += sign;
    this.#bytes += sign * sizeOf(record.write.text);
    const name = nameOf(record);
    if (name) sign > 0 ? this.#keys.set(name, key) : this.#keys.delete(name);
  }

  // Returns the key and record with a name.
  find(name) {
    const key = this.#keys.get(name);
    return [key, this.records.get(key)];
  }

  // Drops the deferred write that a stored one replaces.
  replace(write) {
    const [key, record] = this.find(placeOf(write, write.replaces));
    if (key) (this.set(key), this.#owner.resolved(record.write.id, 'failed', 'replaced'));
  }

  // Stops deferring the write to the key of `later`, or all writes.
  release(later) {
    if (this.pending === 0) return;
    for (const [key, record] of later
      ? [this.find(placeOf(later, later.key))]
      : [...this.records]) {
      if (!record?.write.replaces || record.failure || this.records.get(key) !== record) continue;
      this.set(key, null, true);
      this.#owner.take(key, { ...record.write, replaces: undefined });
    }
  }

  // Notes whether a collection waits to be held.
  wait(keyspace, name, isWaiting) {
    const id = JSON.stringify([keyspace, name]);
    isWaiting ? this.#holds.set(id, [keyspace, name]) : this.#holds.delete(id);
    if (isWaiting) this.#later();
  }

  // Tries everything again, with this pause before the next attempt.
  again(pause = PAUSE_MS[0]) {
    this.stop();
    this.#pause = pause;
    for (const { write, failure } of this.records.values()) failure || this.lacks(write.keyspace);
    for (const hold of [...this.#holds.values()]) this.#owner.hold(...hold);
  }

  stop() {
    this.#timer = clearTimeout(this.#timer);
  }

  isOwn = (requestId) => requestId < this.#names.length;

  responded(requestId, code, message) {
    const keyspace = this.#names[requestId];
    this.#asking.delete(keyspace);
    if (!code) this.#known.add(keyspace);
    else if (new ShoalError(code, message).retryable) return this.#later();

    for (const hold of [...this.#holds.values()].filter(([of]) => of === keyspace)) {
      code
        ? this.#owner.subscription(
            ...hold,
            code === 'unknown_keyspace' ? 'keyspace_gone' : code,
            message,
          )
        : this.#owner.hold(...hold);
    }
    const due = [...this.records].filter(
      ([, { write, failure }]) => !failure && write.keyspace === keyspace,
    );
    for (const [key, { write }] of due)
      this.set(key, code && { write, failure: { code, message } }, !code);
    for (const [key, { write }] of due)
      code ? this.#owner.resolved(write.id, 'failed', code, message) : this.#owner.take(key, write);
  }

  #later() {
    this.#timer ??= setTimeout(
      () => this.again(Math.min(2 * this.#pause, PAUSE_MS[1])),
      this.#pause,
    );
  }
}

const placeOf = (write, key) => JSON.stringify([write.keyspace, write.collection, key]);
const nameOf = ({ write, failure }) =>
  failure ? `w${write.id}` : write.replaces && placeOf(write, write.key);
const sizeOf = (text) =>
  Array.isArray(text) ? text.reduce((sum, part) => sum + sizeOf(part), 0) : (text?.length ?? 0);
