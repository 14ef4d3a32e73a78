// Failover, deadlines and regions of the client for servers, with scripted nodes and a virtual
// clock.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Client, Operation } from '../src/server.js';

const NEVER = new Promise(() => {});
const refuse = () =>
  Promise.reject(new TypeError('fetch failed', { cause: { syscall: 'connect' } }));

// The first letters of a node's name are its region. `world[name](path, level)` can replace its
// responses. `sent` has the requests with data.
function start(t, settings, options) {
  let now = 0;
  t.mock.timers.enable({ apis: ['setTimeout'] });
  t.mock.method(performance, 'now', () => now);
  t.mock.method(Math, 'random', () => 0.2);
  const usual = {
    keyspaces: { layout: 'collection', conflict: 'lww', regions: ['eu', 'us'], ...settings },
    sessions: { session: 's' },
    batch: [{ acks: 2 }],
  };
  const world = {
    sent: [],
    hosts: () =>
      world.sent
        .splice(0)
        .map(({ host }) => host)
        .join(' '),
  };
  const fetch = async ({ host, pathname, searchParams }, request) => {
    const level = searchParams.get('level');
    const path = pathname.replace('/v1', '').split('/')[1];
    if (/data|query|batch|transaction/.test(path))
      world.sent.push({ host, path, level, ...request });
    const body = (await world[host]?.(path, level)) ??
      usual[path] ?? { key: 'b', acks: 2, fallbacks: 0, rows: [], complete: true };
    const headers = new Headers({
      'shoal-region': world.balanced ?? host.slice(0, 2),
      'shoal-context': 'written',
    });
    return body instanceof Response
      ? body
      : { ok: !body.code, headers, text: () => JSON.stringify(body) };
  };
  world.shoal = new Client('http://eu1,http://eu2,http://us1', { fetch, ...options });
  world.pass = (ms) => ((now += ms), t.mock.timers.tick(ms));
  world.run = async (promise) => {
    let isOver = false;
    Promise.allSettled([promise]).then(() => (isOver = true));
    while ((await new Promise(setImmediate), !isOver)) world.pass(500);
    return promise;
  };
  return world;
}

test('a write leaves a silent region with its number, and the client returns after a healthy minute', async (t) => {
  const world = start(t);
  world.eu1 = world.eu2 = (path) => (path === 'data' ? NEVER : undefined);
  await world.run(world.shoal.put('k/a/b', 1));
  assert.deepEqual(
    world.sent.map(({ headers }) => headers['shoal-session']),
    ['s:1', 's:1', 's:1'],
  );

  world.eu1 = world.eu2 = undefined;
  await world.shoal.get('k/a/b');
  world.pass(61_000);
  await world.shoal.get('k/a/b');
  assert.equal(world.sent.at(-1).headers['shoal-context'], 'written');
  assert.equal(world.hosts(), 'eu1 eu2 us1 us1 eu1');
});

test('a query in another region first fetches the own writes, and fails once without them', async (t) => {
  const world = start(t);
  for (const at of ['k/a:1/b', 'k/a2/b']) await world.shoal.put(at, 1);
  Object.assign(world, {
    eu1: refuse,
    eu2: refuse,
    us1: (path) => (path === 'batch' ? [{ code: 'stale' }] : undefined),
  });
  await assert.rejects(world.shoal.findPage('k/a', { below: true }), { code: 'stale' });
  assert.deepEqual(JSON.parse(world.sent.at(-1).body), [
    { at: 'k/a%3A1/b', get: true, context: 'written' },
  ]);
  await world.shoal.findPage('k/a', { below: true });
});

test('files and listings of collections show the own writes in another region', async (t) => {
  const world = start(t);
  const files = world.shoal.files('k/a');
  const id = '0'.repeat(96);
  // A deletion first reads the manifest.
  const responses = [{ code: 'not_found' }];
  world.eu1 = world.eu2 = (path) => (path === 'data' ? responses.pop() : undefined);
  await files.delete(id);
  Object.assign(world, {
    eu1: refuse,
    eu2: refuse,
    us1: (path) => ({ batch: [{ code: 'stale' }], data: { code: 'not_found' } })[path],
  });
  assert.equal(await files.info(id), null);
  assert.equal(world.sent.at(-1).headers['shoal-context'], 'written');
  await assert.rejects(world.run(world.shoal.collections('k')), { code: 'stale' });
});

