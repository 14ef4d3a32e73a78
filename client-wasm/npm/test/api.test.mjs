// Tests of handles and collections without a browser: two replicas and a node in memory.

import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { createElement } from 'react';
import { renderToString } from 'react-dom/server';
import { add } from 'shoal-client';
import { useShoal } from 'shoal-client/react';
import { sandbox } from 'shoal-client/testing';

const {
  replicas: [ada, ben],
  close,
} = await sandbox();
after(close);
const [here, there] = await Promise.all(
  [ada, ben].map(async (shoal) => shoal.collection('app/api').loaded()),
);

// Waits until a handle shows the expected value.
async function shows(handle, expected) {
  const same = () => assert.deepStrictEqual(handle.value, expected);
  await handle
    .until(() => {
      try {
        return same() ?? true;
      } catch {
        return false;
      }
    }, AbortSignal.timeout(10_000))
    .catch(same);
}

test('a removal reaches the other replica, for content of every type', async () => {
  await here.register('text').put('a').acked;
  await here.flag('on').enable().acked;
  await here.set('tags').add('x').acked;
  await here.set('tags').add('y').acked;
  await here.counter('sum').add(5).acked;
  await here.map('item').register('name').put('milk').acked;
  await here.map('item').counter('wanted').add(2).acked;
  await shows(there.map('item'), { name: 'milk', wanted: 2 });
  await shows(there.set('tags'), new Set(['x', 'y']));

  await there.delete('text');
  await there.flag('on').disable();
  await there.set('tags').remove('x');
  await there.counter('sum').reset();
  await there.map('item').register('name').delete();
  await shows(here.register('text'), null);
  await shows(here.flag('on'), false);
  await shows(here.set('tags'), new Set(['y']));
  await shows(here.counter('sum'), 0);
  await shows(here.map('item'), { wanted: 2 });
  await here.set('tags').clear();
  await shows(there.set('tags'), new Set());
});

test('bytes and large numbers arrive unchanged', async () => {
  const bytes = Uint8Array.of(0, 34, 92, 255);
  await here.register('bytes').put(bytes);
  await here.set('all').add(bytes);
  await here.set('all').add(2n ** 62n);
  await here.set('all').add(-1);
  await here.counter('large').add(2n ** 60n);
  await shows(there.register('bytes'), bytes);
  await shows(there.set('all'), new Set([-1, 2n ** 62n, bytes]));
  await shows(there.counter('large'), 2n ** 60n);
  for (const wrong of [
    () => here.counter('large').add(0.5),
    () => here.register('bytes').put(undefined),
    () => here.flag(''),
  ]) {
    assert.throws(wrong, { code: 'bad_request' });
  }
});

test('a live query has the range, the order and the number of rows that were asked for', async () => {
  for (const key of ['a', 'item/1', 'item/2', 'item/3', 'z']) await here.register(key).put(key);
  const keys = (query) => here.live(query).value.map(({ key }) => key);
  assert.deepEqual(keys({ prefix: 'item/' }), ['item/1', 'item/2', 'item/3']);
  assert.deepEqual(keys({ prefix: 'item/', from: 'item/2' }), ['item/2', 'item/3']);
  assert.deepEqual(keys({ prefix: 'item/', to: 'item/3', reverse: true }), ['item/2', 'item/1']);
  assert.deepEqual(keys({ prefix: 'item/', limit: 2 }), ['item/1', 'item/2']);
  assert.deepEqual(keys({ prefix: 'item/', limit: 1, reverse: true }), ['item/3']);
  assert.deepEqual(
    keys({ prefix: 'item/', cursor: here.live({ prefix: 'item/', limit: 2 }).value.cursor }),
    ['item/3'],
  );
  const live = here.live({ prefix: 'item/', limit: 1 });
  const before = live.getSnapshot();
  assert.equal(live.getSnapshot(), before);
  await there.live().until(() => there.live().value.length >= here.live().value.length);
  await there.delete('item/1');
  await live.until(() => live.value[0].key === 'item/2');
  assert.notEqual(live.getSnapshot(), before);
});

test('rows that did not change stay the same objects, so that pages do not draw them again', async () => {
  for (const key of ['same/a', 'same/b']) await here.map(key).register('title').put(key).acked;
  const live = here.live({ prefix: 'same/' });
  const other = here.live({ prefix: 'same/a' });
  await live.until(() => live.value.every(({ pending }) => !pending));
  const [a, b] = live.value;
  const rows = other.value;
  await here.map('same/b').counter('votes').add(1).acked;
  assert.deepEqual(
    [live.value[0] === a, live.value[1] === b, other.value === rows],
    [true, false, true],
  );
});

