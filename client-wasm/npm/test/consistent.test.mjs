// Versioned keys, transactions and locks, against real nodes.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { after, test } from 'node:test';
import { add, addToSet, atomic, open, removeFromSet } from 'shoal-client';
import { commit, lock, snapshot, transaction, versioned } from 'shoal-client/consistent';
import { Cluster } from './cluster.mjs';

const cluster = await Cluster.start();
const shoal = open({ nodes: cluster.url(0) });
after(() => (shoal.close(), cluster.stop()));

test('a key is created once, and replaced only by its version', async () => {
  const key = versioned(shoal, ['core', 'names', '../ada']);
  assert.deepEqual(await key.read(), { value: undefined, version: null, fence: null });
  const first = await key.create({ user: 1 });
  await assert.rejects(key.create({ user: 2 }), { code: 'exists' });

  const second = await key.replace(first, null);
  await assert.rejects(
    key.delete(first),
    (error) => error.code === 'changed' && error.problem.version === second,
  );
  assert.deepEqual(await key.read(), { value: null, version: second, fence: null });
  await key.delete(second);
  assert.ok((await key.create(3)) > second);
  await assert.rejects(versioned(shoal, 'app/names/ada').create(1), /consistent keyspace/);
});

test('a condition that is undefined or null does not make a write unconditional', async () => {
  const at = 'core/names/conditions';
  const key = versioned(shoal, at);
  const version = await key.create(1);
  const { fence } = await key.read();
  const mistakes = [
    () => key.delete(undefined),
    () => key.patch({ a: 1 }, { version: undefined }),
    () => key.patch({ a: 1 }, { where: undefined }),
    () => key.patch({ a: 1 }, { where: null }),
    () => key.add(-5, { least: undefined }),
    async () => key.fenced(fence).put(2),
    async () => key.fenced(undefined).put(2),
    () => transaction(shoal, (tx) => tx.put(at, 2, { fence: undefined })),
    () => transaction(shoal, (tx) => tx.patch(at, { a: 1 }, { where: undefined })),
    () => transaction(shoal, (tx) => tx.add(at, 5, { most: undefined })),
    () => transaction(shoal, (tx) => tx.delete(at, { fence })),
  ];
  for (const mistake of mistakes) await assert.rejects(mistake, { code: 'config' }, `${mistake}`);
  await assert.rejects(key.delete(null), { code: 'exists' });
  assert.equal((await key.read()).version, version);
});

test('concurrent updates and additions all count, also if responses are lost', async (t) => {
  const real = globalThis.fetch;
  let count = 0;
  t.mock.method(globalThis, 'fetch', async (...request) => {
    const response = await real(...request);
    if (++count % 4 === 0) throw new TypeError('lost');
    return response;
  });

  const list = versioned(shoal, 'core/lists/a');
  const stock = versioned(shoal, 'core/stock/a');
  await Promise.all([1, 2, 3].map((item) => list.update((items = []) => [...items, item].sort())));
  assert.deepEqual((await list.read()).value, [1, 2, 3]);

  await stock.add(12);
  const sales = await Promise.allSettled([1, 2, 3, 4, 5, 6].map(() => stock.add(-3, { least: 0 })));
  assert.deepEqual(sales.map(({ value, reason }) => value ?? reason.code).sort(), [
    0,
    3,
    6,
    9,
    'too_little',
    'too_little',
  ]);
  assert.deepEqual([await stock.next(10), await stock.next()], [1, 11]);
});