test('a listing of collections has the level of its call, or else that of the client', async (t) => {
  const world = start(t, {}, { level: 'global' });
  const levels = [];
  world.eu1 = world.eu2 = (_, level) => (
    levels.push(level),
    { collections: [], complete: true, layout: 'collection', regions: ['eu', 'us'] }
  );
  await world.shoal.collections('k');
  await world.shoal.collections('k', { level: 'each' });
  assert.deepEqual(levels.slice(-2), ['global', 'each']);
});

test('another region is read at `each` until forgotten writes are old', async (t) => {
  const world = start(t);
  world.eu1 = world.eu2 = (path) =>
    path === 'batch' ? Array(1000).fill({ acks: 2, fallbacks: 0, context: 'written' }) : undefined;
  for (let round = 0; round < 11; round++)
    await world.shoal.applyMany(
      Array.from({ length: 1000 }, (_, key) => [`k/${round}/${key}`, Operation.counterAdd(1)]),
    );
  await world.shoal.get('k/0/0');
  assert.equal(world.sent.at(-1).level, null);
  world.eu1 = world.eu2 = refuse;
  for (const [ms, level] of [
    [0, 'each'],
    [0, 'each'],
    [600_000, 'each'],
    [0, null],
  ]) {
    world.pass(ms);
    await (ms ? world.shoal.findPage('k/0') : world.shoal.get('k/0/0'));
    assert.equal(world.sent.at(-1).level, level);
  }
});

test('a forgotten write in a lost region fails one read, and no put', async (t) => {
  const world = start(t, { conflict: 'siblings' });
  await world.shoal.put('k/a/old', 1);
  world.pass(600_000);
  await world.shoal.put('k/a/new', 1);
  Object.assign(world, {
    eu1: refuse,
    eu2: refuse,
    us1: (_, level) => (level === 'each' ? { code: 'unavailable' } : undefined),
  });
  await world.shoal.put('k/a/b', 1);
  await assert.rejects(world.shoal.get('k/a/old'), { code: 'stale' });
  world.pass(600_000);
  await world.shoal.findPage('k/a');
});

test('the move of a load balancer fails only the first read', async (t) => {
  const world = start(t);
  await world.shoal.put('k/a/old', 1);
  world.pass(600_000);
  world.balanced = 'us';
  world.eu1 = world.eu2 = (_, level) => (level === 'each' ? { code: 'unavailable' } : undefined);
  await assert.rejects(world.shoal.get('k/a/old'), { code: 'stale' });
  await world.shoal.put('k/a/new', 1);
  world.pass(600_000);
  await world.shoal.get('k/a/new');
});

for (const [name, ...given] of [
  ['of a confined keyspace', { confined: true, regions: ['us'] }],
  ['without failover', {}, { region: 'us', failover: false }],
]) {
  test(`data ${name} stays in its region, and is unknown only if it was sent`, async (t) => {
    const world = start(t, ...given);
    await world.shoal.put('k/a/b', 1);
    world.us1 = refuse;
    await assert.rejects(world.run(world.shoal.put('k/a/b', 2)), { code: 'offline' });
    world.us1 = () => NEVER;
    await assert.rejects(world.run(world.shoal.get('k/a/b')), { code: 'timeout' });
    await assert.rejects(world.run(world.shoal.put('k/a/b', 3)), { code: 'unknown' });
    assert.doesNotMatch(world.hosts(), /eu/);
  });
}

test('a batch avoids a silent node, and is not repeated once it may be stored', async (t) => {
  const world = start(t);
  await world.shoal.get('k/a/b');
  await world.shoal.get('k/a/b');
  Object.assign(world, {
    sent: [],
    eu1: () => NEVER,
    eu2: (path) => (path === 'batch' ? new Response('Bad Gateway', { status: 502 }) : undefined),
  });
  await assert.rejects(world.run(world.shoal.applyMany([['k/a/b', Operation.counterAdd(1)]])), {
    code: 'unknown',
    write: null,
  });
  assert.equal(world.hosts(), 'eu2');
});

