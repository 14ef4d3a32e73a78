/**
 * Who is here, and who is typing. See docs/guides/presence.md.
 *
 * ```js
 * const room = presence(db, `presence/channel:${channel}`);
 * room.enter({ name: 'Ada' });
 * input.oninput = () => room.typing();
 * for await (const entries of room) console.log(entries.filter((entry) => entry.typing));
 * ```
 */

import type { Json, Live, Shoal, ShoalError } from './index.js';

/**
 * Returns the presence at `keyspace/collection`, and follows its entries. Equal arguments give the
 * same object, so a component can call this while it renders. Throws `bad_request` for another
 * path, and in the sandbox.
 */
export function presence<S extends object = { readonly [name: string]: Json }>(
  db: Shoal,
  path: string,
): Presence<S>;

/**
 * The tabs that are here, by user. An entry ends at most 20 seconds after its tab was last heard
 * of. Nothing that this object writes is queued offline, or appears in `status.pending` or the
 * outbox.
 */
export interface Presence<S> extends Live<readonly PresenceEntry<S>[]> {
  readonly path: string;
  /** Why nodes have refused this tab's last write, such as `forbidden`; otherwise `null`. */
  readonly error: ShoalError | null;
  /**
   * Shows this tab with a small state until `leave`, whenever it is online. A further call replaces
   * the state. Of several calls within 200 ms, the others see only the last. Throws `bad_request`
   * unless the state is an object of plain JSON.
   */
  enter(state?: S): void;
  /**
   * Shows that the user is typing, for the next four seconds; call it for each key. `false` ends
   * that at once. It shows only after `enter`.
   */
  typing(isTyping?: boolean): void;
  leave(): void;
}

export interface PresenceEntry<S> {
  /** Identifies the tab. A user with two tabs has two entries. */
  readonly id: string;
  /** The user's id, which a grant with `keys={user}:` proves; `null` without a login. */
  readonly user: string | null;
  /** Whether this is the entry of this tab. */
  readonly isSelf: boolean;
  readonly typing: boolean;
  /** What that tab has passed to `enter`. Nothing has checked it. */
  readonly state: S;
}
