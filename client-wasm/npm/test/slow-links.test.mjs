// Large values on a narrow link between a client and a real node. balancing.json has the timers of
// the client for servers in detail.

import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { test } from 'node:test';
import { Client } from 'shoal-client/server';
import { open, tab } from './cluster.mjs';
import { NarrowLink } from './narrow-link.mjs';

// With one node behind all addresses, none of them is late, also on a busy machine.
const { cluster, device } = await open('--nodes', '1');
const VALUE_BYTES = 400_000;

const newValue = () => randomBytes(VALUE_BYTES / 2).toString('hex');

function newLink(t, bitsPerSecond) {
  const link = new NarrowLink(bitsPerSecond);
  t.after(() => link.close());
  return link;
}

// Checks that `work` moves one value in a direction of a link, and not much more.
async function assertOneCopy(direction, work) {
  const before = direction.bytesCount;
  await work();
  const copies = (direction.bytesCount - before) / VALUE_BYTES;
  assert.ok(copies >= 1 && copies < 1.4, `${copies} copies`);
}

for (const [name, options] of Object.entries({ 'node:http': {}, fetch: { fetch } })) {
  test(`a server sends and gets a large value once, with ${name}`, async (t) => {
    const link = newLink(t, 2_000_000);
    const urlOf = async () => `http://127.0.0.1:${await link.to(cluster.base)}`;
    const client = new Client([await urlOf(), await urlOf()], { ...options, timeoutMs: 300_000 });
    await client.put('cache/small', 1);

    const value = newValue();
    await assertOneCopy(link.up, () => client.put('cache/large', value));
    await assertOneCopy(link.down, async () => {
      assert.equal((await client.get('cache/large')).value, value);
    });
  });
}

test('a page keeps its WebSocket while a large write arrives slowly', async (t) => {
  const link = newLink(t, 100_000_000);
  const url = `http://127.0.0.1:${await link.to(cluster.base)}`;
  const page = await tab(await device(), url, { transport: 'websocket' });
  let socketsCount = 0;
  page.on('websocket', () => socketsCount++);

  // The kernel takes the whole value at once. It then needs twice the time that a page waits for a
  // silent node.
  link.bitsPerSecond = 220_000;
  const write = (value) => globalThis.shoal.collection('app/page').register('k').put(value).acked;
  await assertOneCopy(link.up, () => page.evaluate(write, newValue()));
  assert.equal(socketsCount, 0);
  await page.close();
});
