// Transactions and lifetimes, with scripted nodes. client-py/tests/test_transactions.py describes
// the shared cases.

import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';
import { commit, snapshot, transaction, versioned } from '../src/consistent.js';

const cases = JSON.parse(
  readFileSync(new URL('../../../client-py/tests/transactions.json', import.meta.url)),
);

// Returns a client whose nodes give these responses, and whose clock stands still. It notes the
// requests in `sent`, except those for turns, which are all granted.
function start(t, ...responses) {
  const db = { http: { urls: ['http://a', 'http://b'], check() {} }, sent: [] };
  t.mock.method(performance, 'now', () => 0);
  t.mock.method(globalThis, 'fetch', async (url, { body }) => {
    if (url.pathname === '/v1/turn') return { ok: true, text: () => '{}' };
    db.sent.push({ url, body, ...JSON.parse(body) });
    const response = responses.shift() ?? { code: 'unexpected' };
    return {
      ok: !response.code,
      text: () => (typeof response === 'string' ? response : JSON.stringify(response)),
    };
  });
  return db;
}

async function play(tx, calls) {
  const read = [];
  for (const [name, ...given] of calls) {
    const result = name === 'try' ? tx.get(...given).catch(() => {}) : tx[name](...given);
    if (result) read.push((await result) ?? null);
  }
  return read;
}

for (const { name, calls, exchanges, read, error, keys } of cases) {
  test(name, async (t) => {
    const db = start(t, ...exchanges.map(([, response]) => response));
    const outcome = await transaction(db, (tx) => play(tx, calls)).catch(({ code, unmet = [] }) => [
      code,
      ...unmet.flatMap((one) => [one.at, one.code]),
    ]);
    assert.deepEqual(outcome, read ?? error);
    assert.deepEqual(
      db.sent.map(({ actions }) => actions),
      exchanges.map(([actions]) => actions),
    );
    if (keys)
      assert.equal(new Set(db.sent.flatMap((body) => body.idempotency_key ?? [])).size, keys);
  });
}

test('concurrent reads check each other', async (t) => {
  const [first, second] = cases[0].exchanges;
  const db = start(t, first[1], second[1]);
  assert.deepEqual(await transaction(db, (tx) => Promise.all([tx.get('k/a'), tx.get('k/b')])), [
    5,
    undefined,
  ]);
  assert.deepEqual(db.sent[1].actions, second[0]);
});

test('a transaction ends with its function, its signal or its time', async (t) => {
  const db = start(t, { code: 'conflict' });
  const stop = new AbortController();
  await assert.rejects((await transaction(db, (tx) => tx)).get('k/a'), /has ended/);
  await assert.rejects(
    transaction(db, (tx) => (tx.put('k/a', 1), stop.abort()), stop),
    { name: 'AbortError' },
  );
  await assert.rejects(
    transaction(db, (tx) => tx.put('k/a', 1), { seconds: 0 }),
    { code: 'conflict', retryable: true },
  );
  assert.equal(db.sent.length, 1);
  await assert.rejects(
    transaction(db, (tx) => (tx.get('k/a').catch(() => {}), tx.put('k/b', 1))),
    /await each/,
  );
});

test('an unknown commit can be repeated, and keeps its idempotency key', async (t) => {
  const tooOld = { code: 'idempotency_key_refused', idempotency_key: '1:2' };
  const db = start(t, 'lost', tooOld, { results: [{ version: 7, value: 1 }] }, tooOld);
  const actions = [{ at: ['k', 'a/b'], add: 1 }];
  const { idempotency_key } = await commit(db, actions).catch((error) => error.problem);

  assert.deepEqual(await commit(db, actions, { idempotency_key }), [{ version: 7, value: 1 }]);
  await assert.rejects(commit(db, actions, { idempotency_key }), { code: 'unknown' });
  assert.deepEqual(
    db.sent.map(({ body }) => JSON.parse(body)),
    Array(4).fill({ actions: [{ at: 'k/a%2Fb', add: 1 }], idempotency_key }),
  );
});

test('a put writes the value as it was at the call, with all digits that were read', async (t) => {
  const db = start(
    t,
    '{"results":[{"version":1,"record":{"version":1,"values":[{"json":{"rate":0.12345678901234567890}}]}}]}',
    { results: [{}] },
  );
  await transaction(db, async (tx) => {
    const value = await tx.get('k/a');
    tx.put('k/a', value);
    value.rate = 0;
  });
  assert.match(db.sent[1].body, /"rate":0.12345678901234567890/);
});

test('a request goes only to nodes that may serve all its keyspaces', async (t) => {
  const db = start(t, { results: [{ version: null }, { version: null }] });
  db.http.routeOf = (keyspace) =>
    ({ eu: ['http://b'], us: ['http://a'] })[keyspace] ?? db.http.urls;
  await snapshot(db, ['k/a', 'eu/a']);
  await assert.rejects(snapshot(db, ['us/a', 'eu/a']), { code: 'wrong_region' });
  assert.deepEqual(
    db.sent.map(({ url }) => url.host),
    ['b'],
  );
});

test('an update keeps the expiry unless it names a lifetime', async (t) => {
  const read = [{ record: { version: 1, values: [{ json: 1, expires_at: 77 }] } }];
  const db = start(t, read, [{}], read, [{}]);
  for (const lifetime of [undefined, { expires_in: 3 }])
    await versioned(db, 'k/a').update(() => 2, lifetime);
  assert.deepEqual(
    db.sent.flatMap(({ url }) => url.search.split('&').slice(1)),
    ['expires_at=77', 'expires_in=3'],
  );
});
