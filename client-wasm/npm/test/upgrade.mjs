// A page stays open with the client of the program $UPGRADE_FROM while its nodes are upgraded. That
// needs the old program, so only `scripts/test upgrade` runs this file.

import assert from 'node:assert/strict';
import { rmSync } from 'node:fs';
import { test } from 'node:test';
import { Cluster, FILES, browser, connect, freePorts, tab, until } from './cluster.mjs';

test('a page with the old client keeps its unsent writes, and sends them after a reload', async (t) => {
  const old = await Cluster.launch(await freePorts(), [], { program: process.env.UPGRADE_FROM });
  let cluster = old;
  const context = await browser();
  t.after(async () => {
    await context.close();
    rmSync(context.directory, { recursive: true, force: true });
    await cluster.stop();
  });

  // Keep the files of the old client, as a browser's cache or a service worker would.
  const oldFiles = new Map();
  const keep = async (route) => {
    const response = await route.fetch();
    const file = { body: await response.body(), contentType: response.headers()['content-type'] };
    oldFiles.set(route.request().url(), file);
    await route.fulfill(file);
  };
  await context.route(/\.(js|wasm)$/, keep);
  const page = await tab(context, old.url());
  await page.evaluate(async () => {
    globalThis.add = (await import('/shoal/index.js')).add;
    globalThis.notes = await shoal.documents('docs/notes').loaded();
    await notes.insert({ id: 'milk', votes: 10 }).acked;
    await list.counter('clicks').add(1).acked;
  });
  await context.unroute(/\.(js|wasm)$/, keep);

  // The page writes while the nodes are stopped, and after the new ones have refused it.
  await old.halt();
  await until(page, () => shoal.status.state, 'offline');
  await page.evaluate(async () => {
    await notes.update('milk', { votes: add(2) });
    await list.counter('clicks').add(2);
  });
  cluster = await Cluster.launch(old.base, ['--web-dir', FILES], { directory: old.directory });
  const isSettled = () =>
    /protocol versions/.test(shoal.status.problem) || shoal.status.pending === 0;
  await until(page, isSettled, true);
  // A program with the same protocol version has taken the writes.
  const isRefused = await page.evaluate(() => shoal.status.pending > 0);
  t.diagnostic(`the old client says: ${await page.evaluate(() => shoal.status.problem)}`);
  await page.evaluate(() => notes.insert({ id: 'tea', votes: 1 }).then(() => {}));
  assert.deepEqual(await page.evaluate(() => shoal.outbox.rejected), []);
  if (isRefused) {
    assert.equal(await page.evaluate(() => shoal.status.pending), 3);
    assert.equal(await cluster.run(['find', 'docs/notes']), 'milk\t{"votes":10}');
  }

  await page.reload();
  await connect(page);
  await page.evaluate(() => shoal.synced());
  assert.deepEqual(await page.evaluate(() => shoal.outbox.rejected), []);
  assert.equal(await cluster.run(['find', 'docs/notes']), 'milk\t{"votes":12}\ntea\t{"votes":1}');
  assert.equal(await cluster.run(['counter', 'get', 'app/list/clicks']), '3');

  // The old client leaves a store alone that the new one has opened.
  if (isRefused) {
    await context.route(/\.(js|wasm)$/, (route) =>
      route.fulfill(oldFiles.get(route.request().url())),
    );
    await page.reload();
    await assert.rejects(connect(page), /a newer version of this page has changed the store/);
  }
});
