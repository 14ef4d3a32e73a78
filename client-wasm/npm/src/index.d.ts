/**
 * Shoal in a browser: every tab is a replica that works offline.
 *
 * ```js
 * const shoal = await connect({ nodes: 'http://127.0.0.1:7400' });
 * const docs = await shoal.keyspace('docs');
 * const todos = await docs.collection('todos').sync();
 * await todos.document('7').put({ title: 'Milk', done: false });
 * const { rows } = await todos.find({ where: { done: false } });
 * ```
 */

/** Any value that JSON can express. Integers beyond 2^53 are `bigint`s. */
export type Json = Scalar | Json[] | { [name: string]: Json };
export type Scalar = null | boolean | number | bigint | string;
/** The value of a register: JSON or bytes. */
export type Value = Json | Uint8Array;
/**
 * Accepts `T` as the type of a register's value if JSON can express it. Unlike `Json`, it also accepts interfaces.
 */
export type Storable<T> = {
  [K in keyof T]: T[K] extends Json | undefined ? T[K] : T[K] extends (...about: never) => unknown ? never : Storable<T[K]>;
};
/** An element of a set. Whole numbers that JavaScript cannot represent exactly are `bigint`s. */
export type Element = string | number | bigint | Uint8Array;

export interface Options {
  /** URLs of some nodes; the client finds the others through them. Default: the server of the page. */
  nodes?: string | URL | (string | URL)[];
  /**
   * The user to whom the data belongs. Each account has a store of its own in this browser. A signed token is used only
   * if its subject (`sub`) is the account. Other tokens have no subject, so each of them is an account of its own; set
   * the account if such a token can be replaced.
   *
   * Default: the account of the first token. If there is none within 2 s, it is the last one of this browser; and if
   * the first token then arrives for another user, the client closes with `other-user`.
   */
  account?: string;
  /** With `memory`, nothing is kept when the page closes. */
  storage?: 'browser' | 'memory';
  /** `auto` uses WebTransport, or a WebSocket if that does not respond within 1.5 s. */
  transport?: 'auto' | 'webtransport' | 'websocket';
  /**
   * An access token, or a function that fetches one. The function returns `null` if no user is logged in. If it throws,
   * takes more than 10 s or returns a text that is no token, it is called again after a pause.
   *
   * It is called before each connection, before a JWT expires, for each request of `versioned`, `lock`, `keyspaces` and
   * `collections`, for each page that a query asks of a node, and when another request is forbidden. That request
   * is repeated if the new token has other grants.
   */
  token?: string | ((options: { signal: AbortSignal }) => Promise<string | null>);
  /** The class for WebSockets, if there is no global one. */
  webSocket?: typeof WebSocket;
  /** The address or the content of `engine_bg.wasm`. Default: the file next to this module. */
  wasm?: string | URL | Response | BufferSource | WebAssembly.Module;
  /** Closes the client. */
  signal?: AbortSignal;
}

/**
 * Opens the replica of this browser, and connects in the background. The first time, it needs the network, and fails with
 * `offline` or `no_token`. Later it waits for the network for at most 0.2 s, or 2 s with `token` but without `account`.
 */
export function connect(options?: Options): Promise<Shoal>;

/**
 * An object that changes. It fits `useSyncExternalStore`: the snapshot is the same object as long as nothing
 * changes.
 */
export interface Observable<T> extends AsyncIterable<T> {
  /**
   * Calls `listener` after changes; for the first 8 writes of an event handler, before the write returns. An exception of
   * the listener goes to `reportError`. Returns a function that ends this.
   */
  subscribe(listener: () => void): () => void;
  getSnapshot(): T;
  /** Yields the current state, and then each new one. It may skip intermediate states, but never the last one. */
  watch(options?: { signal?: AbortSignal }): AsyncGenerator<T, void>;
}

