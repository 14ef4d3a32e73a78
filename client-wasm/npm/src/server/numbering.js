// Chooses the session and the number of each write, so that a key sees few sessions.
//
// A key remembers 200 sessions for about ten days, and is then *crowded*. A client cannot keep the
// number of every key that it has written, so its session is replaced when it is full. But only the
// keys that were written once go on to the next session. Those that are written again and again are
// *kept* in theirs.
// Invariant: a key never returns to a session that has forgotten its number, because the next write
// would be taken for a repetition.

// A session is used for this time. Nodes accept it for at least two days.
const SESSION_MS = 24 * 3600 * 1000;
// A session takes no further keys when it has this many.
export const SESSION_KEYS_MAX = 65_536;
// Most keys that are kept in earlier sessions. Those that were idle for the longest time go first.
const KEPT_KEYS_MAX = 65_536;
// The size of the filter of forgotten keys, 2 MiB. It is cleared when a quarter of it may be set.
const FILTER_BITS = 1 << 24;

class Session {
  #began = Date.now();
  /** @type {Map<string, number>} The number of the last write to each key. */
  numbers = new Map();
  /** @type {Set<string>} The keys whose last write was made without the session. */
  crowded = new Set();

  /** @param {string} name */
  constructor(name) {
    this.name = name;
  }

  get isYoung() {
    return Math.abs(Date.now() - this.#began) < SESSION_MS;
  }

  /** @param {string} at */
  forget(at) {
    this.numbers.delete(at);
    this.crowded.delete(at);
  }
}

// A Bloom filter with one hash. It recognizes a key that is written only once in each session.
class KeyFilter {
  #bits = new Uint8Array(0);
  #count = 0;

  /**
   * Adds a key. Returns whether it was probably added before.
   * @param {string} at
   */
  add(at) {
    if (this.#bits.length === 0 || this.#count >= FILTER_BITS / 4) {
      this.#bits = new Uint8Array(FILTER_BITS / 8);
      this.#count = 0;
    }
    const position = hashOf(at) % FILTER_BITS;
    const bit = 1 << (position % 8);
    const byte = this.#bits[position >> 3] ?? 0;
    this.#bits[position >> 3] = byte | bit;
    this.#count++;
    return (byte & bit) !== 0;
  }
}

// The sessions of one client. Only one call at a time writes to a key.
export class Numbering {
  /** @type {Session | undefined} The session of all keys that are not kept in an earlier one. */
  #session;
  /** @type {Map<string, Session>} */
  #kept = new Map();
  #forgotten = new KeyFilter();

  get hasSession() {
    return this.#session !== undefined;
  }

  /** @param {string} name The name of a session that a node has granted. */
  begin(name) {
    this.#session = new Session(name);
  }

  /**
   * Takes the next number of a key. Returns `undefined` if that needs a new session.
   * @param {string} at
   */
  reserve(at) {
    let session = this.#kept.get(at);
    this.#kept.delete(at);
    if (session?.isYoung) this.#kept.set(at, session);
    else session = this.#currentFor(at);
    if (session === undefined) return undefined;

    const number = (session.numbers.get(at) ?? 0) + 1;
    session.numbers.set(at, number);
    return { session, number };
  }

  /**
   * Gives back a number that the key has not recorded.
   * @param {Session} session
   * @param {string} at
   * @param {number} number
   */
  release(session, at, number) {
    if (session.numbers.has(at)) session.numbers.set(at, number - 1);
  }

  /**
   * Moves a key to another session, because it cannot take the next number of this one.
   * @param {Session} session
   * @param {string} at
   */
  leave(session, at) {
    if (session === this.#session) this.#retire(session);
    this.#kept.delete(at);
    session.forget(at);
  }

  /** @param {string} at */
  #currentFor(at) {
    const session = this.#session;
    if (session === undefined) return undefined;
    const hasRoom = session.numbers.has(at) || session.numbers.size < SESSION_KEYS_MAX;
    if (!session.isYoung) this.#session = undefined;
    else if (!hasRoom) this.#retire(session);
    return this.#session;
  }

  /**
   * Lets the current session go on only for the keys that are written repeatedly.
   * @param {Session} session
   */
  #retire(session) {
    this.#session = undefined;
    for (const [at, number] of session.numbers) {
      if (this.#forgotten.add(at) || number > 1) this.#kept.set(at, session);
      else session.forget(at);
    }

    for (const [at, earlier] of this.#kept) {
      if (this.#kept.size <= KEPT_KEYS_MAX) break;
      this.#kept.delete(at);
      earlier.forget(at);
    }
  }
}

/**
 * Returns FNV-1a of a string, with its high bits folded into the low ones.
 * @param {string} text
 */
function hashOf(text) {
  let hash = 0x811c9dc5;
  for (let index = 0; index < text.length; index++)
    hash = Math.imul(hash ^ text.charCodeAt(index), 0x01000193);
  return (hash ^ (hash >>> 16)) >>> 0;
}
