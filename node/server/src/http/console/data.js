// The pages that lead to a key: keyspaces, the collections of one, and keys. `parts` are the
// encoded parts of an address.

import { dataHref, encoded, fetchJson, query, readable } from './api.js';
import { documents } from './documents.js';
import {
  bytes,
  card,
  faint,
  form,
  input,
  link,
  make,
  number,
  short,
  table,
  update,
} from './dom.js';
import { showIndexes } from './indexes.js';
import { keyPage } from './key.js';
import { paged } from './paging.js';
import { totalsRemark } from './totals.js';
import { tree } from './tree.js';

const CONFLICTS = {
  siblings: 'kept as siblings',
  lww: 'the last one wins',
  delete_wins: 'a delete wins, or else the last one',
};

export async function dataPage(page, parts, parameters) {
  const steps = [
    ['Data', []],
    ...parts.map((part, at) => [short(readable(part), 80), parts.slice(0, at + 1)]),
  ];
  const trail = steps.map(([text, to]) =>
    to.length < parts.length ? [link(dataHref(to), text), faint(' / ')] : text,
  );
  page.append(make('h1', {}, trail));
  if (parts.length === 0) return keyspaces(page);

  // The list is open to every token, also to one for a single collection.
  const keyspace = (await fetchJson('/v1/keyspaces')).find(
    ({ name }) => name === readable(parts[0]),
  );
  if (!keyspace)
    throw new Error(
      `the keyspace ${readable(parts[0])} does not exist, or the token has no grant for it`,
    );
  const missing = (keyspace.layout === 'key' ? 2 : 3) - parts.length;
  if (missing <= 0) return keyPage(page, keyspace, parts);

  const place = card(null);
  const isAcross = missing === 2 && parameters.has('across');
  const view = ['across', 'sizes'].find((name) => parameters.has(name));
  const tab = (text, name) =>
    make(
      'a',
      {
        href: dataHref(parts) + (name ? `?${name}=true` : ''),
        'aria-current': name === view && 'page',
      },
      text,
    );
  if (missing === 2)
    place.append(
      make(
        'nav',
        { class: 'tabs', 'aria-label': 'Views' },
        tab('Collections'),
        tab('Sizes', 'sizes'),
        tab('All keys', 'across'),
      ),
    );
  page.append(place);
  showIndexes(page, parts);
  if (missing === 2 && !isAcross)
    return collections(place, parts, parameters.get('prefix') ?? '', view === 'sizes');
  return documents(
    place,
    { parts, isAcross, tools: !isAcross && opening('key', parts) },
    parameters,
  );
}

async function keyspaces(page) {
  // The sizes need the grant read:*.
  let [all, held] = await Promise.all([
    fetchJson('/v1/keyspaces'),
    fetchJson('/v1/totals').catch(() => undefined),
  ]);
  if (all.length === 0) {
    page.append(
      card(
        null,
        'There is no keyspace yet. Create one with ',
        make('code', {}, 'shoal keyspace create app --conflict siblings'),
        '.',
      ),
    );
    return;
  }
  const cells = ({ name, n, conflict, consistent }) => {
    const counts = held?.keyspaces.find(({ keyspace }) => keyspace === name);
    const sizes =
      typeof counts?.keys === 'number'
        ? [number(counts.keys), bytes(counts.bytes)]
        : [faint('–'), faint('–')];
    return [
      link(dataHref([encoded(name)]), name),
      ...sizes,
      n,
      consistent ? 'serialized (consistent)' : CONFLICTS[conflict],
    ];
  };
  const heads = ['Keyspace', 'Keys', 'Size of all replicas', 'Replicas', 'Concurrent writes'];
  const place = page.appendChild(card(null));
  const show = () =>
    update(place, table(heads, all.map(cells), { id: 'keyspaces' }), held && totalsRemark(held));
  show();
  // The nodes count their latest writes a few seconds after they are asked.
  return (
    held &&
    (async () => {
      held = await fetchJson('/v1/totals').catch(() => held);
      show();
    })
  );
}

function collections(place, parts, prefix, sizes) {
  const field = input('prefix', 'Collections that begin with…', { type: 'search', value: prefix });
  const results = make('div');
  place.append(
    make(
      'div',
      { class: 'tools' },
      form(search, field, make('button', {}, 'Search')),
      opening('collection', parts),
    ),
    results,
  );
  const cells = ({ collection, keys, bytes: size }) => [
    nameLink([...parts, encoded(collection)]),
    number(keys),
    bytes(size),
  ];
  const render = (rows) => table(['Collection', 'Keys', 'Size'], rows.map(cells), { id: 'rows' });

  function search() {
    const prefix = field.value;
    if (place.isConnected)
      history.replaceState(null, '', dataHref(parts) + query({ sizes, prefix }));
    const fetchPage = async (paging) => {
      const found = await fetchJson(
        `/v1/keyspaces/${parts[0]}/collections${query({ prefix, ...paging })}`,
      );
      return { ...found, rows: found.collections };
    };
    const none = prefix
      ? `No collection begins with “${prefix}”.`
      : 'There are no collections here yet.';
    return !sizes
      ? tree(results, parts[0], { prefix, none })
      : paged(results, { noun: 'collection', none, fetchPage, render });
  }
  return search();
}

const nameLink = (parts) => link(dataHref(parts), short(readable(parts.at(-1)), 120));

function opening(noun, parts) {
  const open = ({ name }) => (location.hash = dataHref([...parts, encoded(name.value)]));
  return form(
    open,
    input('name', `Name of a ${noun}`, { required: true }),
    make('button', { class: 'quiet' }, 'Open or create'),
  );
}
