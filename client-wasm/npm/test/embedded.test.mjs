// The client that the program contains, against the nodes of that program.
//
// The other tests use a fresh build of the client. The embedded one is renewed only now and then,
// so it can be older than its nodes. If these tests fail after a change of the wire, run
// scripts/prebuilt-web.

import assert from 'node:assert/strict';
import { rmSync } from 'node:fs';
import { after, test } from 'node:test';
import { Cluster, browser, tab, until } from './cluster.mjs';

const cluster = await Cluster.startPlain();
const devices = [];
after(async () => {
  for (const device of devices) {
    await device.close();
    rmSync(device.directory, { recursive: true, force: true });
  }
  await cluster.stop();
});

// Opens a tab in a browser of its own, which shares no replica with the other tests.
async function newDevice(options) {
  const device = await browser();
  devices.push(device);
  return tab(device, cluster.url(0), options);
}

for (const transport of ['webtransport', 'websocket']) {
  test(`the embedded client writes, syncs and queries documents over ${transport}`, async () => {
    const collection = `docs/${transport}`;
    await cluster.run(['put', `${collection}/ada`, '{"city":"Turin"}', '--document']);
    const page = await newDevice({ transport });

    // The first listing arrives, and a write reaches the nodes.
    await page.evaluate(async (collection) => {
      const { add } = await import('/shoal/index.js');
      const team = shoal.documents(collection);
      globalThis.inParis = team.live({ where: { city: 'Paris' } });
      inParis.subscribe(() => {});
      await team.loaded();
      await team.update('ada', { visits: add(1) }).acked;
    }, collection);
    assert.equal(await page.evaluate(() => shoal.status.transport), transport);
    const stored = await cluster.run(['get', `${collection}/ada`]);
    assert.deepEqual(JSON.parse(stored), { city: 'Turin', visits: 1 });

    // The watch reports the write of another client.
    await cluster.run(['patch', `${collection}/ada`, '{"city":"Paris"}']);
    await until(page, () => inParis.value.map((row) => row.visits), [1]);
  });
}

test('the embedded client for servers writes, queries and commits over HTTP', async () => {
  const page = await newDevice();
  const seen = await page.evaluate(async () => {
    const { Client, Operation } = await import('/shoal/server.js');
    const client = new Client(location.origin);

    await client.putDocument('docs/orders/17', { state: 'open' });
    await client.patch('docs/orders/17', { state: 'paid', edits: Operation.counterAdd(1) });
    const paid = [];
    for await (const { value } of client.find('docs/orders', { where: { state: 'paid' } })) {
      paid.push(value);
    }

    const [stock] = await client.commit([{ at: 'core/shelf/lamp', add: 12 }]);
    return { paid, stock: stock.value };
  });
  assert.deepEqual(seen, { paid: [{ state: 'paid', edits: 1 }], stock: 12 });
});
