// Makes documents a collection of TanStack DB. Types and their documentation: tanstack.d.ts.
//
// Shape: the feed of changes, which includes pending writes, is TanStack DB's synced state. So a
// mutation ends when it is durable in this browser, and a later refusal is one more change.

import { flawOf, isFields, stringify } from './values/json.js';
import { at, holdsAtomic } from './values/views.js';

// Fields that TanStack DB adds to the rows that it returns.
const VIRTUAL = /^\$(synced|origin|key|collectionId|hasPendingWrites)$/;

export function shoalCollection(documents) {
  const each =
    (write) =>
    async ({ transaction }) =>
      void (await Promise.all(transaction.mutations.map(async (one) => write(one))));
  return {
    getKey: ({ id }) => id,
    sync: { rowUpdateMode: 'full', sync: (target) => sync(documents, target) },
    onInsert: each(({ modified }) => documents.insert(fieldsOf(modified))),
    onUpdate: each(({ key, original, modified }) => {
      const view = documents.source.get(key)?.view ?? [];
      const patch = patchOf(fieldsOf(original), fieldsOf(modified), view);
      return patch && documents.update(key, patch);
    }),
    onDelete: each(({ key }) => documents.delete(key)),
  };
}

function sync(documents, { collection, begin, write, commit, markReady, markError }) {
  const known = new Set();
  const changed = (rows, isComplete) => {
    begin();
    for (const { key, value } of rows) {
      write(
        value ? { type: known.has(key) ? 'update' : 'insert', value } : { type: 'delete', key },
      );
      if (value) known.add(key);
      else known.delete(key);
    }
    commit();
    if (isComplete && collection.status !== 'ready') markReady();
  };
  const check = () =>
    collection.status === 'loading' &&
    ['forbidden', 'gone', 'failed'].includes(documents.state) &&
    markError(documents.error);
  const stops = [documents.onChanges(changed), documents.subscribe(check)];
  check();
  return () => stops.forEach((stop) => stop());
}

const fieldsOf = (row) =>
  Object.fromEntries(Object.entries(row).filter(([name]) => !VIRTUAL.test(name)));

// Returns the merge patch that leads from one value to another; `undefined` if they are equal.
// `view` is what is stored at their place.
function patchOf(before, after, view) {
  if (after === undefined) return before === undefined ? undefined : null;
  // In a patch, a bare `null` would remove the field, and `{}` would change nothing.
  if (!hasFields(after))
    return stringify(before) === stringify(after) && !flawOf(before) === !flawOf(after)
      ? undefined
      : { toJSON: () => after };

  const old = new Map(Object.entries(hasFields(before) ? before : {}));
  const now = new Map(Object.entries(after));
  const names = [...new Set([...old.keys(), ...now.keys()])];
  const patches = names
    .map((name) => [name, fieldPatchOf(old.get(name), now.get(name), at(view, [name]))])
    .filter(([, patch]) => patch !== undefined);
  return patches.length > 0 ? Object.fromEntries(patches) : undefined;
}

// An atomic value is replaced whole if any of its members differs.
function fieldPatchOf(before, after, view) {
  const patch = patchOf(before, after, view);
  return patch && holdsAtomic(view) ? { toJSON: () => after } : patch;
}

const hasFields = (value) =>
  isFields(value) && Object.values(value).some((field) => field !== undefined);