test('a watch leaves a silent node after its last whole event, and fails when no node serves it', async (t) => {
  const world = start(t);
  await world.shoal.get('k/a/b');
  const stream = (text) => () => {
    const start = (queue) =>
      new TextEncoder().encode(text).map((byte) => queue.enqueue(Uint8Array.of(byte)));
    return new Response(new ReadableStream({ start }), {
      headers: { 'content-type': 'text/event-stream' },
    });
  };
  // The get has gone to eu1, so the watch begins at eu2.
  world.eu2 = stream('event: changed\ndata: {"key":"é"}\n\nid: 1\n\nid: 2\nevent: changed\n');
  world.eu1 = stream(':\n\nid: 3\nevent: deleted\ndata: {"key":"b"}\n\n');
  const changes = world.shoal.watch('k');
  assert.equal((await changes.next()).value.entry.key, 'é');
  assert.equal((await world.run(changes.next())).value.position, '3');
  assert.equal(world.sent.at(-1).headers['last-event-id'], '1');

  world.eu1 = world.eu2 = world.us1 = refuse;
  await assert.rejects(world.run(changes.next()), { code: 'offline' });
});

test('each event of a watch has its own position, and progress reaches the consumer', async (t) => {
  const world = start(t);
  const events = [
    'id: abcdef',
    'position: 4 XYZ\nevent: changed\ndata: {"key":"a"}',
    'position: 6 \nevent: deleted\ndata: {"key":"b"}',
    'id: ghi\nevent: progress\ndata: {}',
    'position: 1 J\nevent: caught_up\ndata: {}',
  ];
  const text = events.map((event) => `${event}\n\n`).join('');
  const headers = { 'content-type': 'text/event-stream' };
  world.eu1 = world.eu2 = (path) => (path === 'data' ? new Response(text, { headers }) : undefined);

  const changes = world.shoal.watch('k');
  for (const expected of ['changed abcdXYZ', 'deleted abcdXY', 'progress ghi', 'caught_up gJ']) {
    const { kind, position } = (await changes.next()).value;
    assert.equal(`${kind} ${position}`, expected);
  }

  // The stream has ended, and the next one continues at the same node.
  await changes.next();
  assert.equal(world.sent.at(-1).headers['last-event-id'], 'gJ');
  assert.equal(world.hosts(), 'eu1 eu1');
});

test('a watch that outlives its token continues with a new one, unless that is refused', async (t) => {
  let token = 'old';
  const world = start(t, {}, { token: () => token });
  await world.shoal.get('k/a/b');
  const text =
    'id: 1\nevent: caught_up\ndata: {}\n\nevent: error\ndata: {"code":"unauthenticated"}\n\n';
  world.eu2 = () => new Response(text, { headers: { 'content-type': 'text/event-stream' } });
  const changes = world.shoal.watch('k');
  await changes.next();
  token = 'new';
  await changes.next();
  assert.deepEqual(world.sent.at(-1).headers, {
    accept: 'text/event-stream',
    'last-event-id': '1',
    authorization: 'Bearer new',
  });

  world.eu2 = () => Response.json({ code: 'unauthenticated' }, { status: 401 });
  await assert.rejects(changes.next(), { code: 'unauthenticated' });
});

test('a transaction has the conventions of its client', async (t) => {
  const world = start(t);
  world.eu1 = world.eu2 = (path) =>
    path === 'transaction' ? { results: [{ version: null }] } : undefined;
  await world.shoal.transaction(async (tx) =>
    tx.put('k/a/b', await tx.get('k/a/b'), { expiresIn: 5 }),
  );
  assert.deepEqual(JSON.parse(world.sent[1].body).actions, [
    { at: 'k/a/b', put: null, expires_in: 5, if_absent: true },
  ]);
  assert.deepEqual(await world.shoal.commit([{ at: 'k/a/b', get: true }]), [
    { version: null, value: null, superseded: false },
  ]);
  assert.ok((await world.shoal.snapshot(['k/a/b']))[0].isAbsent);
});

test('a mistake that JSON would hide is refused before anything is sent', async (t) => {
  const { shoal, sent } = start(t);
  await assert.rejects(shoal.put('k/a/b', 1, { expires_in: 5 }), { code: 'config' });
  await assert.rejects(shoal.putDocument('k/a/b', { at: new Date() }), { code: 'value' });
  await assert.rejects(shoal.count('k/a', { where: { owner: undefined } }), { code: 'bad_query' });
  await assert.rejects(shoal.replace('k/a/b', undefined, 1), { code: 'bad_request' });
  assert.throws(() => new Client(undefined), { code: 'config' });
  assert.deepEqual(sent, []);
});

