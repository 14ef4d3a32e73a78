// The package in Node.js: imported by its name, through its exports, without a browser.

import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { open } from 'shoal-client';
import { sandbox } from 'shoal-client/testing';
import init, { traces } from '../dist/sandbox.js';
import { Cluster } from './cluster.mjs';

test('a program in Node.js is a replica in memory', async () => {
  const cluster = await Cluster.start();
  const shoal = open({ nodes: cluster.url(0) });
  const list = await shoal.collection('app/node').loaded();
  await list.counter('runs').add(2).acked;
  assert.equal(shoal.status.transport, 'websocket');
  assert.equal(await cluster.run(['counter', 'get', 'app/node/runs']), '2');
  const large = 'more than one message of a WebSocket holds, '.repeat(5_000);
  await list.register('large').put(large).acked;
  assert.equal(await cluster.run(['get', 'app/node/large']), JSON.stringify(large));
  shoal.close();
  await cluster.stop();
});

test('a crowded key takes the writes of a further session at least once, in their order', async () => {
  const cluster = await Cluster.start();
  const post = async (path, body, headers) =>
    (await fetch(`${cluster.url(0)}/v1/${path}`, { method: 'POST', body, headers })).json();
  for (let visitor = 0; visitor < 200; visitor++) {
    const headers = { 'shoal-session': `${(await post('sessions')).session}:1` };
    await post('data/app/page/likes?w=3', '{"counter_add":1}', headers);
    await post('data/app/page/fans?w=3', '{"set_add":"ada"}', headers);
  }

  const shoal = open({ nodes: cluster.url(0) });
  const page = await shoal.collection('app/page').loaded();
  assert.deepEqual(await page.counter('other').add(1).acked, { atLeastOnce: false });
  assert.deepEqual(await page.counter('likes').add(1).acked, { atLeastOnce: true });
  assert.equal(page.counter('likes').value, 201);
  assert.equal(await cluster.run(['counter', 'get', 'app/page/likes']), '201');

  const fans = page.set('fans');
  await Promise.all(
    [fans.add('bob'), fans.remove('bob'), fans.remove('ada'), fans.add('cy')].map(
      ({ acked }) => acked,
    ),
  );
  assert.equal(await cluster.run(['get', 'app/page/fans']), '["cy"]');
  shoal.close();
  await cluster.stop();
});

test('after a keyspace was dropped and created again the client uses the new one, without the writes in between', async () => {
  const cluster = await Cluster.start();
  const make = () => cluster.run(['keyspace', 'create', 'shop', '--conflict', 'siblings']);
  await make();
  const shoal = open({ nodes: cluster.url(0) });
  const stock = await shoal.collection('shop/stock').loaded();
  await stock.counter('old').add(1).acked;

  await cluster.run(['keyspace', 'drop', 'shop', '--yes']);
  await stock.counter('old').until(() => stock.counter('old').value === undefined);
  await assert.rejects(stock.loaded(), { code: 'keyspace_gone' });
  assert.equal(stock.state, 'gone');
  assert.equal(
    await stock
      .counter('lost')
      .add(5)
      .acked.catch(({ code }) => code),
    'keyspace_gone',
  );
  assert.deepEqual(
    shoal.outbox.rejected.map(({ key, value }) => [key, value]),
    [['lost', 5]],
  );
  assert.equal(
    await shoal
      .collection('shop/other', { keep: false })
      .flag('x')
      .get()
      .catch(({ code }) => code),
    'unknown_keyspace',
  );

  await make();
  await cluster.run(['counter', 'add', 'shop/stock/new', '2']);
  await stock.live().until(() => stock.live().value.length > 0);
  assert.deepEqual(stock.live().value, [{ key: 'new', value: 2, pending: false }]);
  assert.equal(await shoal.collection('shop/other', { keep: false }).flag('x').get(), false);
  shoal.close();
  await cluster.stop();
});

test('a sandbox has replicas that go offline and merge when they are back', async () => {
  const {
    replicas: [ada, ben],
    close,
  } = await sandbox();
  const [first, second] = await Promise.all(
    [ada, ben].map(async (shoal) => shoal.collection('app/list').loaded()),
  );
  await ada.offline();
  await first.register('note').put('by ada');
  await first.counter('milk').add(1);
  await second.register('note').put('by ben').acked;
  await second.counter('milk').add(2).acked;
  assert.deepEqual([first.counter('milk').value, ada.status.pending], [1, 2]);
  assert.equal(first.map('none').counter('constructor').value, 0);
  await ada.online();
  await ada.synced();
  for (const list of [first, second]) {
    await list.counter('milk').until(() => list.counter('milk').value === 3);
    await list.register('note').until(() => list.register('note').siblings.length === 2);
  }
  await first.register('note').resolve((notes) => notes.sort().join(' and ')).acked;
  await second.register('note').until(() => second.register('note').value === 'by ada and by ben');
  close();
});

test('ten thousand random histories end with the same bytes in WebAssembly and natively', async () => {
  await init({
    module_or_path: readFileSync(join(import.meta.dirname, '../dist/sandbox_bg.wasm')),
  });
  const written = readFileSync(join(import.meta.dirname, '../../src/traces.txt'), 'utf8')
    .trim()
    .split('\n');
  assert.equal(written.length, 100);
  assert.deepEqual(
    written.map((_, group) => traces(group)),
    written,
  );
});
