// The pages that lead to a key: keyspaces, the collections of one, and keys. `parts` are the encoded parts of an address.

import { address, encoded, fetchJson, query, readable, send } from './api.js';
import { badge, button, bytes, card, counted, faint, form, input, link, make, number, problem, remark, row, short, table, update } from './dom.js';
import { contents, member, parse } from './json.js';
import { keyPage } from './key.js';
import { summary } from './values.js';

const PAGE_ROWS = 50;
// Most requests for a page that already shows something. Listing collections reads their content.
const PAGE_REQUESTS_MAX = 30;
const CONFLICTS = { siblings: 'kept as siblings', lww: 'the last one wins', refuse: 'refused (consistent)' };

const href = (parts) => `#/data/${parts.join('/')}`;

export async function dataPage(page, parts, parameters) {
  const steps = [['Data', []], ...parts.map((part, at) => [short(readable(part), 80), parts.slice(0, at + 1)])];
  const trail = steps.map(([text, to]) => (to.length < parts.length ? [link(href(to), text), faint(' / ')] : text));
  page.append(make('h1', {}, trail));
  if (parts.length === 0) return keyspaces(page);

  // The list is open to every token, also to one for a single collection.
  const keyspace = (await fetchJson('/v1/keyspaces')).find(({ name }) => name === readable(parts[0]));
  if (!keyspace) throw new Error(`the keyspace ${readable(parts[0])} does not exist, or the token has no grant for it`);
  const missing = (keyspace.layout === 'key' ? 2 : 3) - parts.length;
  const prefix = parameters.get('prefix') ?? '';
  if (missing <= 0) return keyPage(page, keyspace, parts);
  return missing === 1 ? keys(page, parts, prefix) : collections(page, parts, prefix);
}

async function keyspaces(page) {
  // The sizes need the grant read:*.
  const [all, held] = await Promise.all([fetchJson('/v1/keyspaces'), fetchJson('/v1/collections').catch(() => undefined)]);
  if (all.length === 0) {
    page.append(card(null, 'There is no keyspace yet. Create one with ', make('code', {}, 'shoal keyspace create app --conflict siblings'), '.'));
    return;
  }
  const cells = ({ name, n, conflict }) => {
    const counts = held?.keyspaces.find(({ keyspace }) => keyspace === name);
    const sizes = counts ? [number(counts.live), bytes(counts.bytes)] : [faint(held ? 'none counted yet' : '–'), faint('–')];
    return [link(href([encoded(name)]), name), ...sizes, n, CONFLICTS[conflict] ?? conflict];
  };
  const heads = ['Keyspace', 'Keys on this node', 'Size on this node', 'Replicas', 'Concurrent writes'];
  page.append(card(null, table(heads, all.map(cells), { id: 'keyspaces' }), remark('These row counts lag behind the latest writes. Open a keyspace to see what it holds now.')));
}

async function collections(page, parts, prefix) {
  const cells = ({ collection, keys, bytes: size }) => [nameLink([...parts, encoded(collection)]), number(keys), bytes(size)];
  const fetchPage = async (parameters) => {
    const found = await fetchJson(`/v1/keyspaces/${parts[0]}/collections${query(parameters)}`);
    return { ...found, rows: found.collections.map(cells) };
  };
  const list = pagedList({ noun: 'collection', heads: ['Collection', 'Keys', 'Size'], parts, fetchPage });
  page.append(list.element);
  await list.search(prefix);
}

// Lists the keys of a collection, or those of a keyspace without collections.
async function keys(page, parts, prefix) {
  const cells = (record) => {
    const key = member(record, 'key');
    const all = contents(record);
    const siblings = all[0]?.values?.length ?? 1;
    const kind = all.length > 1 ? badge(`${all.length} types`, 'warn') : siblings > 1 ? badge(`${siblings} siblings`, 'warn') : faint(all[0]?.type);
    return [nameLink([...parts, encoded(key)]), kind, make('code', { class: 'summary' }, short(all.map(summary).join(' | '), 120))];
  };
  const fetchPage = async (parameters) => {
    const found = parse(await send(`/v1/data/${address(parts)}/${query(parameters)}`));
    return { rows: found.members.get('rows').items.map(cells), cursor: member(found, 'cursor'), complete: member(found, 'complete') };
  };
  const list = pagedList({ noun: 'key', heads: ['Key', 'Type', 'Value'], parts, fetchPage });
  page.append(list.element);
  await list.search(prefix);
}

const nameLink = (parts) => link(href(parts), short(readable(parts.at(-1)), 120));

// Returns a list that can be searched by prefix, and that grows page by page.
function pagedList({ noun, heads, parts, fetchPage }) {
  const [field, results] = [input('prefix', `${noun === 'key' ? 'Keys' : 'Collections'} that begin with…`, { type: 'search' }), make('div')];
  const searching = form(() => search(field.value), field, make('button', {}, 'Search'));
  const open = ({ name }) => (location.hash = href([...parts, encoded(name.value)]));
  const opening = form(open, input('name', `Name of a ${noun}`, { required: true }), make('button', { class: 'quiet' }, 'Open or create'));

  function search(prefix) {
    field.value = prefix;
    if (results.isConnected) history.replaceState(null, '', href(parts) + query({ prefix }));
    const [found, foot] = [table(heads, [], { id: 'rows', hidden: true }), make('div', { class: 'line foot' })];
    const body = found.tBodies[0];
    results.replaceChildren(found, foot);
    let isComplete = true;

    async function more(cursor) {
      const [before, hadFocus] = [body.rows.length, foot.contains(document.activeElement)];
      update(foot, faint('Loading…'));
      try {
        // A response can be short or empty and still have a successor.
        let [added, requests] = [0, 0];
        do {
          const next = await fetchPage({ prefix, cursor, limit: PAGE_ROWS - added });
          body.append(...next.rows.map((cells) => row(heads, cells)));
          cursor = next.cursor;
          isComplete &&= next.complete;
          added += next.rows.length;
          if (added > 0) requests++;
        } while (cursor && added < PAGE_ROWS && requests < PAGE_REQUESTS_MAX && foot.isConnected);
      } catch (error) {
        update(foot, problem(error), button('Try again', () => more(cursor), { class: 'quiet' }));
        return;
      }

      const count = body.rows.length;
      const none = prefix ? `No ${noun} begins with “${prefix}”.` : `There are no ${noun}s here yet.`;
      const doubt = !isComplete && make('span', { class: 'warn' }, 'Too few replicas have responded, so some may be missing.');
      found.hidden = count === 0;
      update(foot, cursor && button('Show more', () => more(cursor)), faint(count === 0 ? none : `${counted(count, noun)}${cursor ? ' so far' : ''}`), doubt);
      if (hadFocus) body.rows[before]?.querySelector('a').focus();
    }
    return more();
  }

  return { element: card(null, make('div', { class: 'tools' }, searching, opening), results), search };
}