test('a condition that is undefined or null does not make a write unconditional', async (t) => {
  const { shoal, sent } = start(t);
  const at = 'k/a/b';
  const mistakes = [
    () => shoal.commit([{ at, put: 1, if_version: undefined }]),
    () => shoal.commit([{ at, put: 1, if_absent: undefined }]),
    () => shoal.commit([{ at, add: -1, least: undefined }]),
    () => shoal.commit([{ at, put: 1, ifVersion: undefined }]),
    () => shoal.put(at, 1, { after: undefined }),
    () => shoal.put(at, 1, { if_version: undefined }),
    () => shoal.delete(at, { fence: undefined }),
    () => shoal.patch(at, { a: 1 }, { where: undefined }),
    () => shoal.add(at, 1, { most: undefined }),
    () => shoal.clear('k/a', { prefix: undefined }),
    () => shoal.transaction((tx) => tx.put(at, 1, { fence: undefined })),
    async () => new Operation({ put: 1, if_version: undefined }),
    () => shoal.put(at, 1, { fence: null }),
    () => shoal.patch(at, { a: 1 }, { where: null }),
    () => shoal.add(at, -1, { least: null }),
    () => shoal.commit([{ at, put: 1, if_absent: null }]),
    () => shoal.commit([{ at, delete: true, fence: null }]),
    () => shoal.clear('k/a', { prefix: null }),
    () => shoal.transaction((tx) => tx.delete(at, { fence: null })),
  ];
  for (const mistake of mistakes) await assert.rejects(mistake, { code: 'config' }, `${mistake}`);
  assert.deepEqual(sent, []);
});

test('an expiry in the wrong unit is refused, and so is an unknown option', async (t) => {
  const { shoal, sent } = start(t);
  const at = 'k/a/b';
  const nowMs = Date.now();
  const nowS = Math.floor(nowMs / 1000);
  const mistakes = [
    () => shoal.put(at, 1, { expiresAt: nowS }),
    () => shoal.put(at, 1, { expiresAt: nowMs * 1000 }),
    () => shoal.putDocument(at, {}, { expiresAt: new Date() }),
    () => shoal.create(at, 1, { expiresIn: nowS }),
    () => shoal.update(at, () => 1, { expiresIn: 0.5 }),
    () => shoal.commit([{ at, put: 1, expires_in: nowMs }]),
    () => shoal.transaction((tx) => tx.put(at, 1, { expiresAt: nowS })),
    () => shoal.createKeyspace('k', { conflict: 'lww', ttl: nowMs }),
  ];
  for (const mistake of mistakes)
    await assert.rejects(mistake, { code: 'bad_request' }, `${mistake}`);
  await assert.rejects(shoal.commit([{ at, put: 1, expiresIn: 60 }]), { code: 'config' });
  await assert.rejects(shoal.createKeyspace('k', { ttl_max: 60 }), { code: 'config' });
  assert.deepEqual(sent, []);
});

test('an object or a promise in an address is refused', async (t) => {
  const { shoal, sent } = start(t);
  const id = Promise.resolve('b');
  const mistakes = [
    () => shoal.put(['k', 'a', id], 1),
    () => shoal.put(['k', 'a', { id: 7 }], 1),
    () => shoal.put(`k/a/${id}`, 1),
    () => shoal.lock(`k/a/${{ id: 7 }}`),
    () => shoal.commit([{ at: ['k', 'a', id], put: 1 }]),
    () => shoal.addMember('g', id, 'editor'),
  ];
  for (const mistake of mistakes)
    await assert.rejects(mistake, { code: 'bad_request' }, `${mistake}`);
  assert.deepEqual(sent, []);

  // A user can choose any text as a key.
  await shoal.get(['k', 17, '[object Object]']);
});

test('no change of a group or user succeeds at another program', async (t) => {
  const { shoal, run } = start(t);
  const calls = {
    createGroup: ['site'],
    invite: ['g', 'r'],
    addMember: ['g', 'u', 'r'],
    removeMember: ['g', 'u'],
    deleteGroup: ['g'],
    deleteUser: ['u'],
  };
  for (const [name, given] of Object.entries(calls))
    await assert.rejects(run(shoal[name](...given)), { code: 'unknown' }, name);
});
