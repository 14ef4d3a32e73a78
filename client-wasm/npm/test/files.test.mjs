// Files on servers and in a browser, against real nodes.

import assert from 'node:assert/strict';
import { createHash, randomBytes } from 'node:crypto';
import { createReadStream, readFileSync } from 'node:fs';
import { test } from 'node:test';
import { open as openReplica } from 'shoal-client';
import { files } from 'shoal-client/files';
import { Client } from 'shoal-client/server';
import { Window } from '../src/files/window.js';
import { casesIn } from './cases.mjs';
import { open, until } from './cluster.mjs';

const CHUNK = 256 * 1024;
const DAY_MS = 24 * 3600 * 1000;
const LARGE_BYTES = process.env.TEST_TIER === 'release' ? 100e6 : 5e6;

const { cluster, device } = await open();
const server = new Client(cluster.url(), { timeoutMs: 300_000 });
const through = (fetch) => new Client(cluster.url(), { timeoutMs: 300_000, fetch });
const bytesOf = async (blob) => Buffer.from(await blob.arrayBuffer());
const keysOf = async (path) => (await all(server.scan(path))).map(({ key }) => key);
const stemOf = (id) => id.slice(0, -64);
const problem = (code) => Response.json({ code, detail: code }, { status: 403 });

async function all(items) {
  const found = [];
  for await (const item of items) found.push(item);
  return found;
}

// Opens a page of another origin than its node. `photos` are the files of `path`.
async function pageOf(context, path, options) {
  const page = await context.newPage();
  await page.goto(`${cluster.url(1)}/shoal/demo/blank.html`);
  await page.evaluate(
    async ([nodes, path, options]) => {
      globalThis.db = (await import('/shoal/index.js')).open({ nodes, name: path });
      if (options) globalThis.photos = (await import('/shoal/files.js')).files(db, path, options);
    },
    [cluster.url(0), path, options],
  );
  return page;
}

// Returns the files of a replica in memory, whose requests for them go through
// `intercept(url, options, send)`.
function replicaOf(t, path, intercept, options) {
  const real = fetch;
  const db = openReplica({ nodes: cluster.url() });
  t.after(() => db.close({ force: true }));
  db.http.fetch = (url, options) => intercept(url.pathname, options, () => real(url, options));
  return [files(db, path, options), db];
}

test('files of all sizes are read as they were written, and leave no key when deleted', async () => {
  const store = server.files('docs/sizes');
  for (const size of [0, 1, CHUNK, CHUNK + 1]) {
    const bytes = randomBytes(size);
    const info = await store.put(new File([bytes], 'é.png', { type: 'image/png' }), {
      prefix: 'a b/+:',
    });
    assert.deepEqual(await all(store.list({ prefix: 'a b/+' })), [
      { id: info.id, name: 'é.png', type: 'image/png', size },
    ]);
    assert.deepEqual(await bytesOf(await store.get(info.id)), bytes);
    await store.delete(info.id);
    await assert.rejects(store.get(info.id), { code: 'not_found' });
  }
  assert.deepEqual(await keysOf('docs/sizes'), []);
});

test('a range of a file reads only its chunks, and verifies all their bytes', async () => {
  const { size, ranges, invalid } = casesIn('files.json').ranged;
  const bytes = randomBytes(size);
  const { id } = await server.files('docs/ranged').put(bytes);

  const chunksRead = [];
  const store = through((url, options) => {
    const index = /~(\w{4})$/.exec(url.pathname)?.[1];
    if (index) chunksRead.push(parseInt(index, 16));
    return fetch(url, options);
  }).files('docs/ranged');
  // A read that is late also goes to a second node.
  const takeChunksRead = () => [...new Set(chunksRead.splice(0))].sort((a, b) => a - b);

  for (const { options, chunks } of ranges) {
    const expected = bytes.subarray(options.start, options.end);
    assert.deepEqual(await bytesOf(await store.get(id, options)), expected);
    assert.deepEqual(takeChunksRead(), chunks);

    const pieces = await all(store.stream(id, options));
    assert.deepEqual(Buffer.concat(pieces), expected);
    assert.equal(pieces.length, chunks.length);
    assert.deepEqual(takeChunksRead(), chunks);
  }
  for (const options of invalid) {
    await assert.rejects(store.get(id, options), { code: 'bad_request' });
    await assert.rejects(all(store.stream(id, options)), { code: 'bad_request' });
  }

  // Change the last byte of the file. A range before that byte fails only in the same chunk.
  const lastChunk = bytes.subarray(2 * CHUNK);
  lastChunk[lastChunk.length - 1] ^= 1;
  await server.put(['docs', 'ranged', (await keysOf('docs/ranged')).at(-1)], lastChunk);
  await assert.rejects(store.get(id, { start: 2 * CHUNK, end: 2 * CHUNK + 1 }), {
    code: 'incomplete',
  });
  assert.equal((await store.get(id, { start: 2 * CHUNK - 1, end: 2 * CHUNK })).size, 1);
});

