// Documents and queries without a browser: two replicas and a node in memory.

import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { add, addToSet, removeFromSet } from 'shoal-client';
import { sandbox } from 'shoal-client/testing';

const { replicas: [ada, ben], close } = await sandbox();
after(close);

const collection = async (shoal, name, keyspace = 'docs') => (await shoal.keyspace(keyspace)).collection(name);
const both = (...place) => Promise.all([ada, ben].map(async (shoal) => (await collection(shoal, ...place)).sync()));
const keys = (rows) => rows.map(({ key }) => key);

// Lets Ada write offline and Ben online, and waits until Ada has both.
async function concurrently(here, byAda, byBen) {
  await ada.offline();
  await byAda();
  await byBen().acked;
  await ada.online();
  await ada.synced();
  await here.until(() => here.state === 'live');
}

test('patches follow the examples of RFC 7396, whether the collection is kept or not', async () => {
  const examples = [
    [{ a: 'b' }, { a: 'c' }, { a: 'c' }],
    [{ a: 'b' }, { b: 'c' }, { a: 'b', b: 'c' }],
    [{ a: 'b' }, { a: null }, {}],
    [{ a: 'b', b: 'c' }, { a: null }, { b: 'c' }],
    [{ a: ['b'] }, { a: 'c' }, { a: 'c' }],
    [{ a: 'c' }, { a: ['b'] }, { a: ['b'] }],
    [{ a: { b: 'c' } }, { a: { b: 'd', c: null } }, { a: { b: 'd' } }],
    [{ a: [{ b: 'c' }] }, { a: [1] }, { a: [1] }],
    [{ e: null }, { a: 1 }, { e: null, a: 1 }],
    // Unlike in the RFC, a patch leaves no object without fields.
    [{}, { a: { bb: { ccc: null } } }, {}],
    [{ a: 1, b: { c: 1 } }, { a: { c: 1 }, b: 1 }, { a: { c: 1 }, b: 1 }],
  ];
  for (const keyspace of ['docs', 'app']) {
    for (const list of [await (await collection(ada, 'kept', keyspace)).sync(), await collection(ada, 'not kept', keyspace)]) {
      const document = list.document('one');
      for (const [target, patch, result] of examples) {
        document.put(target);
        const { acked } = document.patch(patch);
        assert.deepEqual(await document.get(), result);
        await acked;
        assert.deepEqual((await list.find({}, { fromNodes: true })).rows, [{ key: 'one', value: result, pending: false }]);
      }
      await document.delete().acked;
      assert.equal(await document.get(), null);
    }
  }
});

test('a document is read as it was written, and what is not JSON is refused', async () => {
  const [here, there] = await both('exact');
  const value = { id: 2n ** 63n + 1n, ids: [-(2n ** 53n) - 1n, 1e20, '", 12345678901234567890'], none: null, empty: {}, ['__proto__']: { '': 1 } };
  const [document, copy] = [here.document('a'), there.document('a')];
  await document.put({ ...value, skipped: undefined });
  await copy.until(() => copy.value);
  assert.deepEqual(copy.value, value);

  for (const wrong of [null, [], 'text', add(1), { a: new Set() }, { a: Uint8Array.of(1) }, { a: [add(1)] }]) {
    assert.throws(() => document.patch(wrong), { code: 'bad_request' });
  }
  await assert.rejects(document.patch({ ...Array(257).fill(1) }), { code: 'bad_request' });
  await here.register('plain').put({ a: 1 });
  await assert.rejects(here.document('plain').patch({ a: 2 }), { code: 'wrong_type' });
  assert.deepEqual([document.value, here.document('plain').value], [value, { a: 1 }]);
});

