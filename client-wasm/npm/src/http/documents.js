// The forms of documents and patches in the JSON API.
//
// Shape: an *edit* is a field of a patch that is no value, such as `add(1)` or an `Operation`. Its
// `toParts()` returns operations of the JSON API, whose paths begin at that field. JSON has no
// marks, so the member `atomic` of an operation lists the paths of its atomic values.
// Source: docs/reference/http.md#documents-and-queries.

import { ShoalError } from '../errors.js';
import { isAtomic } from '../values/atomic.js';
import { DEPTH_MAX, isFields } from '../values/json.js';

// Returns the members `patch` and `atomic` of the operation that makes these changes.
export const patchMembers = (changes) => withAtomicPaths({ patch: encodePatch(changes) });

// Returns a merge patch as it is, and one with an edit as a list of parts.
export function encodePatch(changes) {
  if (!isFields(changes)) throw new ShoalError('value', 'a patch must be a plain object');
  const leaves = leavesOf([], changes);
  if (!leaves.some(([, change]) => isEdit(change))) return changes;

  return leaves.flatMap(([path, change]) =>
    partsOf(change).map((part) => ({ ...part, path: [...path, ...(part.path ?? [])] })),
  );
}

// Returns an operation whose member `atomic` lists the marks of its document or encoded patch. Call
// this before the operation is copied, because a copy has no marks.
export function withAtomicPaths(members) {
  const written = members.document ?? members.patch;
  if (isAtomic(written))
    throw new ShoalError(
      'value',
      'a whole document cannot be atomic; write it as a plain value, with `put`',
    );

  const leaves = Array.isArray(written)
    ? written.flatMap((part) => leavesOf(part?.path ?? [], part?.put))
    : leavesOf([], written);
  const paths = leaves.filter(([, value]) => isAtomic(value)).map(([path]) => path);
  if (paths.length === 0) return members;
  return { ...members, atomic: [...(members.atomic ?? []), ...paths] };
}

// Returns each value or edit with its path.
function leavesOf(path, change) {
  if (path.length > DEPTH_MAX) throw new ShoalError('value', 'the value is nested too deeply');
  if (isFields(change) && !isAtomic(change))
    return Object.entries(change).flatMap(([name, inner]) =>
      inner === undefined ? [] : leavesOf([...path, name], inner),
    );
  const areEdits = Array.isArray(change) && change.length > 0 && change.every(isEdit);
  return (areEdits ? change : [change]).map((one) => [path, one]);
}

function partsOf(change) {
  if (isEdit(change)) return change.toParts();
  return [change === null ? { delete: true } : { put: change }];
}

const isEdit = (change) => typeof change?.toParts === 'function';
