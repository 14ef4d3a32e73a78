// Tests of the connection to a node: the choice of a node and a transport, and reconnecting.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { NODES, connect, open, tab, until } from './cluster.mjs';

const { cluster, device, pull, plug } = await open();

test('a stream of writes survives the death of the node it goes to, each counted once', async () => {
  const page = await tab(await device(), cluster.url(0));
  const node = await page.evaluate(() => shoal.status.node);
  const writing = page.evaluate(async () => {
    const acked = [];
    for (let count = 0; count < 300; count += 1) {
      const write = list.counter('stream').add(1);
      acked.push(write.acked);
      await write;
    }
    await Promise.all(acked);
    return list.counter('stream').value;
  });
  await until(page, () => list.counter('stream').value > 50, true);
  const restarted = cluster.kill(node);
  assert.equal(await writing, 300);
  await restarted;
  assert.equal(await cluster.run(['counter', 'get', 'app/list/stream']), '300');
});

test('the client leaves a node that does not respond for another one', async () => {
  const page = await tab(await device(), cluster.url(0));
  const node = await page.evaluate(() => shoal.status.node);
  pull(node);
  await page.evaluate(() => list.counter('still').add(1).acked);
  assert.notEqual(await page.evaluate(() => shoal.status.node), node);
  plug(node);
});

test('a page whose clock is ten minutes fast writes registers with the time of the nodes', async () => {
  const context = await device();
  await context.addInitScript(() => {
    const now = Date.now;
    Date.now = () => now() + 600_000;
  });
  const page = await tab(context, cluster.url(0));
  await page.evaluate(() => list.register('clock').put('fast').acked);
  assert.equal(await cluster.run(['get', 'app/list/clock']), '"fast"');
});

test('without a response over WebTransport the client uses a WebSocket within 2 s, also when it changes the node', async () => {
  const context = await device();
  await context.addInitScript(() => {
    const never = new Promise(() => {});
    globalThis.tried = 0;
    globalThis.WebTransport = class {
      constructor() {
        globalThis.tried += 1;
      }
      ready = never;
      closed = never;
      close() {}
    };
  });
  // The page's clock stands still, except for those 2 s.
  const page = await context.newPage();
  await page.clock.install();
  await page.goto(`${cluster.url(0)}/shoal/demo/blank.html`);
  await page.clock.pauseAt(Date.now() + 60_000);
  const connected = connect(page);
  await until(page, () => globalThis.tried > 0, true);
  await page.clock.runFor(2000);
  await until(page, () => globalThis.shoal?.status.transport, 'websocket');
  await page.clock.resume();
  await connected;
  const { node } = await page.evaluate(() => shoal.status);
  const restarted = cluster.kill(node);
  await page.evaluate(() => list.counter('websocket').add(1).acked);
  await restarted;
  assert.equal(await cluster.run(['counter', 'get', 'app/list/websocket']), '1');
});

test('after a change of certificates the client asks the cluster for the new hashes', async () => {
  const context = await device();
  let isOld = true;
  await context.route('**/shoal.json', async (route) => {
    const response = await route.fetch().catch(() => null);
    if (!response) return route.abort();
    const cluster = await response.json();
    if (isOld) cluster.certificate_hashes = ['00'.repeat(32)];
    // After a slow handshake the client would stay with a WebSocket. No process listens on this
    // port.
    else for (const node of cluster.nodes) node.websocket = ['ws://127.0.0.1:9/'];
    await route.fulfill({ response, json: cluster });
  });
  const page = await tab(context, cluster.url(0));
  assert.equal(await page.evaluate(() => shoal.status.transport), 'websocket');
  isOld = false;
  const restarted = cluster.kill(await page.evaluate(() => shoal.status.node));
  await until(page, () => shoal.status.transport, 'webtransport');
  await restarted;
});

test('the client fetches a new token before the old one expires', async () => {
  const page = await tab(await device(), cluster.url(0));
  const calls = await page.evaluate(async () => {
    const { open } = await import('/shoal/index.js');
    let calls = 0;
    const token = async () => {
      calls += 1;
      const claims = btoa(JSON.stringify({ exp: Date.now() / 1000 + (calls === 1 ? 2 : 3600) }));
      return `head.${claims}.proof`;
    };
    const other = open({ account: 'token', token });
    await other.until(() => calls === 2 && other.status.state === 'online');
    other.close();
    return calls;
  });
  assert.equal(calls, 2);
});

// Changes the cluster's description on its way to the pages.
async function retold(context, change) {
  await context.route('**/shoal.json', async (route) => {
    const response = await route.fetch().catch(() => null);
    if (!response) return route.abort();
    const told = await response.json();
    change(told);
    await route.fulfill({ response, json: told });
  });
}

