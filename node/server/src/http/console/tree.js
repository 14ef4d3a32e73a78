// The collections of a keyspace as a tree. A name is split after each `:` and `/`, as grants split
// it.

import { dataHref, encoded, fetchJson, query, readable } from './api.js';
import { link, make, short } from './dom.js';
import { paged } from './paging.js';

// Fills `place` with one level: the names that begin with `prefix`. Labels leave out their first
// `hidden` characters.
export function tree(place, keyspace, { prefix, none, hidden = 0 }) {
  const branchOf = (name) => {
    const end = typeof name === 'string' ? name.slice(prefix.length).search(/[:/]/) : -1;
    return end < 0 ? undefined : name.slice(0, prefix.length + end + 1);
  };

  function leaf(name) {
    const label = (typeof name === 'string' && name.slice(hidden)) || readable(encoded(name));
    return make('li', {}, link(dataHref([keyspace, encoded(name)]), short(label, 120)));
  }

  function branch(name) {
    const below = make('div');
    const toggle = () =>
      below.firstChild ??
      tree(below, keyspace, {
        prefix: name,
        none: 'Nothing is here any more.',
        hidden: name.length,
      });
    return make(
      'li',
      {},
      make('details', { toggle }, make('summary', {}, name.slice(hidden)), below),
    );
  }

  const branches = new Set();
  async function fetchPage({ cursor: position, limit }) {
    const { collections, cursor, complete } = await fetchJson(
      `/v1/keyspaces/${keyspace}/collections${query({ sorted: true, prefix, limit, ...position })}`,
    );
    if (!position) branches.clear();
    const rows = [];
    let last;
    for (const { collection } of collections) {
      last = branchOf(collection);
      if (!last) rows.push(leaf(collection));
      else if (!branches.has(last)) rows.push(branch(last));
      branches.add(last);
    }
    // The rest of a closed branch is skipped, however large: `;` follows `:`, and `0` follows `/`.
    const next = last ? { from: last.slice(0, -1) + (last.endsWith(':') ? ';' : '0') } : { cursor };
    return { rows, complete, cursor: cursor && next };
  }
  return paged(place, { none, fetchPage, render: (rows) => make('ul', { class: 'tree' }, rows) });
}