export interface Status {
  readonly state: 'connecting' | 'online' | 'offline' | 'closed';
  /**
   * `needs-login`: there is no token, or nodes refuse it. `other-user`: the token belongs to another account, for which the
   * page must call `connect` again. In both cases nothing is sent, and writes wait for a token of their own account.
   */
  readonly auth: 'ok' | 'needs-login' | 'other-user';
  /** `failing`: the browser stores nothing, usually for lack of space. New writes fail with `storage`, and stored ones wait. */
  readonly storage: 'ok' | 'failing';
  /** The node to which this browser is connected. */
  readonly node: string | null;
  readonly transport: 'webtransport' | 'websocket' | null;
  /** Number of writes in all tabs that no node has acknowledged yet. */
  readonly pending: number;
  /** Whether this tab runs the connection for all tabs. */
  readonly leads: boolean;
  /** Whether the browser has promised not to delete the stored data. `persist()` asks for that. */
  readonly persisted: boolean;
  /** The latest problem, as long as it matters. */
  readonly problem: string | null;
  /** A feature that does not work in this page, and how to repair that. */
  readonly degraded: string | null;
}

export interface Shoal extends Observable<Status>, AsyncDisposable {
  readonly status: Status;
  readonly outbox: Outbox;
  /**
   * Returns a keyspace, by the name that `shoal keyspace list` shows. After the first time, this also works
   * offline. A keyspace with layout `key` is itself a collection, which cannot be kept offline:
   * `keyspace<Collection>('cache')`. If the keyspace is dropped, the object stands for the next one with its name.
   * Fails with `store_newer` if a newer version of the page has changed the stored data, and no tab with that
   * version is open. Likewise with `store_older`: the data is kept as it is, until `logout` deletes it.
   */
  keyspace<K extends Keyspace | Collection = Keyspace>(name: string, options?: { signal?: AbortSignal }): Promise<K>;
  /** Asks a node for the keyspaces that the token may see. Fails with `offline` if no node responds. */
  keyspaces(options?: { signal?: AbortSignal }): Promise<{ name: string; layout: 'collection' | 'key'; conflict: string }[]>;
  /**
   * Asks the nodes for the collections of a keyspace, in no particular order. They read all of their content, and the
   * token must allow that. `complete` is false if too few replicas responded.
   */
  collections(
    keyspace: string,
    options?: { prefix?: string; signal?: AbortSignal },
  ): Promise<{ collections: CollectionSize[]; complete: boolean }>;
  /**
   * Returns a key of a consistent keyspace: `'core/names/ada'`, or `['core', 'names', name]` if a part comes from a user.
   * Its calls need a connection, and fail with `offline` without one. Nothing of it is kept in this browser.
   */
  versioned<T = unknown>(address: string | readonly string[]): Versioned<T>;
  /** Acquires a lock in a consistent keyspace, and renews its lease in the background. It needs a connection. */
  lock(address: string | readonly string[], options?: LockOptions): Promise<Lease>;
  /**
   * Fetches a token now, as after a login or a change of grants, and resolves when all tabs are connected with it. Fails with
   * `no_token`, `unauthenticated`, `other_user` or `offline`.
   */
  refreshToken(): Promise<void>;
  /** Resolves when the client is online and no write waits for a node. Until then, `status` says why. */
  synced(options?: { signal?: AbortSignal }): Promise<void>;
  /** Asks the browser not to delete the stored data. Call it after a click. */
  persist(): Promise<boolean>;
  /**
   * Deletes everything that is stored in this browser. Fails with `pending` while writes wait to be sent, unless
   * forced. Fails with `timeout` if another tab stands still for 30 s, which delays the deletion.
   */
  logout(options?: { force?: boolean }): Promise<void>;
  /**
   * Closes the client in this tab. Another tab sends the waiting writes, or this browser does so next time.
   * Everything that this tab waits for fails with `closed`, and every `for await` ends.
   */
  close(): void;
}

export interface CollectionSize {
  /** The name, or its bytes if they are not UTF-8. */
  readonly collection: string | { readonly base64: string };
  readonly keys: number;
  /** Of the keys and their objects on one replica. */
  readonly bytes: number;
}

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

export interface Outbox {
  /** Operations that were given up. No value includes them. */
  readonly rejected: readonly Rejected[];
  /** Removes one of them from the list. */
  discard(id: string): void;
}

