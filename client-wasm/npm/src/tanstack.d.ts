import type { CollectionConfig } from '@tanstack/db';
import type { Documents } from './index.js';

/**
 * Returns the options for `createCollection` of TanStack DB. The documents must be kept in this
 * browser, and their schema must accept its own output. The collection is ready when they are
 * loaded, and fails if they are `forbidden` or `gone` before that.
 *
 * An update writes only the fields that differ, at any depth. Arrays, numbers and fields that are
 * atomic are replaced. For `add` and `addToSet`, and to make an existing field `atomic`, call
 * `documents.update`. A mutation is persisted when it is durable in this browser. Each of its
 * documents is a separate write.
 */
export function shoalCollection<T extends { id: string }, In>(
  documents: Documents<T, In>,
): Pick<CollectionConfig<T, string>, 'getKey' | 'sync' | 'onInsert' | 'onUpdate' | 'onDelete'>;
