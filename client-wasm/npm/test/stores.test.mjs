// Which store a client opens, and to which cluster that belongs.

import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { open as openClient } from 'shoal-client';
import { Cluster, connect, open, tab, until } from './cluster.mjs';

const { cluster, device } = await open();
const other = await Cluster.start();
after(() => other.stop());

// Returns a page whose closed client has left an addition to `key` unsent. Nodes are out of reach
// while `page.isCut`.
async function withUnsent(t, key) {
  const context = await device();
  t.after(() => context.close());
  const page = await tab(context, cluster.url(0));
  await context.route('**/shoal.json', (route) => (page.isCut ? route.abort() : route.continue()));
  page.isCut = true;
  await page.reload();
  await connect(page);
  await page.evaluate(
    (key) =>
      list
        .counter(key)
        .add(1)
        .then(() => shoal.close()),
    key,
  );
  page.isCut = false;
  return page;
}

// Adds 10 with a new client, and returns the counter at its nodes, or the error.
const add = (page, key, options) =>
  page.evaluate(
    async ([key, options]) => {
      const db = (await import('/shoal/index.js')).open(options);
      const counter = db.collection('app/list', { keep: false }).counter(key);
      return counter
        .add(10)
        .acked.then(() => db.synced())
        .then(
          () => counter.get(),
          ({ code, message }) => `${code}: ${message}`,
        )
        .finally(() => db.close());
    },
    [key, options],
  );

test('unsent writes arrive after the nodes of a page were replaced', async (t) => {
  const page = await withUnsent(t, 'moved');
  assert.equal(await add(page, 'moved', { nodes: cluster.url(1) }), 11);

  page.isCut = true;
  await connect(page, { nodes: cluster.url(2) });
  await page.evaluate(() => list.counter('moved').add(1));
  page.isCut = false;
  await page.evaluate(() => shoal.synced());
  assert.equal(await cluster.run(['counter', 'get', 'app/list/moved']), '12');
});

test('another cluster needs another name, and neither gets the writes of the other', async (t) => {
  const page = await withUnsent(t, 'two');
  const nodes = other.url();
  assert.match(`${await add(page, 'two', { nodes })}`, /^config: .*`name`/);
  await connect(page);
  for (const nodes of [other.url(), 'http://127.0.0.1:1'])
    assert.match(`${await add(page, 'two', { nodes })}`, /^config: .*`name`/);
  assert.equal(await add(page, 'two', { nodes, name: 'other' }), 10);
  assert.equal(await add(page, 'two', { nodes, storage: 'memory' }), 20);
  await page.evaluate(() => shoal.synced());
  assert.equal(await cluster.run(['counter', 'get', 'app/list/two']), '1');
});

test('of two clusters that a page opens at its first start, one is refused', async () => {
  const page = await tab(await device(), cluster.url(0), { storage: 'memory' });
  const results = await Promise.all(
    [cluster, other].map((one) => add(page, 'first', { nodes: one.url() })),
  );
  assert.match(results.sort().join(), /^10,config: .*`name`/);
});

test('a page that opens another cluster without a network connects to neither', async (t) => {
  const page = await withUnsent(t, 'cut');
  page.isCut = true;
  await connect(page, { nodes: other.url() });
  page.isCut = false;
  await until(
    page,
    () => /another cluster/.test(shoal.status.problem) || shoal.status.state === 'online',
    true,
  );
  assert.deepEqual(await page.evaluate(() => [shoal.status.state, shoal.status.pending]), [
    'offline',
    1,
  ]);
});

test('a process of Node.js opens two clusters without names', async (t) => {
  for (const one of [cluster, other]) {
    const db = openClient({ nodes: one.url() });
    t.after(() => db.close());
    await db.collection('app/list').counter('node').add(1).acked;
    assert.equal(await one.run(['counter', 'get', 'app/list/node']), '1');
  }
});
