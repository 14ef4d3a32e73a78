// The indexes of a keyspace, or those that cover a collection, with the progress of their builds,
// and the form that creates one.

import { decoded, encoded, fetchJson, readable, send } from './api.js';
import {
  badge,
  card,
  choice,
  form,
  input,
  labelled,
  make,
  problem,
  remark,
  reporting,
  table,
  update,
} from './dom.js';

const HEADS = ['Name', 'Fields', 'Serves queries of', 'State'];
const SCOPES = { each: 'each collection', across: 'the whole keyspace' };
// Each request asks all nodes, so a list without a build is read less often.
const BUILDING_EVERY_MS = 2000;
const READY_EVERY_MS = 10000;

// Appends the list to a page, and keeps it current until the page is left.
export async function showIndexes(page, keyspace, parts) {
  const list = make('div', { id: 'indexes' });
  let indexes = [];
  const refresh = async () => {
    const all = await fetchJson(`/v1/keyspaces/${parts[0]}/indexes`);
    indexes = all.filter((index) => covers(index, parts[1]));
    update(
      list,
      indexes.length > 0
        ? table(HEADS, indexes.map(cells))
        : remark('There is no index here, so a query reads the keys in order.'),
    );
  };
  page.append(card('Indexes', list, creationForm(keyspace, parts, refresh)));

  for (; list.isConnected; await pause(indexes)) {
    if (document.hidden) continue;
    try {
      await refresh();
    } catch (error) {
      update(list, problem(error));
      // The node logs each refusal.
      if ([401, 403].includes(error.status)) return;
    }
  }
}

// Returns whether an index serves the collection of this encoded name, if there is one.
const covers = ({ collection }, part) =>
  !collection || !part || `${readable(part)}/`.startsWith(`${readable(encoded(collection))}/`);

const pause = (indexes) =>
  new Promise((done) =>
    setTimeout(done, indexes.every(({ ready }) => ready) ? READY_EVERY_MS : BUILDING_EVERY_MS),
  );

// On the page of a collection, the index is for that collection. On that of a keyspace, the person
// chooses which queries it serves.
function creationForm(keyspace, parts, onCreated) {
  const notice = make('div', { class: 'outcome' });
  const create = reporting(notice, async ({ name, fields, scope }) => {
    const definition = {
      // A comma after a backslash is part of a field's name.
      paths: (fields.value.match(/(?:\\.|[^,])+/g) ?? []).map((path) => path.trim()),
      collection: parts[1] && decoded(parts[1]),
      across: scope?.value === 'across',
    };
    const path = `/v1/keyspaces/${parts[0]}/indexes/${encoded(name.value)}`;
    await send(path, { method: 'PUT', body: JSON.stringify(definition) });
    name.form.reset();
    await onCreated();
  });

  const hasScopes = parts.length === 1 && keyspace.layout !== 'key';
  const fields = { required: true, placeholder: 'state, customer.city' };
  const creating = form(
    create,
    labelled('Name', input('name', 'Name of the index', { required: true })),
    labelled('Fields', input('fields', 'Fields of the index', fields)),
    hasScopes && labelled('Serves queries of', choice('scope', SCOPES)),
    make('button', { class: 'quiet' }, 'Create index'),
  );
  return make('div', { class: 'foot' }, creating, notice);
}

function cells({ name, paths, collection, across, ready, progress }) {
  const percent = Math.round(100 * progress);
  const building = [
    make('span', { class: 'bar' }, make('i', { style: `width: ${percent}%` })),
    `building, ${percent}\u00a0%`,
  ];
  const scope = collection ? readable(encoded(collection)) : SCOPES[across ? 'across' : 'each'];
  return [name, make('code', {}, paths.join()), scope, ready ? badge('ready', 'good') : building];
}
