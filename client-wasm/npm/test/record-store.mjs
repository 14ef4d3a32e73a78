// Prints a browser's store with unsent writes, for tests/fixtures/make-killed. The client is the
// one that the node at the given URL serves. `fixtures.test.mjs` opens the result.

import { rmSync } from 'node:fs';
import { browser, tab, until } from './cluster.mjs';
import { saveOrigin } from './stored.mjs';

const [url] = process.argv.slice(2);
// Standard output is for the store.
console.log = console.error;

// Returns whether the nodes have the addition whose response gets lost.
async function hasLastAddition() {
  const response = await fetch(`${url}/v1/data/docs/notes/sent?as=document`);
  return (await response.json()).value?.votes === 16;
}

// The network of the page: `up` or `down`. Responses are lost once the nodes have that addition.
let network = 'up';
const sockets = [];
const context = await browser();
await context.route('**/shoal.json', (route) =>
  network === 'down' ? route.abort() : route.continue(),
);
await context.routeWebSocket(/./, (socket) => {
  if (network !== 'up') return socket.close();
  sockets.push(socket);
  let passed = Promise.resolve();
  socket.connectToServer().onMessage((message) => {
    passed = passed.then(async () => (await hasLastAddition()) || socket.send(message));
  });
});
const page = await tab(context, url, { transport: 'websocket' });

// Acknowledged writes, which leave totals in the session, and a rejected one.
await page.evaluate(async () => {
  globalThis.edits = await import('/shoal/index.js');
  globalThis.notes = await shoal.documents('docs/notes').loaded();
  for (const id of ['edited', 'replaced', 'deleted', 'sent']) {
    await notes.insert({ id, title: 'Milk', votes: 10, tags: ['a', 'b'] }).acked;
    await notes.update(id, { votes: edits.add(1) }).acked;
  }
  await list.counter('clicks').add(1).acked;
  const posts = shoal.collection('app/posts', { keep: false });
  await posts
    .counter('edited')
    .add(9)
    .acked.catch(() => {});
});
await until(page, () => shoal.outbox.rejected.map(({ code }) => code), ['wrong_type']);

// The nodes store this addition, but the page never learns that.
await page.evaluate(() => notes.update('sent', { votes: edits.add(5) }).then(() => {}));
while (!(await hasLastAddition()));

network = 'down';
for (const socket of sockets) await socket.close();
await until(page, () => shoal.status.state, 'offline');
await page.evaluate(async () => {
  const { add, addToSet, removeFromSet } = edits;
  await notes.insert({ id: 'new', title: 'Tea', votes: 1 });
  await notes.insert({ id: 'replaced', title: 'Bread', votes: 50, tags: ['x'] });
  await notes.update('edited', { title: 'Oat milk', votes: add(2), tags: addToSet('c') });
  await notes.update('edited', { tags: removeFromSet('a') });
  await notes.delete('deleted');
  await list.counter('clicks').add(2);
  await list.set('shops').add('Turin');
  await list.register('motto').put('offline');
  // The client has never seen this keyspace, so the write waits in the inbox.
  await shoal.collection('lww/settings', { keep: false }).register('theme').put('dark');
  await shoal.close();
});

process.stdout.write(`${JSON.stringify({ url, ...(await saveOrigin(page)) }, null, 1)}\n`);
await context.close();
rmSync(context.directory, { recursive: true, force: true });
