// Queries of a collection together with all collections below it. Guide: docs/guides/subtrees.md.

import type {
  AggregateQuery,
  Aggregates,
  Live,
  Query,
  SelectQuery,
  Shoal,
  ShoalError,
} from './index.js';
import type { Document, LevelOptions, Page, Projection } from './server.js';

/**
 * Returns the subtree of `keyspace/collection`: `docs/site:1` has `site:1` and `site:1:ada`, but
 * not `site:10`. Equal arguments give the same object. Throws `bad_request` for another path, and
 * in the sandbox.
 */
export function below<T = unknown>(db: Shoal, path: string): Subtree<T>;

/**
 * All calls ask the nodes, and need `read` on the path. They fail with `offline` without a
 * connection, and show no pending writes.
 */
export interface Subtree<T = unknown> {
  readonly path: string;
  find(query: SelectQuery<T>, options?: LevelOptions): Promise<Page<Projection<T>>>;
  /**
   * Returns up to `limit` rows (default 100), each with `collection`, `key` and `value`. Sorting
   * over 20,000 fails with `needs_index`.
   */
  find(query?: Query<T>, options?: LevelOptions): Promise<Page<Document<T>>>;
  count(query?: Query<T>, options?: LevelOptions): Promise<number>;
  aggregate(query: AggregateQuery<T>, options?: LevelOptions): Promise<Aggregates>;
  /**
   * Returns the names of the collections that have content, in the order of their bytes. Leaves out
   * names that are not UTF-8.
   */
  collections(options?: LevelOptions): Promise<string[]>;
  live(query: SelectQuery<T>): Live<SubtreeRows<Projection<T>>>;
  /**
   * Follows the rows of `find` while it has a subscriber. The query runs again after changes, at
   * most once a second. Equal queries give the same object. All live queries of the subtree share
   * one stream, which a node counts as 256 watches.
   */
  live(query?: Query<T>): Live<SubtreeRows<Document<T>>>;
}

export interface SubtreeRows<R> {
  /** A query that has `failed` is tried again, after pauses of up to 30 seconds. */
  readonly state: 'loading' | 'live' | 'failed';
  /**
   * The last result. It stays during a temporary error, and is empty after others, such as
   * `forbidden`.
   */
  readonly rows: readonly R[];
  readonly error: ShoalError | undefined;
}
