// A tab's copy of the data and its live queries, without a browser or an engine.

import assert from 'node:assert/strict';
import { test } from 'node:test';

import { Leader } from '../src/replica/leader.js';
import { Live, totalsOf } from '../src/query/live.js';
import { Mirror } from '../src/page/mirror.js';
import { Query } from '../src/query/query.js';
import { ALL } from '../src/query/range.js';
import { rowOf } from '../src/values/views.js';

const HEAD = [1, 0x93, 0x91, 1, 0x91, 1, 0x81];
const counter = (sum) => Uint8Array.of(...HEAD, 4, 0x96, 0, sum, 0, 0, 0, 0);
function register(value, expiry = 0xc0) {
  const json = Buffer.from(JSON.stringify(value));
  return Uint8Array.of(...HEAD, 1, 0x91, 0x96, 0, 1, 1, 0, expiry, 0xc4, json.length, ...json);
}
const row = ([key, object]) => [
  Buffer.from(Uint32Array.of(key.length, object.length, 0).buffer),
  Buffer.from(key),
  object,
];
const page = (rows) => new Uint8Array(Buffer.concat(rows.flatMap(row)));
const tell = (rows, change) =>
  rows.change({ listed: ALL, conflict: 0, pages: [], pending: [], ...change });

function holding(pages) {
  const rows = new Mirror(() => {}).collection('app', 'list');
  tell(rows, { isWhole: true, pages });
  return rows;
}

// Returns a collection of `{ n }` in pages of 20 keys, and a function that changes or removes one.
const keyOf = (at) => String(at).padStart(5, '0');
function numbered(numbers) {
  const pageAt = (first) => {
    const rows = numbers
      .slice(first, first + 20)
      .flatMap((n, at) => (n === null ? [] : [[keyOf(first + at), register({ n })]]));
    return [keyOf(first), rows.length > 0 ? page(rows) : undefined];
  };
  const rows = holding(Array.from({ length: numbers.length / 20 }, (_, at) => pageAt(20 * at)));
  return [rows, (at, n) => ((numbers[at] = n), tell(rows, { pages: [pageAt(at - (at % 20))] }))];
}

// Makes every slice as short as it can be.
function hurry(t) {
  let now = 0;
  t.mock.method(performance, 'now', () => (now += 1000));
}

test('an acknowledged write shows once, even if the tab has not heard that it is durable', () => {
  const rows = holding([]);
  const shown = () => rows.get('sum').view[0].value;
  rows.write({ id: 7, key: 'sum', path: [], what: 'add', form: 'int', text: '1' });
  assert.equal(shown(), 1);
  tell(rows, { pending: [['sum', [counter(1), 0, 0, '', true, 7]]] });
  assert.equal(shown(), 1);
  tell(rows, { pages: [['', page([['sum', counter(1)]])]], pending: [['sum']] });
  assert.equal(shown(), 1);
});

test('only changed keys are reported, however their pages are divided', () => {
  const a = ['a', counter(1)];
  const b = ['b', counter(1)];
  const c = ['c', counter(1)];
  const rows = holding([['', page([a, b, c])]]);
  const keys = [];
  const before = rows.get('b');
  rows.follow((key) => keys.push(key));
  rows.outdate();
  tell(rows, { pages: [['', page([a])]] });
  tell(rows, {
    isWhole: true,
    pages: [
      ['b', page([b])],
      ['c', page([['c', counter(2)]])],
    ],
  });
  assert.deepEqual([keys, rows.get('b') === before, rows.size], [['c', 'a'], true, 2]);
});

test('a value leaves a query when it expires by the clock of the cluster', (t) => {
  t.mock.timers.enable({ apis: ['setTimeout', 'Date'], now: 1000 });
  const rows = holding([
    [
      '',
      page([
        ['a', register(1, 90)],
        ['b', register(2, 50)],
      ]),
    ],
  ]);
  rows.source.skew = -1000;
  const live = new Live('list', rows, new Query());
  assert.deepEqual(
    [0, 49, 2, 40].map((ms) => (t.mock.timers.tick(ms), live.value.length)),
    [2, 2, 1, 0],
  );
});

