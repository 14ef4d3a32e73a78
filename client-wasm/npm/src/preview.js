// Computes the effect of this tab's write on a view. It is shown until the leading tab reports or refuses the
// write.

import { argument, at, number, pick } from './views.js';

export function preview(view, [field, ...path], write) {
  if (field === undefined) {
    const { what, form, text } = write;
    return CHANGES[what](view, ['json', 'int'].includes(form) ? argument({ [form]: text }) : text, write);
  }
  const fields = { ...pick(view, [], 'map'), [field]: preview(at(view, [field]), path, write) };
  const live = Object.entries(fields).filter(([, view]) => view.length > 0);
  return changed(view, 'map', live.length > 0 ? Object.fromEntries(live) : undefined);
}

const CHANGES = {
  put: (_, value, { expiresAt }) => [{ type: 'register', value: [value], expiresAt }],
  delete: () => [],
  enable: (view) => changed(view, 'flag', true),
  disable: (view) => changed(view, 'flag'),
  add: (view, by) => changed(view, 'counter', number(BigInt(pick(view, [], 'counter') ?? 0) + BigInt(by))),
  reset: (view) => changed(view, 'counter'),
  setAdd: (view, element) => changed(view, 'set', new Set([...others(view, element), element])),
  setRemove: (view, element) => changed(view, 'set', new Set(others(view, element))),
  setClear: (view) => changed(view, 'set'),
};

// Returns the view with another value for one type; without that type if `value` is `undefined` or an empty set.
const changed = (view, type, value) => {
  const rest = view.filter((one) => one.type !== type);
  return value === undefined || value.size === 0 ? rest : [...rest, { type, value }];
};

// Returns the elements of a set except one. Bytes are compared by content.
const others = (view, element) =>
  [...(pick(view, [], 'set') ?? [])].filter((one) => typeof one !== typeof element || String(one) !== String(element));
