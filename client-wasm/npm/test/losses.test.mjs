// The client drops and changes nothing without an error: values, edits, lifetimes, and the writes
// that wait when it closes.

import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { runInNewContext } from 'node:vm';
import { add, addToSet, open, removeFromSet } from 'shoal-client';
import { versioned } from 'shoal-client/consistent';
import { dial } from '../src/replica/link.js';
import { Cluster } from './cluster.mjs';

const cluster = await Cluster.start();
const connect = () => open({ nodes: cluster.url(0) });
const db = connect();
after(() => (db.close({ force: true }), cluster.stop()));

test('what is not plain JSON is refused at any depth', async () => {
  const documents = db.documents('docs/json');
  const keys = db.collection('app/json');
  const key = versioned(db, 'core/json/a');
  const cycle = {};
  cycle.cycle = cycle;
  const objects = [
    new Blob(['a']),
    new Date(),
    new Map(),
    new Set(),
    new ArrayBuffer(1),
    /a/,
    new Error(),
    new (class {})(),
    cycle,
  ];
  for (const wrong of [
    ...objects,
    NaN,
    -Infinity,
    10n ** 300n,
    () => {},
    Symbol(),
    { [Symbol()]: 1 },
    [undefined],
    Array(1),
    [Uint8Array.of(1)],
  ]) {
    for (const value of [wrong, { a: wrong }, { a: [{ b: wrong }] }]) {
      for (const write of [
        () => documents.insert({ value }),
        () => documents.update('a', { value }),
        () => keys.register('a').put(value),
      ]) {
        assert.throws(write, { code: 'bad_request' });
      }
      for (const write of [() => key.put(value), () => key.patch({ value })])
        await assert.rejects(write, { code: 'value' });
    }
  }

  const half = '\ud83d';
  const names = [
    () => db.documents(`docs/${half}`),
    () => keys.flag(half),
    () => keys.map('a').flag(1),
    () => addToSet(half),
  ];
  for (const write of [
    ...names,
    () => documents.insert({ [half]: 1 }),
    () => documents.update('a', { id: 'b' }),
  ]) {
    assert.throws(write, { code: 'bad_request' });
  }

  const plain = { id: 'a', toJSON: 1, entries: [2n ** 70n, 1e21, null, false, half] };
  await documents.insert({
    ...plain,
    bare: Object.create(null),
    foreign: runInNewContext('({ a: [{}] })'),
  }).acked;
  assert.deepEqual(await documents.get('a'), { ...plain, bare: {}, foreign: { a: [{}] } });
});

test('a number that is written back unchanged keeps its digits', async () => {
  const a = '0.10000000000000000001';
  const b = '0.10000000000000000002';
  const before = `{"changed":${a},"kept":${a},"list":[7,${a},${b},{"tiny":1e-400}]}`;
  const wanted = `{"changed":0.2,"kept":${a},"list":[${a},${b},{"tiny":1e-400}],"new":0.1}`;
  const change = (read) => ({
    ...read,
    changed: 0.2,
    list: read.list.filter((one) => one !== 7),
    new: 0.1,
  });
  const remote = (path) => db.documents(path, { keep: false });
  const ways = {
    'docs/digits:twice': async (path) => {
      const documents = db.documents(path);
      await documents.find();
      documents.insert(await documents.get('a'));
      await documents.update('a', change(await documents.get('a'))).acked;
    },
    'docs/digits:fetched': async (path) =>
      remote(path).insert(change(await remote(path).get('a'))).acked,
    'docs/digits:found': async (path) =>
      remote(path).update('a', change((await remote(path).find()).rows[0])).acked,
    'app/digits': async (path) => {
      const register = db.collection(path).register('a');
      await register.put(change(await register.get())).acked;
    },
    'core/digits': (path) => versioned(db, `${path}/a`).update(change),
  };
  for (const [path, rewrite] of Object.entries(ways)) {
    await cluster.run([
      'put',
      `${path}/a`,
      before,
      ...(path.startsWith('docs') ? ['--document'] : []),
    ]);
    await rewrite(path);
    const shown = await (
      await fetch(new URL(`/v1/data/${path}/a?as=document`, cluster.url(0)))
    ).text();
    assert.ok(shown.includes(wanted), `${path}: ${shown}`);
  }
});

