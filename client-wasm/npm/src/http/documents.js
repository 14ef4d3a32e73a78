// The forms of documents and patches in the JSON API.
//
// Shape: an *edit* is a field of a patch that is no value, such as `add(1)` or an `Operation`. Its
// `toParts()` returns operations of the JSON API, whose paths begin at that field.
// Source: docs/reference/http.md#documents-and-queries.

import { ShoalError } from '../errors.js';
import { DEPTH_MAX, isFields } from '../values/json.js';

// Returns a merge patch as it is, and one with an edit as a list of parts.
export function encodePatch(changes) {
  if (!isFields(changes)) throw new ShoalError('value', 'a patch must be a plain object');
  const leaves = leavesOf([], changes);
  if (!leaves.some(([, change]) => isEdit(change))) return changes;

  return leaves.flatMap(([path, change]) =>
    partsOf(change).map((part) => ({ ...part, path: [...path, ...(part.path ?? [])] })),
  );
}

// Returns each value or edit with its path.
function leavesOf(path, change) {
  if (path.length > DEPTH_MAX) throw new ShoalError('value', 'the value is nested too deeply');
  if (isFields(change))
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
