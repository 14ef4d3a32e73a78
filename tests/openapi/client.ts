// Uses a node through a client that was generated from the node's own OpenAPI document. `run`
// compiles and starts it.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import createClient from 'openapi-fetch';
import type { paths } from './shoal.js';

const [baseUrl, token] = process.argv.slice(2);
const shoal = createClient<paths>({ baseUrl, headers: { Authorization: `Bearer ${token}` } });
const KEY = '/v1/data/{keyspace}/{collection}/{key}';
const at = (collection: string, key: string) => ({ keyspace: 'app', collection, key });

test('a keyspace keeps its settings', async () => {
  const params = { path: { name: 'other' } };
  const { data } = await shoal.PUT('/v1/keyspaces/{name}', {
    params,
    body: { conflict: 'lww', r: 1, w: 'majority' },
  });
  assert.deepEqual([data?.conflict, data?.r, data?.w], ['lww', 1, 'majority']);
});

test('a write with the context of a read replaces all siblings', async () => {
  const path = at('cities', 'a key/with slashes');
  const write = (body: unknown, context: string) =>
    shoal.PUT(KEY, { params: { path, header: { 'Shoal-Context': context } }, body });
  await write({ city: 'London' }, 'none');
  await write({ city: 'Turin' }, 'none');
  const { data: both } = await shoal.GET(KEY, { params: { path } });
  assert.equal(both?.values?.length, 2);

  await write({ city: 'both' }, both.context!);
  const { data: merged } = await shoal.GET(KEY, { params: { path } });
  assert.deepEqual(merged?.values, [{ json: { city: 'both' } }]);
});

test('a repeated addition in a session counts once', async () => {
  const path = at('stats', 'sold');
  const { data: granted } = await shoal.POST('/v1/sessions');
  const params = { path, header: { 'Shoal-Session': `${granted?.session}:1` } };
  for (const _ of [1, 2]) {
    assert.ifError((await shoal.POST(KEY, { params, body: { counter_add: 5 } })).error);
  }
  assert.equal((await shoal.GET(KEY, { params: { path } })).data?.value, 5);
});

test('the pages of a collection have all keys that a batch has written', async () => {
  const { data: responses } = await shoal.POST('/v1/batch', {
    body: ['a', 'b', 'c'].map((key) => ({ at: `app/tags/${key}`, set_add: key })),
  });
  // The type also covers the response as lines of text, which needs an `Accept` header.
  assert.ok(Array.isArray(responses));
  assert.deepEqual(
    responses.map((response) => response.status),
    [200, 200, 200],
  );

  const path = { keyspace: 'app', collection: 'tags' };
  async function page(cursor?: string) {
    const { data } = await shoal.GET('/v1/data/{keyspace}/{collection}/', {
      params: { path, query: { limit: 2, cursor } },
    });
    assert(typeof data === 'object'); // a string would be a stream of events
    return data;
  }
  const first = await page();
  const second = await page(first.cursor);
  assert.deepEqual(
    [...first.rows, ...second.rows].map((row) => row.key),
    ['a', 'b', 'c'],
  );
});

test('a query finds a patched document', async () => {
  const path = at('todos', '7');
  await shoal.PUT(KEY, {
    params: { path, query: { as: 'document' } },
    body: { title: 'Milk', note: 'x' },
  });
  await shoal.PATCH(KEY, { params: { path }, body: { done: false, note: null } });
  await shoal.POST(KEY, {
    params: { path },
    body: { patch: [{ path: ['edits'], counter_add: 1 }] },
  });
  const params = { path: { name: 'app', index: 'edits' } };
  assert.ifError(
    (
      await shoal.PUT('/v1/keyspaces/{name}/indexes/{index}', {
        params,
        body: { paths: ['edits'] },
      })
    ).error,
  );

  const { data } = await shoal.POST('/v1/query/{keyspace}/{collection}', {
    params: { path },
    body: { where: { done: false, edits: { ge: 1 } } },
  });
  assert.deepEqual(
    data?.rows?.map((row) => 'value' in row && row.value),
    [{ title: 'Milk', done: false, edits: 1 }],
  );
});

test('an error has its code', async () => {
  const { error } = await shoal.GET(KEY, { params: { path: at('cities', 'absent') } });
  assert.equal(error?.code, 'not_found');
});

test('an operation of the wrong type neither compiles nor is accepted', async () => {
  const { error } = await shoal.POST(KEY, {
    params: { path: at('stats', 'sold') },
    // @ts-expect-error
    body: { counter_add: 'one' },
  });
  assert.equal(error?.status, 400);
});
