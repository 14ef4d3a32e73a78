// Tests of the choice of a region, with scripted nodes. Those in `eu` respond first.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { KEEP_MS, readAgain } from '../src/replica/own-writes.js';
import { Regions, router } from '../src/replica/regions.js';

function world(t, options) {
  const down = new Set();
  const describe = (first) => {
    const names = [...new Set([first, 'us1', 'ap1', 'eu1', 'eu2', 'eu3'])];
    return {
      nodes: names.map((name) => ({
        name,
        region: name.slice(0, 2),
        alive: !down.has(name),
        webtransport: [],
        websocket: [`ws://${name}`],
      })),
    };
  };
  t.mock.method(globalThis, 'fetch', async ({ host }) => {
    if (!host.startsWith('eu')) await new Promise(setImmediate);
    return { ok: !down.has(host), json: () => describe(host) };
  });
  class Socket {
    constructor(url) {
      queueMicrotask(() => (down.has(new URL(url).host) ? this.onclose() : this.onopen()));
    }
    close() {}
  }
  const regions = new Regions({ ...options, webSocket: Socket });
  const dial = async () => (await regions.dial(describe('us1'), 80)).node.slice(0, 2);
  return { down, regions, dial, check: () => regions.mayReturn(describe('us1')) };
}

test('a page leaves the nearest region when all its nodes fail, and returns after a healthy minute', async (t) => {
  const { down, dial, check } = world(t);
  down.add('eu1').add('eu2');
  assert.equal(await dial(), 'eu');
  down.add('eu3');
  assert.equal(await dial(), 'us');
  for (const back of ['eu1', 'eu2']) {
    down.delete(back);
    for (let count = 0; count < 6; count++) assert.equal(await check(), false);
    assert.equal(await dial(), 'us');
  }
  assert.equal(await check(), true);
  assert.equal(await dial(), 'eu');
});

test('without failover a page stays in the named region', async (t) => {
  const { down, dial } = world(t, { region: 'ap', failover: false });
  assert.equal(await dial(), 'ap');
  down.add('ap1');
  await assert.rejects(dial, { code: 'offline' });
});

test('a page moves to the region of a confined keyspace, and stays there', async (t) => {
  const { regions, dial, check } = world(t);
  await dial();
  assert.ok(regions.refused(['ap']));
  assert.equal(await dial(), 'ap');
  for (let count = 0; count < 8; count++) assert.equal(await check(), false);
});

test('another region is read at `each` until the writes are old, or is stale once in each keyspace', async (t) => {
  t.mock.timers.enable({ apis: ['Date'] });
  const shared = (record) => (values) => Object.assign(record, values);
  const own = { written: shared({ eu: 0 }), settled: shared({}) };
  const read = (keyspace, region, code) =>
    readAgain(own, keyspace, region, () => (code ? Promise.reject({ code }) : 'each')).catch(
      ({ code }) => code,
    );
  assert.deepEqual(
    [await read('a', 'eu'), await read('a', 'us'), await read('a', 'us', 'offline')],
    [undefined, 'each', 'offline'],
  );
  assert.deepEqual(
    [await read('b', 'us', 'unavailable'), await read('b', 'us')],
    ['stale', undefined],
  );
  t.mock.timers.tick(KEEP_MS + 1);
  assert.deepEqual([await read('a', 'us'), await read('a', 'us')], ['each', undefined]);
  own.written({ eu: Date.now() });
  assert.equal(await read('b', 'us'), 'each');
});

test('HTTP requests prefer the region of the connection, and stay in that of a confined keyspace', async (t) => {
  const nodes = ['us', 'eu', 'ap'].map((region) => ({ region, websocket: [`ws://${region}`] }));
  t.mock.method(globalThis, 'fetch', async ({ pathname }) =>
    Response.json({ nodes, regions: ['eu'], confined: pathname.endsWith('/patients') }),
  );
  const http = { urls: ['http://us'], token() {} };
  const saved = { cluster: { nodes: [] } };
  const routeOf = router(http, saved);
  assert.deepEqual(await routeOf('patients'), ['http://eu']);

  saved.cluster = { nodes, region: 'ap' };
  http.urls.push('http://eu', 'http://ap');
  assert.deepEqual(await routeOf('patients'), ['http://eu']);
  assert.deepEqual(await routeOf('shop'), ['http://ap', 'http://us', 'http://eu']);
  assert.deepEqual(await router(http, saved, false)('shop'), ['http://ap']);
});