test('concurrent transfers keep their total and the expiry, and a refusal names its key', async () => {
  const from = 'core/accounts/a';
  const to = ['core', 'accounts', '../b'];
  const expires_at = Date.now() + 3_000_000;
  await versioned(shoal, from).create(30, { expires_at });
  const transfer = async (tx) => {
    const [left, right = 0] = await Promise.all([tx.get(from), tx.get(to)]);
    assert.equal(left + right, 30);
    tx.put(from, left - 10);
    tx.put(to, right + 10);
  };
  await Promise.all([1, 2, 3].map(() => transaction(shoal, transfer, { seconds: 600 })));

  const { unmet } = await commit(shoal, [
    { at: to, add: 1 },
    { at: from, add: -1, least: 0 },
  ]).catch((error) => error);
  assert.deepEqual(
    unmet.map(({ at, code }) => [at, code]),
    [[from, 'too_little']],
  );
  assert.deepEqual(
    (await snapshot(shoal, [from, to])).map(({ value, expiresAt }) => [value, expiresAt]),
    [
      [0, expires_at],
      [30, undefined],
    ],
  );
  await assert.rejects(commit(shoal, [{ at: 'app/accounts/a', put: 1 }]), { code: 'bad_request' });
});

test('a patch edits numbers and arrays, alone and in transactions', async () => {
  const at = 'core/issues/a';
  const issue = versioned(shoal, at);
  await issue.create({ open: true, votes: 1, tags: ['new'] });

  const tags = addToSet('bug', 7).and(removeFromSet('new'));
  await issue.patch({ votes: add(2), tags }, { where: { open: true } });
  await commit(shoal, [{ at, patch: { votes: add(10) } }]);
  await transaction(shoal, (tx) => tx.patch(at, { votes: add(100), open: null }));
  await assert.rejects(issue.patch({ tags: add(1) }), { code: 'not_a_number' });
  assert.deepEqual((await issue.read()).value, { votes: 113, tags: ['bug', 7] });
});

test('a patch replaces an atomic value whole', async () => {
  const order = versioned(shoal, 'core/orders/a');
  await order.create({ state: atomic({ kind: 'paid', cents: 5 }) });
  await order.patch({ state: atomic({ kind: 'lost', why: null }) });
  assert.deepEqual((await order.read()).value, { state: { kind: 'lost', why: null } });
  await assert.rejects(order.patch(atomic({ state: 1 })), /plain value/);
});

test('a watch shows each new version once, and ends with its signal or its client', async () => {
  const key = versioned(shoal, 'core/names/watched');
  const stop = new AbortController();
  const states = key.watch({ seconds: 0.01, signal: stop.signal });
  const next = async () => (await states.next()).value;
  assert.equal((await next()).version, null);

  const version = await key.create('ada');
  assert.ok(Number.isSafeInteger(version));
  assert.deepEqual(await next(), { value: 'ada', version, fence: null });
  const deleted = next();
  await assert.rejects(key.create('bob'), { code: 'exists' });
  await key.delete();
  assert.equal((await deleted).version, null);
  stop.abort();
  assert.ok((await states.next()).done);

  const other = open({ nodes: cluster.url(1) });
  const others = versioned(other, 'core/names/watched').watch({ seconds: 0.01 });
  await others.next();
  await other.close();
  assert.ok((await others.next()).done);
  await assert.rejects(versioned(shoal, 'nowhere/names/a').watch().next(), {
    code: 'unknown_keyspace',
  });
});

test('a lock has one holder, and its token fences the earlier one', async () => {
  const first = await lock(shoal, 'core/locks/a', { seconds: 600, holder: 'first' });
  await assert.rejects(lock(shoal, 'core/locks/a', { wait: false }), { code: 'held' });
  assert.equal(await cluster.run(['get', 'core/locks/a']), '"first"');

  const waiting = lock(shoal, 'core/locks/a', { seconds: 600 });
  await first.release();
  const second = await waiting;
  assert.deepEqual([first.isHeld, second.isHeld], [false, true]);

  const report = versioned(shoal, 'core/reports/a');
  await report.fenced(second.fence).put(2);
  await assert.rejects(report.fenced(first.fence).put(1), { code: 'fenced' });
  await second.release();
});

test('a lease is renewed, and its signal tells when it is lost', async () => {
  const lease = await lock(shoal, 'core/locks/b', { seconds: 12 });
  const key = versioned(shoal, 'core/locks/b');
  while ((await key.read()).version === lease.fence);

  const lost = lease.signal.aborted || once(lease.signal, 'abort');
  await key.delete();
  await lost;
  await assert.rejects(lease.release(), { code: 'not_held' });
});