test('concurrent additions stay when a document is read, changed and put back', async () => {
  const [here, there] = await both('votes');
  const [issue, theirs] = [here.document('1'), there.document('1')];
  await issue.put({ title: 'a', votes: 10, tags: ['new'] });
  await issue.patch({ votes: add(1), tags: addToSet('bug').and(removeFromSet('new')) }).acked;
  await theirs.until(() => theirs.value?.votes === 11);

  const read = Object.assign(await issue.get(), { title: 'b' });
  assert.equal(issue.value.title, 'a');
  await concurrently(here, () => issue.put(read), () => theirs.patch({ votes: add(2), tags: addToSet('ui') }));
  assert.deepEqual(issue.value, { title: 'b', votes: 13, tags: ['bug', 'ui'] });
});

test('an offline vote does not revive a deleted issue, and a refused patch is listed with its fields', async () => {
  const [here, there] = await both('issues');
  const issue = here.document('1');
  await there.document('1').put({ title: 'a' });
  await issue.until(() => issue.value);
  await concurrently(here, () => issue.patch({ votes: add(1) }), () => there.document('1').delete());
  assert.deepEqual([issue.value, await here.count(), await there.count({}, { fromNodes: true })], [null, 0, 0]);
  await assert.rejects(issue.patch({ votes: add(1) }), { code: 'not_found' });

  await assert.rejects((await collection(ada, 'unknown')).document('1').patch({ a: { b: 1 }, c: null }).acked, { code: 'not_found' });
  assert.deepEqual(ada.outbox.rejected.map(({ operation, value }) => [operation, value]), [['patch; a: b: put 1; c: delete', { a: { b: 1 } }]]);
});

test('siblings of a field are listed, and found by each of their values', async () => {
  const [here, there] = await both('siblings', 'app');
  const document = here.document('1');
  await concurrently(here, () => document.patch({ 'a.b': 1 }), () => there.document('1').patch({ 'a.b': 2 }));
  assert.deepEqual(document.conflicts['a\\.b'].toSorted(), [1, 2]);
  for (const value of [1, 2]) assert.equal(await here.count({ where: { 'a\\.b': value } }), 1);
  await document.patch({ 'a.b': 3 });
  assert.equal(document.conflicts, undefined);
});

test('a live query follows pending writes, and always equals a new one', async () => {
  const [here] = await both('live', 'app');
  const query = { where: { due: { lt: 8 } }, reverse: true, limit: 3 };
  const live = here.live(query);
  await ada.offline();
  for (let step = 0; step < 100; step++) {
    const document = here.document(`k${step % 7}`);
    await (step % 5 ? document.patch({ due: (step * step) % 11 }) : document.delete());
    const { rows, cursor, fromCache } = await here.find(query);
    assert.deepEqual([live.value, live.value.cursor, fromCache], [rows, cursor, true]);
  }
  assert.ok(live.value.length === 3 && live.value.every(({ pending }) => pending));
  await assert.rejects((await collection(ada, 'elsewhere')).find(), { code: 'not_available_offline' });
  await ada.online();
});

test('a keyspace is paged through by collection and key', async () => {
  const shop = await ada.keyspace('shop');
  for (const [name, key] of ['b1', 'a2', 'a3']) await shop.collection(name).document(key).put({}).acked;
  const { rows, cursor } = await shop.find({ limit: 2 });
  assert.deepEqual([keys(rows), (await shop.find({ cursor })).rows[0].collection, await shop.count()], [['2', '3'], 'b', 3]);
  for (const wrong of [{ cursor, order: 'a' }, { cursor: '!' }, { cursor }]) {
    assert.throws(() => shop.collection('b').live(wrong), { code: 'bad_request' });
  }
  await assert.rejects(shop.find({ where: { owner: undefined } }), { code: 'bad_query' });
});

test('a document that was never read is deleted', async () => {
  const theirs = (await collection(ben, 'unread')).document('1');
  await theirs.put({ a: 1 }).acked;
  await (await collection(ada, 'unread')).document('1').delete().acked;
  assert.equal(await theirs.get(), null);
});
