// Computes the effect of this tab's write on a view. It is shown until the leading tab reports or refuses the
// write.

import { isText, number } from './json.js';
import { inOrder } from './terms.js';
import { argument, at, pick } from './views.js';

export function preview(view, write) {
  const { path, what, form, conflict } = write;
  const needsDocument = conflict === 'delete_wins' && (path.length > 0 || (what === 'patch' && !form));
  return needsDocument && view.length === 0 ? view : applied(view, path, write);
}

// Applies a write at a path. The part of a patch also removes the other types on its way.
function applied(view, [field, ...path], write) {
  const { what, form, text, isPart } = write;
  const type = field === undefined ? BASED[what] : 'map';
  const kept = isPart ? view.filter((one) => one.type === type) : view;
  if (field !== undefined) {
    const fields = { ...pick(view, [], 'map'), [field]: applied(at(view, [field]), path, write) };
    const live = Object.entries(fields).filter(([, view]) => view.length > 0);
    return changed(kept, 'map', live.length > 0 ? Object.fromEntries(live) : undefined);
  }

  // In a field, a counter starts from an integer, and a set from an array (`protocol/src/object/base.rs`).
  const value = ['json', 'int'].includes(form) ? argument({ [form]: text }) : text;
  const base = write.path.length > 0 && pick(view, [], 'register')?.at(-1);
  const isBase = type === 'set' ? Array.isArray(base) && base.every((one) => isText(one) || isInteger(one)) : type === 'counter' && isInteger(base);
  if (isBase && what === 'setRemove') return CHANGES.put(view, base.filter((one) => one !== value), write);
  return CHANGES[what](isBase ? [{ type, value: base }] : kept, value, write);
}

function patched(view, parts, { form: isWhole }) {
  if (!isWhole && view.length > 0 && !pick(view, [], 'map')) return view;
  const apply = (view, [what, form, text, path, expiresAt]) => applied(view, path, { what, form, text, path, expiresAt, isPart: true });
  const after = parts.reduce(apply, isWhole ? [] : view);
  return after.length === 0 && (isWhole || view.length > 0) ? [{ type: 'map', value: {} }] : after;
}

const BASED = { add: 'counter', setAdd: 'set', setRemove: 'set', setClear: 'set' };
const isInteger = (value) => typeof value === 'bigint' || Number.isInteger(value);

const CHANGES = {
  put: (_, value, { expiresAt }) => [{ type: 'register', value: [value], expiresAt }],
  delete: () => [],
  patch: patched,
  enable: (view) => changed(view, 'flag', true),
  disable: (view) => changed(view, 'flag'),
  add: (view, by) => changed(view, 'counter', number(BigInt(pick(view, [], 'counter') ?? 0) + BigInt(by))),
  reset: (view) => changed(view, 'counter'),
  setAdd: (view, element) => changed(view, 'set', inOrder([...others(view, element), element])),
  setRemove: (view, element) => changed(view, 'set', new Set(others(view, element))),
  setClear: (view) => changed(view, 'set'),
};

// Returns the view with another value for one type; without that type if `value` is `undefined` or an empty set.
const changed = (view, type, value) => {
  const rest = view.filter((one) => one.type !== type);
  return value === undefined || value.size === 0 ? rest : [...rest, { ...view.find((one) => one.type === type), type, value }];
};

// Returns the elements of a set except one. Bytes are compared by content.
const others = (view, element) =>
  [...(pick(view, [], 'set') ?? [])].filter((one) => typeof one !== typeof element || String(one) !== String(element));
