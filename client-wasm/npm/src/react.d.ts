import type { Observable } from './index.js';

/** Returns the snapshot of any observable of the client, and renders again when it changes. */
export function useShoal<T>(source: Observable<T>): T;
/**
 * Returns another part of it: `useShoal(note, () => note.siblings)`. `select` must return the same
 * object as long as nothing changes.
 */
export function useShoal<T, S>(source: Observable<T>, select: () => S): S;