test('live queries agree with sorting everything, while rows change during their scans', async (t) => {
  hurry(t);
  let seed = 1;
  const below = (end) => (seed = (seed * 48271) % 0x7fffffff) % end;
  const numbers = Array.from({ length: 1400 }, () => below(300));
  const [rows, set] = numbered(numbers);
  // Rows that are left out outnumber the spare ones.
  const shape = (key, reading) =>
    rowOf(key, reading).value.n < 40 ? undefined : rowOf(key, reading);
  const queries = [
    { order: 'n', limit: 5 },
    { order: 'n', reverse: true, limit: 70 },
    { order: 'n' },
    { limit: 9 },
    { reverse: true, prefix: '00', limit: 9 },
  ];
  const lives = queries.map((query) => new Live('list', rows, new Query(query, 'list'), shape));
  assert.deepEqual([lives[0].value.complete, lives[0].value], [false, []]);

  for (let round = 0; round < 5; round++) {
    for (let step = 0; step < 120; step++) {
      const first = lives[round % lives.length].value[0];
      if (first) set(Number(first.key), null);
      set(below(numbers.length), below(300));
      if (step % 10 === 0) await new Promise(setImmediate);
    }
    const valid = numbers.map((n, at) => [keyOf(at), n]).filter(([, n]) => n >= 40);
    const { count, sum } = (
      await totalsOf('list', rows, new Query({ where: { n: { ge: 40 } }, sum: 'n' }))
    ).result;
    assert.deepEqual([count, sum.n], [valid.length, valid.reduce((sum, [, n]) => sum + n, 0)]);
    for (const [at, { order, reverse, prefix = '', limit }] of queries.entries()) {
      const all = valid
        .filter(([key]) => key.startsWith(prefix))
        .sort((a, b) => (order ? a[1] - b[1] : 0));
      await lives[at].until(() => lives[at].value.complete);
      assert.deepEqual(
        lives[at].value.map(({ key, value }) => [key, value.n]),
        (reverse ? all.reverse() : all).slice(0, limit),
      );
    }
  }
});

test('a query decodes only what it shows, and a change costs one match', (t) => {
  const [rows, set] = numbered(Array.from({ length: 1000 }, (_, at) => -at));
  const match = t.mock.method(Query.prototype, 'match').mock;
  const shape = t.mock.fn(rowOf);
  const live = new Live('list', rows, new Query({ order: 'n', limit: 10 }), shape);
  assert.deepEqual([live.value.length, shape.mock.callCount(), match.callCount()], [10, 11, 1000]);
  set(3, -5000);
  assert.deepEqual(
    [live.value[0].key, shape.mock.callCount(), match.callCount()],
    ['00003', 12, 1001],
  );

  match.resetCalls();
  assert.deepEqual(
    [new Live('list', rows, new Query({ limit: 10 })).value.length, match.callCount()],
    [10, 120],
  );
});

test('another tab gets a large collection in slices, with the changes made meanwhile', async () => {
  const large = (key, sum) => [
    Buffer.from(key),
    page([
      [key, counter(sum)],
      [`${key}x`, new Uint8Array(600_000)],
    ]),
  ];
  const pages = [...'abcde'].map((key) => large(key, 1));
  const engine = {
    collection: () => [[[], [255]], 0, pages, []],
    time: Date.now,
    keyspaces: () => '[]',
    rejected: () => ['[]'],
  };
  const mirror = new Mirror(() => {});
  const types = [];
  const rows = mirror.collection('app', 'list');
  const tell = (message) => {
    types.push(message.type);
    message.type === 'pages' ? mirror.stage(message.pages) : mirror.change(message);
    pages[0] = large('a', 2);
  };
  new Leader(engine, null, null, {}, { tab: 'first', tell }).receive({
    type: 'join',
    tab: 'second',
    collections: [['app', 'list']],
  });
  await rows.until(() => rows.isComplete);
  assert.deepEqual(
    [types, [...'abcde'].map((key) => rows.get(key).view[0].value)],
    [
      ['pages', 'pages', 'state'],
      [2, 1, 1, 1, 1],
    ],
  );
});

test('without a login, a collection fails only when the leading tab has reported that there is no copy', () => {
  for (const [listed, state] of [
    [ALL, 'cached'],
    [undefined, 'failed'],
  ]) {
    const mirror = Object.assign(new Mirror(() => {}), { problem: { code: 'unauthenticated' } });
    const rows = mirror.collection('app', 'list');
    rows.keep(ALL);
    assert.deepEqual([rows.state, rows.error], ['loading', null]);
    tell(rows, { isWhole: true, listed });
    assert.equal(rows.state, state);
  }
});