test('a replica in memory sends its writes before it closes', async () => {
  for (const isAwaited of [true, false]) {
    const script = connect();
    const writes = Array.from({ length: 50 }, () =>
      script.documents(`docs/closing:${isAwaited}`).insert({}),
    );
    if (isAwaited) await Promise.all(writes);
    await script.close();
    assert.equal(await cluster.run(['count', `docs/closing:${isAwaited}`]), '50');
  }
});

test('closing fails if nodes have refused a write, unless its caller knows that', async () => {
  for (const wait of ['nothing', 'synced', 'acked']) {
    const script = connect();
    const write = script.documents('docs/refused', { keep: false }).update('absent', { a: 1 });
    await write;
    if (wait === 'synced') await script.synced();
    if (wait === 'acked') await assert.rejects(write.acked);
    assert.equal(
      await script.close().catch(({ code }) => code),
      wait === 'acked' ? undefined : 'pending',
      wait,
    );
  }
});

test('an update keeps the lifetime of each field, however it was read', async () => {
  for (const [read, argument] of [['loaded'], ['get', 'a'], ['find']]) {
    const path = `app/visits:${read}`;
    await cluster.run(['put', `${path}/a`, '{"user":"ada"}', '--document', '--expires-in', '9000']);
    await cluster.run(['patch', `${path}/a`, '{"code":"a"}', '--expires-in', '3000']);
    const visits = db.documents(path, { keep: false });
    await visits[read](argument);
    const ends = async (...names) => {
      const { value } = JSON.parse(await cluster.run(['get', `${path}/a`, '--json']));
      return names.map((name) => value[name].values[0].expires_at);
    };
    const before = await ends('user', 'code', 'user');
    visits.update('a', { user: 'ben', code: 'b' });
    await visits.update('a', { code: 'c', added: true }).acked;
    assert.deepEqual(await ends('user', 'code', 'added'), before, read);

    visits.insert({ id: 'a' });
    await visits.update('a', { later: true }).acked;
    assert.deepEqual(await ends('later'), [undefined], read);
  }
});

test('concurrent edits of a written number and array all count', async (t) => {
  const other = connect();
  t.after(() => other.close({ force: true }));
  for (const path of ['docs/edits', 'app/edits']) {
    const [here, there] = await Promise.all([db, other].map((one) => one.documents(path).loaded()));
    const { id, acked } = here.insert({ stock: 10, tags: ['z', 'a', 'b', 'z'] });
    await acked;
    await there.until(() => there.live(id).value);

    await Promise.all([
      here.update(id, { stock: add(-3), tags: removeFromSet('a').and(addToSet('c')) }).acked,
      there.update(id, { stock: add(-1), tags: removeFromSet('b').and(addToSet('c')) }).acked,
    ]);
    await here.until(() => here.live(id).value.stock === 6);
    for (const fromNodes of [false, true]) {
      assert.deepEqual((await here.find({ where: { stock: 6 } }, { fromNodes })).rows, [
        { id, stock: 6, tags: ['z', 'z', 'c'] },
      ]);
    }
    const fields = db.collection(path).map(id);
    assert.deepEqual(
      [await fields.counter('stock').get(), ...(await fields.set('tags').get())],
      [6, 'c', 'z'],
    );
  }
});

test('a node without an address is not dialled', async () => {
  const nodes = [{ name: 'n1', websocket: [], webtransport: [] }];
  await assert.rejects(
    dial(
      { nodes },
      {
        webSocket: class {
          constructor(url) {
            assert.fail(`dialled ${url}`);
          }
        },
      },
    ),
    { code: 'offline' },
  );
});

test('closing fails if no node takes the writes', async (t) => {
  const script = open({ nodes: 'http://127.0.0.1:1' });
  await script.documents('docs/offline').insert({});
  t.mock.timers.enable({ apis: ['setTimeout'] });
  const closing = script.close();
  t.mock.timers.runAll();
  t.mock.timers.reset();
  await assert.rejects(closing, { code: 'pending' });
  assert.equal(script.status.state, 'closed');
});
