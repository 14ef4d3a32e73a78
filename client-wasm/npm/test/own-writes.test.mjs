// Own writes in Chromium, with the real nodes n1 in `eu` and n2 in `us`.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { open, tab } from './cluster.mjs';

const { cluster, device } = await open('--regions', 'eu,us', '--nodes', '2');

const put = (page, key) =>
  page.evaluate(
    (key) => shoal.collection('app/far', { keep: false }).register(key).put(1).acked,
    key,
  );
const get = (page, key) =>
  page.evaluate(
    (key) =>
      shoal
        .collection('app/far', { keep: false })
        .register(key)
        .get()
        .catch(({ code }) => code),
    key,
  );
const find = (page) =>
  page.evaluate(() =>
    shoal
      .collection('app/far', { keep: false })
      .find({})
      .then(
        ({ rows }) => rows.map(({ key }) => key).join(),
        ({ code }) => code,
      ),
  );
const askBelow = (page, method) =>
  page.evaluate(
    async (method) =>
      (await import('/shoal/below.js'))
        .below(shoal, 'app/far')
        [method]()
        .catch(({ code }) => code),
    method,
  );

test('another region shows the writes of other tabs and of closed ones, or is stale once', async () => {
  const context = await device();
  const writer = await tab(context, cluster.url(), { region: 'eu' });
  const reader = await tab(context, cluster.url(), { region: 'eu' });
  // Only queries and listings move.
  for (const path of ['query/**', 'keyspaces/app/collections*'])
    await reader.route(`${cluster.url()}/v1/${path}`, (route) => route.abort());
  await put(writer, 'a');
  assert.equal(await find(reader), 'a');
  assert.equal(await askBelow(reader, 'count'), 1);
  assert.deepEqual(await askBelow(reader, 'collections'), ['far']);

  await cluster.run(['dev', 'isolate', 'n1']);
  await put(writer, 'b');
  assert.equal(await find(writer), 'a,b');
  assert.equal(await find(reader), 'stale');
  assert.notEqual(await find(reader), 'stale');
  for (const method of ['find', 'count', 'collections']) {
    await put(writer, method);
    assert.equal(await askBelow(reader, method), 'stale', method);
    assert.notEqual(await askBelow(reader, method), 'stale', method);
  }

  await put(writer, 'c');
  for (const page of [reader, writer]) await page.close();
  const later = await tab(context, cluster.url(), { region: 'us' });
  assert.equal(await get(later, 'c'), 'stale');
  assert.notEqual(await get(later, 'c'), 'stale');
});