// Returns files whose requests for the chunks after the first one wait until four are there. Those
// for the chunk `refused` fail. `seen` has the most chunks in flight, and the types of their reads.
function gated(path, refused) {
  const seen = { atOnceMax: 0, types: new Set() };
  const held = [];
  let atOnce = 0;
  const gate = async (url, options) => {
    const index = parseInt(/~(\w{4})$/.exec(url.pathname)?.[1], 16);
    if (Number.isNaN(index) || options.method === 'DELETE') return fetch(url, options);

    seen.atOnceMax = Math.max(seen.atOnceMax, ++atOnce);
    try {
      if (index >= 1 && index <= 4) {
        await new Promise((resolve) => {
          if (held.push(resolve) === 4) for (const release of held.splice(0)) release();
        });
      }
      if (index === refused) return problem('limit');
      const response = await fetch(url, options);
      if (options.method === 'GET') seen.types.add(response.headers.get('content-type'));
      return response;
    } finally {
      atOnce--;
    }
  };
  // With so much time, each chunk counts as quick.
  return [new Client(cluster.url(), { timeoutMs: DAY_MS, fetch: gate }).files(path), seen];
}

test('four chunks move at once, and as bytes', async () => {
  const [store, seen] = gated('docs/together');
  const bytes = randomBytes(6 * CHUNK + 1);
  const { id } = await store.put(bytes);
  assert.ok(bytes.equals(await bytesOf(await store.get(id))));
  assert.deepEqual(seen, { atOnceMax: 4, types: new Set(['application/octet-stream']) });
});

test('an upload with a refused chunk takes back those that were sent beside it', async () => {
  const [store] = gated('docs/refused', 1);
  await assert.rejects(store.put(new Uint8Array(6 * CHUNK)), { code: 'limit' });
  assert.deepEqual(await keysOf('docs/refused'), []);
});

test('chunks that take much of the timeout move one at a time', async () => {
  const window = new Window(0);
  window.add(Promise.resolve());
  await window.take();
  window.add(Promise.resolve());
  assert.equal(window.hasRoom, false);
});

test('bad input stores nothing, and a failed upload takes its chunks back', async () => {
  for (const keyspace of ['app', 'core', 'cache'])
    await assert.rejects(server.files(`${keyspace}/bad`).put(randomBytes(1)), /cannot hold files/);
  const store = server.files('docs/bad');
  await assert.rejects(store.put('text'), { code: 'bad_request' });
  await assert.rejects(store.put(randomBytes(1), { prefix: '~' }), { code: 'bad_request' });
  await assert.rejects(store.delete(''), { code: 'bad_request' });

  async function* breaking() {
    yield randomBytes(CHUNK + 1);
    assert.deepEqual([(await keysOf('docs/bad')).length, await all(store.list())], [1, []]);
    throw new Error('broken pipe');
  }
  await assert.rejects(store.put(breaking()), /broken pipe/);
  assert.deepEqual(await keysOf('docs/bad'), []);
});

test('an upload fails with the error of its source, and can be aborted while that stalls', async () => {
  const store = server.files('docs/stalled');
  const stop = new AbortController();
  await assert.rejects(store.put(createReadStream('no-such-file')), { code: 'ENOENT' });

  async function* stalling() {
    yield randomBytes(CHUNK);
    await new Promise(() => stop.abort());
  }
  await assert.rejects(store.put(stalling(), { signal: stop.signal }), { name: 'AbortError' });
  assert.deepEqual(await keysOf('docs/stalled'), []);
});

test('a reader trusts neither the type, nor the chunks, nor the manifest', async (t) => {
  const store = server.files('docs/forged');
  for (const type of ['text/html', 'image/svg+xml', 'video/x+xml', 'image/png,text/html']) {
    assert.equal(
      (await store.get((await store.put(new Uint8Array(), { type })).id)).type,
      'application/octet-stream',
    );
  }
  const { id } = await store.put(Buffer.from('abc'));
  await server.put(
    `docs/forged/${(await keysOf('docs/forged')).find((key) => key.includes('~'))}`,
    Buffer.from('abd'),
  );
  await assert.rejects(store.get(id), { code: 'incomplete', retryable: true });

  const [photos] = replicaOf(t, 'docs/forged', (...all) => all[2]());
  const { value } = await server.get(`docs/forged/${stemOf(id)}`);
  for (const forged of [
    { sha256: [] },
    { sha256: [createHash('sha256').update('abd').digest('hex')] },
    { size: 2 },
    { name: 'a.exe' },
    { type: 'text/html' },
  ]) {
    await server.put(`docs/forged/${stemOf(id)}`, { ...value, ...forged });
    for (const reader of [store, photos])
      for (const method of ['get', 'info'])
        await assert.rejects(reader[method](id), { code: 'wrong_type' });
    await assert.rejects(store.delete(id), { code: 'wrong_type' });
  }
});

