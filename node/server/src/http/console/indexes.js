// The indexes of a keyspace, or those that cover a collection, with the progress of their builds.

import { encoded, fetchJson, readable } from './api.js';
import { badge, card, make, problem, remark, table, update } from './dom.js';

// Each request asks all nodes, so a list without a build is read less often.
const BUILDING_EVERY_MS = 2000;
const READY_EVERY_MS = 10000;

// Appends the list to a page, and keeps it current until the page is left.
export async function showIndexes(page, parts) {
  const list = make('div', { id: 'indexes' });
  page.append(card('Indexes', list));
  const covers = ({ collection }) =>
    !collection ||
    !parts[1] ||
    `${readable(parts[1])}/`.startsWith(`${readable(encoded(collection))}/`);

  for (let indexes = []; list.isConnected; await pause(indexes)) {
    if (document.hidden) continue;
    try {
      indexes = (await fetchJson(`/v1/keyspaces/${parts[0]}/indexes`)).filter(covers);
      update(
        list,
        indexes.length > 0
          ? table(['Name', 'Fields', 'Serves queries of', 'State'], indexes.map(cells))
          : advice(parts),
      );
    } catch (error) {
      update(list, problem(error));
      // The node logs each refusal.
      if ([401, 403].includes(error.status)) return;
    }
  }
}

const pause = (indexes) =>
  new Promise((done) =>
    setTimeout(done, indexes.every(({ ready }) => ready) ? READY_EVERY_MS : BUILDING_EVERY_MS),
  );

function advice(parts) {
  // Clients choose the names of collections, so these must not mean anything to a shell.
  const scope = parts.every((part) => /^[\w.%-]+$/.test(part))
    ? parts.join('/')
    : 'KEYSPACE/COLLECTION';
  return remark(
    'There is no index here, so a query reads the keys in order. Create one with ',
    make('code', {}, `shoal index create ${scope} FIELD`),
    '.',
  );
}

function cells({ name, paths, collection, across, ready, progress }) {
  const percent = Math.round(100 * progress);
  const building = [
    make('span', { class: 'bar' }, make('i', { style: `width: ${percent}%` })),
    `building, ${percent}\u00a0%`,
  ];
  const scope = collection
    ? readable(encoded(collection))
    : across
      ? 'the whole keyspace'
      : 'each collection';
  return [name, make('code', {}, paths.join()), scope, ready ? badge('ready', 'good') : building];
}
