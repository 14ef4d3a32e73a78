// A shopping list that works offline. Each item is a map with a counter and a flag: if two people add one item at
// the same time, the list shows two. The note is a register: if two people write it at the same time, both notes
// stay until a person chooses one.

import { open } from '/shoal/index.js';
import './nodes.js';

const find = (id) => document.getElementById(id);

// If the cluster needs an access token, this page asks the person for one. An application has its own login.
find('login').addEventListener('submit', (event) => {
  event.preventDefault();
  sessionStorage.setItem('shoal-token', event.target.elements.token.value.trim());
  location.reload();
});
const shoal = open({ token: sessionStorage.getItem('shoal-token') ?? undefined });
const groceries = shoal.collection('app/groceries');
shoal.subscribe(showStatus);
showStatus();

groceries.subscribe(showStatus);
const items = groceries.live({ prefix: 'item/' });
const note = groceries.register('note');
items.subscribe(showItems);
note.subscribe(showNote);
await groceries.loaded();
showItems();
showNote();
find('new').querySelector('button').disabled = false;
keepFiles().catch((error) => console.warn('This page will not open without its node:', error));

// The client keeps the data in the browser. To open while its node is away, the page must keep its own files, too.
async function keepFiles() {
  await navigator.serviceWorker.register('/demo/worker.js');
  const loaded = performance.getEntriesByType('resource').map(({ name }) => name);
  const cache = await caches.open('shoal-demo');
  await cache.addAll(['/demo/', ...new Set(loaded.filter((url) => url.startsWith(`${location.origin}/shoal/`)))]);
  await navigator.serviceWorker.ready;
  find('kept').hidden = false;
}

function showStatus() {
  const { state, auth, storage, node, transport, pending } = shoal.status;
  find('login').hidden = auth === 'ok' && groceries.state !== 'forbidden';
  const trouble =
    (auth !== 'ok' && 'Not logged in') ||
    (storage !== 'ok' && 'This browser cannot store changes') ||
    (state !== 'online' && 'Offline: changes are kept in this browser') ||
    (groceries.error && `Not up to date: ${groceries.error.message}`);
  const where = trouble || `Connected to ${node} by ${transport}`;
  const waiting = pending === 0 ? '' : ` · ${pending} waiting to be sent`;
  find('status').textContent = where + waiting;
  find('status').className = trouble ? '' : 'online';
}

find('new').addEventListener('submit', (event) => {
  event.preventDefault();
  // Browsers may delete a page's stored data unless they have promised not to. Some ask the person for that, so
  // wait until there is something to keep.
  if (!shoal.status.persisted) shoal.persist();
  const { what } = event.target.elements;
  groceries.map(`item/${what.value.trim().toLowerCase()}`).counter('wanted').add(1);
  event.target.reset();
});

function showItems() {
  const shown = items.value.filter(({ value }) => value?.wanted > 0);
  find('items').replaceChildren(...shown.map(itemRow));
  find('empty').hidden = shown.length > 0;
}

function itemRow({ key, value: { wanted, bought = false }, pending }) {
  const item = groceries.map(key);
  const flag = item.flag('bought');
  const box = element('input', { type: 'checkbox', checked: bought, onchange: () => (bought ? flag.disable() : flag.enable()) });
  const name = key.slice('item/'.length);
  const row = element('li', { className: `${bought ? 'bought' : ''} ${pending ? 'pending' : ''}` }, [
    element('label', {}, [box, element('span', { textContent: name })]),
    element('button', { textContent: '−', ariaLabel: `One ${name} less`, onclick: () => item.counter('wanted').add(-1) }),
    element('output', { textContent: wanted }),
    element('button', { textContent: '+', ariaLabel: `One ${name} more`, onclick: () => item.counter('wanted').add(1) }),
  ]);
  return row;
}

function showNote() {
  const { siblings } = note;
  if (siblings.length > 1) {
    const rows = siblings.map((text) =>
      element('div', { className: 'sibling' }, [
        element('p', { textContent: text }),
        element('button', { className: 'keep', textContent: 'Keep', onclick: () => note.resolve(() => text) }),
      ]),
    );
    const hint = element('p', { className: 'hint', textContent: 'Written at the same time. Which one stays?' });
    return find('note').replaceChildren(hint, ...rows);
  }
  const known = find('note').querySelector('textarea');
  // Do not replace the text while the person is typing.
  if (known && known === document.activeElement) return;
  const save = (event) => event.target.value !== (note.value ?? '') && note.put(event.target.value);
  const text = element('textarea', { value: note.value ?? '', ariaLabel: 'Note', placeholder: 'A note for everyone', onchange: save });
  find('note').replaceChildren(text);
}

function element(name, properties, children = []) {
  const made = Object.assign(document.createElement(name), properties);
  made.append(...children);
  return made;
}