test('a put that is forbidden succeeds only if its own bytes are stored', async () => {
  const refusing = (isSent) =>
    through(async (url, options) =>
      options.method === 'PUT'
        ? (isSent && (await fetch(url, options)), problem('forbidden'))
        : fetch(url, options),
    );
  await refusing(true).files('docs/created').put(randomBytes(1));
  await assert.rejects(refusing(false).files('docs/created').put(randomBytes(1)), {
    code: 'forbidden',
  });
});

test('an upload fails if another user has created a manifest for its chunks', async () => {
  for (const forged of [{ size: 0, sha256: [] }, { sha256: ['0'.repeat(64)] }, { name: 'a.exe' }]) {
    const overtaken = through(async (url, options) => {
      if (options.method !== 'PUT' || String(url).includes('~')) return fetch(url, options);
      await fetch(url, {
        ...options,
        body: JSON.stringify({ ...JSON.parse(options.body), ...forged }),
      });
      return problem('forbidden');
    });
    await assert.rejects(overtaken.files('docs/overtaken').put(randomBytes(1)), {
      code: 'forbidden',
    });
  }
});

test('a sweep deletes only old chunks that no manifest names', async () => {
  const { rows, files, swept } = JSON.parse(
    readFileSync(new URL('../../../client-py/tests/files.json', import.meta.url)),
  );
  const running = `${'f'.repeat(32)}~${(Date.now() - 6 * DAY_MS).toString(16).padStart(12, '0')}00000000~0000`;
  const long = Array.from(
    { length: 20 },
    (_, index) => `${'0'.repeat(32)}~${'0'.repeat(20)}~${1000 + index}`,
  );
  for (const key of [running, ...long, ...swept])
    await server.put(`docs/swept/${key}`, Buffer.from('x'));
  for (const [key, value] of Object.entries(rows))
    await server.put(`docs/swept/${key}`, typeof value === 'string' ? Buffer.from(value) : value);

  assert.equal(await server.files('docs/swept').sweep(), long.length + swept.length);
  assert.deepEqual(await keysOf('docs/swept'), [...Object.keys(rows), running].sort());
  assert.deepEqual(await all(server.files('docs/swept').list()), files);
});

test('the outbox lists a refused upload, and retries or discards it', async (t) => {
  let isAllowed = false;
  const [photos, db] = replicaOf(t, 'docs/listed', (path, _, send) =>
    !isAllowed && path.endsWith('~0000') ? problem('forbidden') : send(),
  );
  const listed = async (count) => {
    for await (const rejected of db.outbox) if (rejected.length === count) return rejected;
  };
  const kept = await photos.put(new File(['kept'], 'a.txt', { type: 'text/plain' }));
  await photos.put(new File(['dropped'], 'b.txt'));
  const [first, second] = await listed(2);
  assert.deepEqual(
    [first.operation, first.path, first.key, first.code, first.value],
    ['upload', 'docs/listed', kept.id, 'forbidden', { name: 'a.txt', type: 'text/plain', size: 4 }],
  );

  db.outbox.discard(second.id);
  await listed(1);
  await assert.rejects(db.outbox.retry(first.id).acked, { code: 'forbidden' });
  const [again] = await listed(1);
  assert.notEqual(again.id, first.id);
  await assert.rejects(db.outbox.retry(first.id).acked, { code: 'not_found' });

  isAllowed = true;
  await db.outbox.retry(again.id).acked;
  assert.deepEqual([db.outbox.rejected, photos.uploads.value], [[], []]);
  assert.deepEqual(await all(server.files('docs/listed').list()), [kept]);
});

test('a refused upload stays until it is retried, and holds up no other', async (t) => {
  let isFull = true;
  const [photos, db] = replicaOf(t, 'docs/refused', (path, _, send) =>
    isFull && path.endsWith('~0001') ? problem('quota_exceeded') : send(),
  );
  const large = await photos.put(new Blob([randomBytes(CHUNK + 1)]));
  const small = await photos.put(new Blob(['x']));
  await assert.rejects(photos.uploaded(large.id), { code: 'quota_exceeded' });
  await photos.uploaded(small.id);
  assert.deepEqual(
    [photos.uploads.value.map(({ id }) => id), (await keysOf('docs/refused')).length],
    [[large.id], 2],
  );
  await assert.rejects(db.logout(), { code: 'pending' });

  isFull = false;
  await photos.retry(large.id);
  await photos.uploaded(large.id);
  assert.equal((await server.files('docs/refused').get(large.id)).size, CHUNK + 1);
});