test('a refused write whose promises are not used ends in the outbox, not in an unhandled rejection', async () => {
  await ada.offline();
  // Ada's replica does not keep this collection, so it does not know that the key has a counter.
  const other = ben.collection('app/unseen', { keep: false });
  await other.counter('key').add(1).acked;
  ada.collection('app/unseen', { keep: false }).set('key').add('x');
  await ada.online();
  await ada.until(() => ada.outbox.rejected.length > 0);
  assert.deepEqual(
    ada.outbox.rejected.map(({ code, value }) => [code, value]),
    [['wrong_type', 'x']],
  );
});

test('a page that a server renders shows the values known to the server', async () => {
  await here.counter('visits').add(3);
  const Visits = () => createElement('b', null, useShoal(here.counter('visits')));
  assert.equal(renderToString(createElement(Visits)), '<b>3</b>');
});

test('listeners hear of a write before it returns, as controlled inputs need, but not of each one in a loop', async (t) => {
  const title = here.register('title');
  const rows = here.live({ prefix: 'title' });
  const heard = [];
  t.after(title.subscribe(() => heard.push(title.value)));
  t.after(rows.subscribe(() => heard.push(rows.value[0].value)));
  title.put('fox');
  assert.deepEqual(heard, ['fox', 'fox']);
  for (let count = 0; count < 100; count++) title.put(count);
  assert.ok(heard.length < 20);
  await ada.synced();
  assert.equal(heard.at(-1), 99);
});

test('a listener that throws is reported, and stops no other one', async (t) => {
  const reported = t.mock.method(console, 'error', () => {});
  t.after(ada.subscribe(() => assert.fail('a fault of the page')));
  here.counter('thrown').add(1);
  await ada.synced();
  assert.ok(reported.mock.callCount() > 0);
});

test('a collection is cached without a connection, and live again when it has caught up', async () => {
  const absent = here.register('absent');
  for (const missed of [0, 1]) {
    await ada.offline();
    assert.deepEqual([absent.fromCache, here.state], [true, 'cached']);
    if (missed) await there.counter('missed').add(missed).acked;
    ada.online();
    await absent.until(() => !absent.fromCache);
    assert.equal(here.counter('missed').value, missed);
    assert.equal(renderToString(createElement(() => useShoal(here))), 'live');
  }
});

for (const [count, bytes] of [
  [10_000, 1],
  [64, 1 << 19],
]) {
  test(`${count} writes of ${bytes} bytes fill the space for unknown keyspaces`, async (t) => {
    const {
      replicas: [db],
      close,
    } = await sandbox({ replicas: 1 });
    t.after(close);
    await db.offline();
    const put = (key) => db.collection('new/list').register(`${key}`).put(new Uint8Array(bytes));
    await Promise.all(Array.from({ length: count - 1 }, (_, key) => put(key)));
    await put('last');
    await assert.rejects(put('more'), { code: 'not_taken' });
    assert.deepEqual([db.status.pending, db.outbox.rejected], [count, []]);
  });
}

test('mistakes with additions and invitations name the call', async () => {
  const prices = await ada.documents('docs/prices').loaded();
  await prices.insert({ id: 'tea', price: 2.5 }).acked;
  assert.throws(() => add(1.5), /`add` takes exact whole numbers/);
  await assert.rejects(
    prices.update('tea', { price: add(1) }).acked,
    /field `price` is not a signed 64-bit integer/,
  );
  await assert.rejects(ada.groups.accept('https://example.com/#a.b'), /takes the `code`/);
});

test('repeated refusals print one warning for reads and one for writes', async (t) => {
  const items = await ada.documents('docs/refused').loaded();
  const { mock } = t.mock.method(console, 'warn', () => {});
  // The sandbox forbids nothing.
  for (const id of [1, 2]) {
    const write = {
      id,
      keyspace: 'docs',
      collection: 'refused',
      key: 'k',
      what: 'delete',
      path: [],
    };
    items.source.subscription('forbidden', 'no');
    ada.outbox.show(null, [[id, { write, failure: { code: 'forbidden', message: 'no' } }]]);
  }
  assert.deepEqual(
    mock.calls.map((call) => call.arguments[0]),
    ['Shoal cannot read docs/refused: no', 'Shoal cannot write to docs/refused: no'],
  );
});