export interface Rejected {
  readonly id: string;
  readonly keyspace: string;
  readonly collection: string;
  readonly key: string;
  /**
   * `uncertain`: it may have been stored, and is never sent again. `keyspace_gone`: the keyspace was dropped, or
   * restored from a backup, before the operation arrived. Any other code is a node's reason to refuse it.
   */
  readonly code: string;
  readonly message: string;
  /** The operation as text, to show to a person. */
  readonly operation: string;
  /** The value of the register, the element of the set, the amount for the counter, or the fields that a patch writes. */
  readonly value: Value | Element | undefined;
}

export interface Keyspace {
  readonly name: string;
  collection(name: string): Collection;
  /** Asks the nodes for rows of all collections, as `Collection.find` does. The token must allow reading the whole keyspace. */
  find<T = unknown>(query?: Query, options?: { signal?: AbortSignal }): Promise<Page<Row<T> & { readonly collection: string }>>;
  /** Asks the nodes for the number of those rows. */
  count(query?: Query, options?: { signal?: AbortSignal }): Promise<number>;
}

/** Keys and texts sort by their bytes in UTF-8. An invalid query gives `bad_query`, which names the place and the remedy. */
export interface Query {
  where?: Where;
  /** The path of the field to sort by; rows without it are left out. Default: the only field with a range, or else the key. */
  order?: string;
  reverse?: boolean;
  /** Most rows, from 1. Default: 100 for `find`, all for `live` and `scan`. `count` ignores it. */
  limit?: number;
  /** Continues after an earlier page of this query, which any client or node may have returned. */
  cursor?: string | null;
  /** The least key, inclusive, also with `reverse`. */
  from?: string;
  /** The key before which the range ends, also with `reverse`. */
  to?: string;
  /** The beginning of all keys. */
  prefix?: string;
}

/**
 * Up to 16 conditions that must all hold: `{ done: false, due: { ge: 1, lt: 20 }, 'customer.city': { in: ['Oslo'] } }`.
 * In a path a dot separates fields, and a backslash escapes a dot or a backslash.
 */
export type Where = { readonly [path: string]: Scalar | Conditions };

/** A comparison holds only within one type. Of an array, a set or siblings, one element must meet all comparisons. */
export interface Conditions {
  eq?: Scalar;
  lt?: Scalar;
  le?: Scalar;
  gt?: Scalar;
  ge?: Scalar;
  prefix?: string;
  /** Up to 100 values. */
  in?: readonly Scalar[];
  /** The opposite of `eq`, so a missing field meets it. */
  ne?: Scalar;
  exists?: boolean;
}

export interface FindOptions {
  /** Asks the nodes even if this browser keeps the collection. */
  fromNodes?: boolean;
  signal?: AbortSignal;
}

export interface Page<R> {
  /** As many as `limit`, except on the last page. */
  readonly rows: readonly R[];
  /** URL-safe text that leads to the next page, which can be empty; `undefined` on the last one. */
  readonly cursor: string | undefined;
  /** False if rows may be missing, because too few replicas responded. */
  readonly complete: boolean;
  /** The index that the nodes have used. */
  readonly index: string | null;
  /** Number of rows that were looked at. */
  readonly examined: number;
  /** Whether the rows come from a copy that is not `live`. */
  readonly fromCache: boolean;
}

/** Rows in order. `cursor` leads to those that `limit` has cut off. */
export type Rows<T = unknown> = readonly Row<T>[] & { readonly cursor?: string };

/** The values that concurrent writes have left, by path; `''` is the whole key. The last one is shown. */
export type Conflicts = { readonly [path: string]: readonly Json[] };

export interface Row<T = unknown> {
  /** Nodes return a key that is not UTF-8 as `{ base64 }`. A browser does not list such keys. */
  readonly key: string;
  /** Plain JSON, which must not be changed: counters are numbers, sets are arrays, and bytes are `{ base64, content_type }`. */
  readonly value: T;
  readonly conflicts?: Conflicts;
  /** In a consistent keyspace, if the row comes from a node. */
  readonly version?: number;
  /** Whether a write to the row has not reached enough nodes yet. */
  readonly pending: boolean;
}