test('an upload begins again if it is too old or has lost a chunk, and ends if it is deleted here', async (t) => {
  let begun = 0;
  let meddle;
  const [photos] = replicaOf(t, 'docs/again', async (path, { method }, send) => {
    const response = await send();
    if (method === 'PUT' && path.endsWith('~0000'))
      await meddle?.(photos.uploads.value[0].id, ++begun);
    const isFirst = path.includes('keyspaces') && begun === 0;
    return isFirst
      ? new Response(response.body, {
          headers: { date: new Date(Date.now() - 4 * DAY_MS).toUTCString() },
        })
      : response;
  });
  meddle = (id, count) => count === 2 && server.files('docs/again').delete(id);
  const { id } = await photos.put(new Blob(['abc']));
  await photos.uploaded(id);
  assert.deepEqual([begun, await (await server.files('docs/again').get(id)).text()], [3, 'abc']);

  meddle = (id) => photos.delete(id);
  const cancelled = await photos.put(new Blob(['abc']));
  await assert.rejects(photos.uploaded(cancelled.id), { code: 'not_found' });
  await photos.deleted(cancelled.id);
  assert.equal((await keysOf('docs/again')).length, 2);
});

test('the cache drops the file that was used least recently', async (t) => {
  const fetched = [];
  const [photos] = replicaOf(
    t,
    'docs/cached',
    (path, _, send) => (fetched.push(path.split('/').at(-1)), send()),
    { cacheBytes: 50_000 },
  );
  const [a, b, c] = await Promise.all(
    [1, 2, 3].map(async () => (await server.files('docs/cached').put(randomBytes(20_000))).id),
  );
  for (const id of [a, b, a, c, a, b]) await Promise.all([photos.get(id), photos.get(id)]);
  assert.deepEqual(
    fetched.filter((key) => [a, b, c].map(stemOf).includes(key)),
    [a, b, c, b].map(stemOf),
  );
});

test('a large file shows at once, delays no write, resumes in the next page, and reaches another device whole', async (t) => {
  const context = await device();
  let page = await pageOf(context, 'docs/large', {});
  const [id, hash] = await page.evaluate(async (size) => {
    const real = fetch;
    globalThis.fetch = (url, options) =>
      `${url}`.includes('~0002') ? new Promise(() => {}) : real(url, options);
    const bytes = new Uint8Array(size);
    for (let at = 0; at < size; at += 65536) crypto.getRandomValues(bytes.subarray(at, at + 65536));
    const { id } = await photos.put(new Blob([bytes], { type: 'image/jpeg' }));
    (globalThis.photo = photos.live(id)).subscribe(() => {});
    return [id, [...new Uint8Array(await crypto.subtle.digest('SHA-256', bytes))]];
  }, LARGE_BYTES);
  await until(page, () => [photo.value.state, photos.uploads.value[0].sentBytes], [
    'ready',
    2 * CHUNK,
  ]);
  await page.evaluate(() => db.collection('app/list').counter('notes').add(1).acked);

  const live = replicaOf(t, 'docs/large', (...all) => all[2]())[0].live(id);
  const stop = live.subscribe(() => {});
  await live.until(() => live.value.state === 'missing');
  const sent = await keysOf('docs/large');
  await page.close();

  const plain = await pageOf(context, 'docs/large');
  assert.equal(await plain.evaluate(() => db.logout().catch(({ code }) => code)), 'pending');
  [page] = await Promise.all([1, 2].map(() => pageOf(context, 'docs/large', {})));
  await page.evaluate((id) => photos.uploaded(id), id);
  assert.ok(!(await server.get(`docs/large/${sent[0]}`)).isAbsent);

  await live.until(() => live.value.state === 'ready');
  const { url } = live.value;
  assert.deepEqual(
    [
      ...createHash('sha256')
        .update(await bytesOf(await fetch(url)))
        .digest(),
    ],
    hash,
  );
  stop();
  await assert.rejects(fetch(url));

  await page.evaluate((id) => photos.delete(id).then(() => photos.deleted(id)), id);
  assert.deepEqual(await keysOf('docs/large'), []);
  await context.setOffline(true);
  assert.equal(
    await page.evaluate(async () =>
      (await photos.get((await photos.put(new Blob(['offline']))).id)).text(),
    ),
    'offline',
  );
  await plain.evaluate(() => db.logout({ force: true }));
  assert.deepEqual(await plain.evaluate(() => indexedDB.databases()), []);
});
