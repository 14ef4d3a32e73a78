import type { Shoal } from './index.js';

/** A replica in memory whose connection can be cut. */
export interface Replica extends Shoal {
  /** Cuts the connection. Resolves when the replica has noticed. */
  offline(): Promise<void>;
  /** Restores the connection. Resolves when the replica is connected again. */
  online(): Promise<void>;
}

export interface SandboxOptions {
  /** Number of replicas (default: 2). */
  replicas?: number;
  /**
   * Keyspaces in which the last write wins. Each keyspace exists as soon as it is used, and by
   * default keeps siblings.
   */
  lww?: string[];
  /** Keyspaces with `delete_wins` (default: `docs`, as in `shoal dev`). */
  deleteWins?: string[];
}

/**
 * Creates replicas for the tests of an application. They are connected to a node in memory, and no
 * port is opened. That node answers every query without an index, and has no users, groups or
 * consistent keyspaces.
 *
 * ```js
 * const { replicas: [ada, ben], close } = await sandbox();
 * await ada.offline();
 * ```
 */
export function sandbox(options?: SandboxOptions): Promise<{ replicas: Replica[]; close(): void }>;
