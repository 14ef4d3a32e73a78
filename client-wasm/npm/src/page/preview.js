// Computes the effect of this tab's write on a view. It is shown until the leading tab reports or
// refuses the write.

import { parseWithDigits } from '../values/digits.js';
import { number, stringify } from '../values/json.js';
import { editedAs, encoded } from '../values/object.js';
import { inOrder } from '../values/terms.js';
import { argument, at, holdsAtomic, pick } from '../values/views.js';

export function preview(view, write) {
  const { path, what, form, conflict } = write;
  const needsDocument =
    conflict === 'delete_wins' && (path.length > 0 || (what === 'patch' && !form));
  // Under `delete_wins`, a change of fields does not create its document.
  return needsDocument && view.length === 0 ? view : applied(view, path, write);
}

// Applies a write at a path. The part of a patch also removes the other types on its way, unless it
// edits what is there.
function applied(view, [field, ...path], write) {
  const { what, form, text, isPart } = write;
  const type = field === undefined ? BASED[what] : 'map';
  const staysBeside = what === 'setRemove' || (BASED[what] && pick(view, [], type) !== undefined);
  const kept = isPart && !staysBeside ? view.filter((one) => one.type === type) : view;
  if (field !== undefined) {
    const fields = { ...pick(view, [], 'map'), [field]: applied(at(view, [field]), path, write) };
    const live = Object.entries(fields).filter(([, view]) => view.length > 0);
    return changed(kept, 'map', live.length > 0 ? Object.fromEntries(live) : undefined);
  }

  const value = ['json', 'int'].includes(form) ? argument({ [form]: text }) : text;
  const written = (write.path.length > 0 && pick(view, [], 'register')) || [];
  const isBase = (one) => editedAs(one) === type;
  if (!written.some(isBase)) return CHANGES[what](kept, value, write);

  // In a field, an edit applies to each written value of its type, and a reset removes them
  // (docs/design/fields.md).
  if (!EDITS[what]) return isBase(written.at(-1)) ? changed(view, 'register') : view;
  const values = written.map((one) => (isBase(one) ? EDITS[what](one, value) : one));
  const texts = values.map(stringify);
  return changed(
    view,
    'register',
    values.filter((_, index) => !texts.includes(texts[index], index + 1)),
  );
}

function patched(view, parts, { form: isWhole }) {
  if (!isWhole && view.length > 0 && !pick(view, [], 'map')) return view;
  // The engine refuses such a patch. Until then, the value must not show without its other members.
  if (!isWhole && parts.some(([, , , path]) => leadsInsideAtomic(view, path))) return view;

  const apply = (view, [what, form, text, path, expiresAt]) =>
    applied(view, path, { what, form, text, path, expiresAt, isPart: true });
  const after = parts.reduce(apply, isWhole ? [] : view);
  return after.length === 0 && (isWhole || view.length > 0) ? [{ type: 'map', value: {} }] : after;
}

function leadsInsideAtomic(view, [name, ...rest]) {
  if (rest.length === 0) return false;
  const field = at(view, [name]);
  return holdsAtomic(field) || leadsInsideAtomic(field, rest);
}

// The type that each of these operations edits.
const BASED = {
  add: 'counter',
  reset: 'counter',
  setAdd: 'set',
  setRemove: 'set',
  setClear: 'set',
};
// The effect of an operation on a number or an array that was written as JSON.
const EDITS = {
  add: (sum, by) => number(BigInt(sum) + BigInt(by)),
  setAdd: (array, element) => (array.includes(element) ? array : [...array, encoded(element)]),
  setRemove: (array, element) => array.filter((one) => one !== element),
};

// The effect of each operation on a view.
const CHANGES = {
  put: (_, value, { form, text, expiresAt }) => [
    {
      type: 'register',
      value: form === 'json' ? parseWithDigits(`[${text}]`) : [value],
      expiresAt,
    },
  ],
  delete: () => [],
  patch: patched,
  enable: (view) => changed(view, 'flag', true),
  disable: (view) => changed(view, 'flag'),
  add: (view, by) => changed(view, 'counter', EDITS.add(pick(view, [], 'counter') ?? 0, by)),
  reset: (view) => changed(view, 'counter'),
  setAdd: (view, element) => changed(view, 'set', inOrder([...others(view, element), element])),
  setRemove: (view, element) => changed(view, 'set', new Set(others(view, element))),
  setClear: (view) => changed(view, 'set'),
};

// Returns the view with another value for one type; without that type if `value` is `undefined` or
// an empty set.
const changed = (view, type, value) => {
  const rest = view.filter((one) => one.type !== type);
  if (value === undefined || value.size === 0) return rest;
  return rest.length < view.length
    ? view.map((one) => (one.type === type ? { ...one, value } : one))
    : [...view, { type, value }];
};

// Returns the elements of a set except one. Bytes are compared by content.
const others = (view, element) =>
  [...(pick(view, [], 'set') ?? [])].filter(
    (one) => typeof one !== typeof element || String(one) !== String(element),
  );