test('a page that can reach only one node returns to it after its restart', async () => {
  const context = await device();
  await retold(context, ({ nodes }) => {
    // No process listens on this port.
    for (const node of nodes)
      if (node.name !== 'n1') {
        node.websocket = ['ws://127.0.0.1:9/'];
        node.webtransport = [];
      }
  });
  const page = await tab(context, cluster.url(0));
  assert.equal(await page.evaluate(() => shoal.status.node), 'n1');
  // The page listens itself, because polling can miss the short time without a connection.
  await page.evaluate(
    () => void (globalThis.lost = shoal.until(() => shoal.status.state !== 'online')),
  );
  const restarted = cluster.kill('n1');
  await page.evaluate(() => lost);
  await page.evaluate(() => list.counter('alone').add(1).acked);
  assert.equal(await page.evaluate(() => shoal.status.node), 'n1');
  await restarted;
});

test('two nodes are dialled, and the one that responds first is kept', async () => {
  const context = await device();
  await context.addInitScript(() => {
    globalThis.sockets = [];
    globalThis.WebSocket = class extends WebSocket {
      constructor(...about) {
        super(...about);
        sockets.push(this);
      }
      // The first socket reports only later that it is open.
      set onopen(hear) {
        super.onopen = sockets[0] === this ? () => (globalThis.open = hear) : hear;
      }
    };
  });
  const page = await tab(context, cluster.url(0), { transport: 'websocket' });
  await until(page, () => typeof globalThis.open, 'function');
  const { OPEN, CLOSED } = await page.evaluate(
    () => (globalThis.open(), { OPEN: WebSocket.OPEN, CLOSED: WebSocket.CLOSED }),
  );
  await until(page, () => sockets.map(({ readyState }) => readyState), [CLOSED, OPEN]);
  const [kept, { nodes }] = await page.evaluate(async () => [
    sockets[1].url,
    await (await fetch('/shoal.json')).json(),
  ]);
  const { node } = await page.evaluate(() => shoal.status);
  assert.ok(
    nodes.find(({ name }) => name === node).websocket.includes(kept),
    `${node} is not at ${kept}`,
  );
});

test('a large value is sent over a slow line on one connection', async () => {
  const context = await device();
  await context.addInitScript(() => {
    globalThis.sockets = 0;
    globalThis.waiting = [];
    // A line that sends one message for each call of `next`.
    globalThis.WebSocket = class extends WebSocket {
      constructor(...about) {
        super(...about);
        globalThis.sockets += 1;
      }
      send(bytes) {
        globalThis.isSlow ? waiting.push([this, bytes]) : super.send(bytes);
      }
      get bufferedAmount() {
        return waiting.reduce((sum, [, bytes]) => sum + bytes.length, 0);
      }
      static next() {
        const [socket, bytes] = waiting.shift();
        super.prototype.send.call(socket, bytes);
      }
    };
  });
  const page = await context.newPage();
  await page.clock.install();
  await page.goto(`${cluster.url(0)}/shoal/demo/blank.html`);
  await connect(page, { transport: 'websocket' });
  const before = await page.evaluate(() => {
    globalThis.isSlow = true;
    globalThis.isAcked = false;
    list
      .register('large')
      .put('x'.repeat(1_000_000))
      .acked.then(() => (globalThis.isAcked = true));
    return sockets;
  });
  await until(page, () => waiting.length > 10, true);
  while (await page.evaluate(() => waiting.length > 0)) {
    await page.clock.runFor(2500);
    await page.evaluate(() => WebSocket.next());
  }
  await until(page, () => isAcked, true);
  assert.equal(await page.evaluate(() => sockets), before);
});

test('the client sends nothing to another cluster at the same address', async () => {
  const context = await device();
  let isOther = false;
  await retold(context, (told) => {
    if (isOther) told.cluster = 'another';
  });
  const page = await tab(context, cluster.url(0));
  isOther = true;
  const restarted = cluster.kill(await page.evaluate(() => shoal.status.node));
  await until(page, () => /another cluster/.test(shoal.status.problem), true);
  await page.evaluate(() => list.counter('ours').add(1));
  assert.equal(await page.evaluate(() => shoal.status.pending), 1);
  isOther = false;
  await page.evaluate(() => shoal.synced());
  assert.deepEqual(
    await page.evaluate(() => [list.counter('ours').value, shoal.outbox.rejected.length]),
    [1, 0],
  );
  await restarted;
});

test('a request that is made without a connection is served over the next one', async () => {
  const page = await tab(await device(), cluster.url(0));
  await cluster.run(['put', 'app/elsewhere/key', '"there"']);
  await page.evaluate(() => {
    globalThis.read = shoal
      .until(() => shoal.status.state !== 'online')
      .then(() => shoal.collection('app/elsewhere', { keep: false }).register('key').get());
  });
  const restarted = cluster.kill(await page.evaluate(() => shoal.status.node));
  assert.equal(await page.evaluate(() => read), 'there');
  await restarted;
});
