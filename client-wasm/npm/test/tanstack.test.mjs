// Tests of documents as a collection of TanStack DB, in the sandbox.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { createCollection, createLiveQueryCollection, eq } from '@tanstack/db';
import { atomic } from 'shoal-client';
import { shoalCollection } from '../dist/tanstack.js';
import { sandbox } from '../dist/testing-node.js';

async function eventually(isSo) {
  while (!isSo()) await new Promise((done) => setTimeout(done, 5));
}

async function pair(t, options) {
  const { replicas, close } = await sandbox();
  t.after(close);
  return replicas.map((db) => {
    const documents = db.documents('docs/issues', options);
    return {
      db,
      documents,
      issues: createCollection({ ...shoalCollection(documents), startSync: true, gcTime: 0 }),
    };
  });
}

test('a live query follows the inserts, updates and deletes of another replica', async (t) => {
  const [ada, ben] = await pair(t);
  const open = createLiveQueryCollection((q) =>
    q.from({ issue: ben.issues }).where(({ issue }) => eq(issue.done, false)),
  );
  t.after(() => open.cleanup());
  const shows = (ids) =>
    eventually(
      () =>
        open.toArray
          .map(({ id }) => id)
          .sort()
          .join('') === ids,
    );
  await open.preload();
  await ada.issues.insert(['a', 'b'].map((id) => ({ id, done: false }))).isPersisted.promise;
  ada.issues.insert({ ...ada.issues.get('a'), id: 'c' });
  await shows('abc');
  ada.issues.update('a', (draft) => void (draft.done = true));
  ada.issues.delete('b');
  await shows('c');
  assert.deepEqual(await ben.documents.get('c'), { id: 'c', done: false });

  await ada.issues.cleanup();
  await ada.issues.preload();
  assert.equal(ada.issues.size, 2);
});

test('offline updates write only their changes, and so merge', async (t) => {
  const [ada, ben] = await pair(t);
  ada.issues.insert({
    id: 'a',
    title: 'old',
    owner: 'ada',
    note: 'x',
    tags: ['x'],
    place: { city: 'Oslo', zip: 1 },
    more: { a: 1 },
    due: null,
  });
  await eventually(() => ben.issues.has('a'));
  await ada.db.offline();
  await ada.issues.update('a', (draft) => {
    Object.assign(draft, { owner: null, more: {}, due: { day: 1, hour: null } });
    draft.place.city = 'Rome';
    delete draft.note;
  }).isPersisted.promise;
  assert.equal(ada.issues.get('a').place.city, 'Rome');
  ben.issues.update(
    'a',
    (draft) => void ((draft.title = 'new'), (draft.place.zip = 2), draft.tags.push('y')),
  );
  await ben.db.synced();
  await ada.db.online();

  await eventually(() => ben.issues.get('a').owner !== 'ada');
  const merged = {
    id: 'a',
    title: 'new',
    owner: null,
    tags: ['x', 'y'],
    place: { city: 'Rome', zip: 2 },
    more: {},
    due: { day: 1, hour: null },
  };
  assert.deepEqual(await ben.documents.get('a'), merged);
  assert.equal(ben.documents.conflicts('a'), undefined);
  assert.ok(!('note' in ben.issues.get('a')));
});

test('an update of a member replaces its atomic value whole', async (t) => {
  const [ada] = await pair(t);
  const inserted = ada.issues.insert({ id: 'a', price: atomic({ cents: 5, unit: 'EUR' }) });
  await inserted.isPersisted.promise;
  await ada.issues.update('a', (draft) => void (draft.price.cents = 6)).isPersisted.promise;

  assert.deepEqual(await ada.documents.get('a'), { id: 'a', price: { cents: 6, unit: 'EUR' } });
  await assert.rejects(ada.documents.update('a', { price: { cents: 7 } }), /one value/);
});

test('an invalid mutation is rolled back, and an invalid row leaves', async (t) => {
  const schema = {
    '~standard': {
      validate: (value) => (value.title ? { value } : { issues: [{ message: 'no title' }] }),
    },
  };
  const [ada, ben] = await pair(t, { schema });
  ben.issues.insert({ id: 'a', title: 'Milk' });
  await eventually(() => ada.issues.has('a') && ada.issues.isReady());
  await assert.rejects(
    ada.issues.update('a', (draft) => void (draft.title = '')).isPersisted.promise,
    { code: 'invalid' },
  );
  assert.equal(ada.issues.get('a').title, 'Milk');
  ben.db.documents('docs/issues').update('a', { title: null });
  await eventually(() => !ada.issues.has('a'));
});

test('a forbidden collection fails, and recovers with access', async () => {
  let feed;
  const documents = {
    state: 'forbidden',
    error: new Error('no grant'),
    subscribe: () => () => {},
    onChanges: (listener) => ((feed = listener), () => {}),
  };
  const issues = createCollection({ ...shoalCollection(documents), gcTime: 0 });
  await assert.rejects(issues.preload(), /no grant/);
  feed([{ key: 'a', value: { id: 'a' } }], true);
  assert.deepEqual([issues.status, issues.size], ['ready', 1]);
});