/**
 * - `loading`: this browser does not have all of the collection, also before `sync()`.
 * - `cached`: it has a copy, but the nodes may have newer content.
 * - `live`: the copy has caught up, and changes arrive as they are made.
 * - `forbidden`: the newest token does not allow reading it. The copy was deleted, and is loaded again when a token does.
 * - `gone`: the keyspace was dropped. The copy was deleted, and follows the next keyspace with that name.
 */
export type CollectionState = 'loading' | 'cached' | 'live' | 'forbidden' | 'gone';

export interface Collection extends Observable<CollectionState> {
  readonly name: string;
  readonly state: CollectionState;
  /**
   * The error with which a node last refused to send changes; `null` once one sends them again. The client keeps trying, and
   * leaves a node that is cut off or has too many watches. A lost connection shows in `status` instead.
   */
  readonly error: ShoalError | null;
  /**
   * Keeps the collection in this browser from now on. Resolves when all of it has arrived, now or earlier.
   * Meanwhile, calls `onProgress` with the number of keys that have arrived. Fails with `forbidden` if the token
   * does not allow reading it, and with `keyspace_gone`. It waits through errors that may pass, which `error` shows.
   */
  sync(options?: { signal?: AbortSignal; onProgress?: (keys: number) => void }): Promise<this>;
  /**
   * Stops keeping the collection for this tab. The browser deletes its copy, unless another open tab keeps it.
   * Writes that wait are still sent.
   */
  release(): void;
  document<T extends object & Storable<T> = { [field: string]: Json }>(key: string): DocumentHandle<T>;
  register<T extends Value | Storable<T> = Value>(key: string): Register<T>;
  counter(key: string): Counter;
  set<T extends Element = Element>(key: string): SetHandle<T>;
  flag(key: string): Flag;
  map(key: string): MapHandle;
  /** Deletes the content of a key, whatever its type. */
  delete(key: string): Write;
  /**
   * Returns a page of rows. If this browser keeps the collection, they come from its copy, and include pending writes. Otherwise
   * they come from the nodes, without pending writes, and the call can fail with `not_available_offline` or `needs_index`.
   */
  find<T = unknown>(query?: Query, options?: FindOptions): Promise<Page<Row<T>>>;
  /** Returns the number of rows on all pages. Fails like `find`, and with `unavailable` if too few replicas respond. */
  count(query?: Query, options?: FindOptions): Promise<number>;
  /**
   * Returns the rows of this browser's copy (`sync`) with pending writes, and keeps them up to date. A row is the same object as
   * long as its content is the same.
   */
  live<T = unknown>(query?: Query): Observable<Rows<T>> & { readonly value: Rows<T> };
  /** Returns the current rows once. Throws `error` or `not_available_offline` before `sync()` has resolved. */
  scan<T = unknown>(query?: Query): Rows<T>;
}

/**
 * A write. Its value shows at once. The promise resolves when the write is durable in this browser. It fails if the
 * write is refused or cannot be stored (`storage`), and then the value no longer shows.
 * If no code awaits it, that is an unhandled rejection.
 */
export interface Write extends Promise<void> {
  /**
   * Resolves when as many nodes have the write as the keyspace requires. Fails if the write was given up. Programs
   * can ignore this failure, because `outbox.rejected` lists such writes.
   */
  readonly acked: Promise<Acked>;
}

/** The result of a write that nodes have acknowledged. */
export interface Acked {
  /**
   * Whether the key is crowded, so that the write was made without this browser's session. It then counts more than
   * once if it was sent again after a lost response. Otherwise it counts exactly once.
   */
  readonly atLeastOnce: boolean;
}

/** An object, or one field of a map. */
export interface Handle<T> extends Observable<T | undefined> {
  readonly key: string;
  /** The value; `undefined` if this browser does not know it. */
  readonly value: T | undefined;
  readonly pending: boolean;
  /** Whether the nodes may have newer content, because the collection is not `live`. */
  readonly fromCache: boolean;
  /**
   * Returns the value, from a node if the collection is not kept here. Fails with `not_available_offline` if no
   * node can be reached.
   */
  get(options?: { signal?: AbortSignal }): Promise<T>;
  /** Removes the content, whatever its type. */
  delete(): Write;
}

