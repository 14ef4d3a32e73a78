/** Keys and locks of consistent keyspaces. They need a connection, and nothing of them is kept in the browser. */

import type { Patch, Shoal, ShoalError, Where } from './index.js';

/**
 * Returns a key: `'core/names/ada'`, or `['core', 'names', name]` if a part comes from a user. Its calls fail with `offline`
 * without a connection.
 */
export function versioned<T = unknown>(db: Shoal, address: string | readonly string[]): Versioned<T>;

/** Acquires a lock, and renews its lease in the background. */
export function lock(db: Shoal, address: string | readonly string[], options?: LockOptions): Promise<Lease>;

/**
 * A linearizable key with one JSON value. A write whose condition does not hold fails with `exists`, `changed`, `absent`,
 * `too_little`, `too_much`, `not_a_number` or `fenced`. A write is repeated for 10 seconds, and counts once. After `unknown`,
 * read the key to see whether it was made.
 */
export interface Versioned<T = unknown> {
  /** Reads the newest value. `version` is `null` if the key is absent; `fence` is the token of a lock that is held. */
  read(): Promise<VersionedState<T>>;
  /**
   * Yields the state as `read` returns it, and then each one with a new version. It reads the key every `seconds` (by default 1),
   * so it may skip states, but never the last one. It waits while the client is offline, and ends when `signal` is aborted or the
   * client is closed. `onError` gets each error after which it tries again; other errors are thrown.
   */
  watch(options?: { seconds?: number; signal?: AbortSignal; onError?: (error: ShoalError) => void }): AsyncGenerator<VersionedState<T>, void>;
  /** Writes the value if the key is absent, and returns its version. */
  create(value: T): Promise<number>;
  /** Writes the value if the key still has the version that `read` returned, and returns the new one. */
  replace(version: number | null, value: T): Promise<number>;
  /** Writes the value without a condition, and returns its version. */
  put(value: T): Promise<number>;
  /**
   * Applies a JSON merge patch (RFC 7396), and returns the new version. With `where`, fails with `unmatched` or `absent` unless
   * the value meets the conditions. With `version`, the key must still have it. Without either, an absent key is created.
   */
  patch(patch: unknown extends T ? object : Patch<T, never>, conditions?: { where?: Where; version?: number | null }): Promise<number>;
  /** Deletes the value; with a version, only if the key still has it. */
  delete(version?: number): Promise<void>;
  /** Replaces the value by the result of `change`, which is called again if another write comes in between. */
  update(change: (value: T | undefined) => T | Promise<T>): Promise<T>;
  /** Adds to a whole number unless that leads beyond a bound, and returns the result. An absent key counts as 0. */
  add(by: number, bounds?: { least?: number; most?: number }): Promise<number>;
  /** Takes the next `count` numbers of a sequence that begins with 1, and returns the first one. */
  next(count?: number): Promise<number>;
  /** Returns the key with writes that carry a fencing token. It refuses them once it was written with a greater one. */
  fenced(fence: number): Versioned<T>;
}

export interface VersionedState<T> {
  value: T | undefined;
  version: number | null;
  fence: number | null;
}

export interface LockOptions {
  /** Length of the lease, from 0.1 to 86,400; by default 10. Browsers may run the timers of a hidden tab only once a minute. */
  seconds?: number;
  /** The JSON value that readers of the key see while the lock is held. */
  holder?: unknown;
  /** With `false`, a lock that is taken gives the error `held`. By default the call waits, also for a connection. */
  wait?: boolean;
  /** Ends the waiting at once. A lock that a request in flight still gets is released. It does not end a lease that was returned. */
  signal?: AbortSignal;
}

/** A lock that is held. A tab can stand still at any time, so pass `fence` with everything that the lock protects. */
export interface Lease extends AsyncDisposable {
  /** The fencing token. It is greater than that of every earlier holder. */
  readonly fence: number;
  /** Whether this client can still be sure that it holds the lock. */
  readonly isHeld: boolean;
  /** Aborted when the lease is lost or released, or the client is closed. */
  readonly signal: AbortSignal;
  /** Releases the lock. Fails with `not_held` if the lease had ended. */
  release(): Promise<void>;
}