/**
 * A JSON object that merges by field; `null` if it is absent. Like every handle it is live: `value` follows all changes. `get`
 * returns a copy. Each write has up to 256 fields, and shows whole or not at all, here and for all other readers.
 *
 * A write replaces what this tab shows. If the browser does not keep the collection, or if another writer has changed the type
 * of one of its fields, it replaces what the nodes have when it is delivered.
 */
export interface DocumentHandle<T> extends Handle<T | null> {
  /** `undefined` if there are none. Writing a field resolves its conflict. */
  readonly conflicts: Conflicts | undefined;
  /** Creates the document, or replaces all of it. */
  put(value: T): Write;
  /**
   * Applies a JSON merge patch (RFC 7396): objects merge, `null` removes a field, and other values replace it. Fails with
   * `wrong_type` if the key has a plain value. Under `delete_wins` it fails with `not_found` if the document is absent, and has no
   * effect if the document is deleted concurrently. In other keyspaces it creates an absent document.
   */
  patch(patch: Patch<T>): Write;
}

export type Patch<T, C = Change> = { readonly [K in keyof T]?: FieldPatch<T[K], C> | null };
export type FieldPatch<V, C> = V extends number | bigint | readonly unknown[] ? V | C : V extends object ? Patch<V, C> : V;

/** A field of a patch that merges with concurrent changes. */
export interface Change {
  /** Joins changes of one set: `addToSet('done').and(removeFromSet('open'))`. */
  and(other: Change): Change;
}

/** Adds a whole number (default: 1) to a field that is an integer or missing. Concurrent additions all count. */
export function add(by?: number | bigint): Change;
/** Adds elements to a field that is an array of texts and integers, or missing. It then shows sorted, without duplicates. */
export function addToSet(...elements: (string | number | bigint)[]): Change;
/** Removes elements from such a field. A concurrent addition wins. */
export function removeFromSet(...elements: (string | number | bigint)[]): Change;

export interface Register<T = Value> extends Handle<T | null> {
  /** All values that were written at the same time. The array is the same as long as nothing changes. */
  readonly siblings: readonly T[];
  /** When the last of the siblings expires, in milliseconds since 1970; `undefined` if one never does, or if there is none. */
  readonly expiresAt: number | undefined;
  /** Replaces the values that this tab shows. */
  put(value: T): Write;
  /** Replaces these siblings by one value, which keeps their `expiresAt`. */
  resolve(merge: (siblings: readonly T[]) => T): Write;
}

export interface Counter extends Handle<number | bigint> {
  add(by?: number | bigint): Write;
  reset(): Write;
}

export interface Flag extends Handle<boolean> {
  enable(): Write;
  disable(): Write;
}

export interface SetHandle<T extends Element = Element> extends Handle<ReadonlySet<T>> {
  add(element: T): Write;
  remove(element: T): Write;
  clear(): Write;
}

export interface MapHandle extends Handle<{ readonly [field: string]: unknown }> {
  register<T extends Value | Storable<T> = Value>(field: string): Register<T>;
  counter(field: string): Counter;
  set<T extends Element = Element>(field: string): SetHandle<T>;
  flag(field: string): Flag;
  map(field: string): MapHandle;
}

export class ShoalError extends Error {
  /**
   * A stable code for programs: one of those of the nodes, or `offline`, `not_available_offline`, `not_taken`,
   * `uncertain`, `pending`, `closed`, `store_newer`, `store_older`, `store_damaged`, `storage`, `no_token`, `other_user`,
   * `config`.
   */
  readonly code: string;
  /** Whether the same call may succeed later. */
  readonly retryable: boolean;
  /**
   * Details: a versioned key's `version`, `value` or `fence`, the `place` of a `bad_query`, the `command` for `needs_index`,
   * `resource` and `retry_after_ms` for `overloaded`, and `quota`, `scope` and `limit` for `quota_exceeded`.
   */
  readonly problem?: Readonly<{
    version?: number; value?: number; fence?: number; place?: string; command?: string; resource?: string; retry_after_ms?: number;
    quota?: 'stored_bytes' | 'rate' | 'watches' | 'connections'; scope?: string; limit?: number;
  }>;
}
