// Renewals and cancellation of locks, with scripted nodes and a virtual clock.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { lock } from '../src/consistent.js';
import { ShoalError } from '../src/errors.js';

// Nodes a, b and c grant everything, once `world.delay` for their name has resolved.
function start(t) {
  let now = 0;
  const world = { delay: {}, sent: [], isOffline: false };
  t.mock.timers.enable({ apis: ['setTimeout', 'Date'] });
  t.mock.method(performance, 'now', () => now);
  t.mock.method(globalThis, 'fetch', async (url, { body }) => {
    world.sent.push(...JSON.parse(body));
    await world.delay[url.host];
    return { ok: true, text: () => '[{"fence":7}]' };
  });

  const check = () => {
    if (world.isOffline) throw new ShoalError('offline', 'no connection');
  };
  const db = {
    http: {
      urls: ['http://a', 'http://b', 'http://c'],
      check,
      closed: new AbortController().signal,
    },
  };
  world.lock = (options) => lock(db, 'core/locks/a', options);
  world.pass = async (ms) => {
    for (const end = now + ms; now < end; await new Promise(setImmediate)) {
      now += 10;
      t.mock.timers.tick(10);
    }
  };
  return world;
}

for (const isOffline of [false, true]) {
  test(`short leases outlast a hanging node while the replica is ${isOffline ? 'offline' : 'online'}`, async (t) => {
    const world = start(t);
    const leases = await Promise.all([1, 2, 3].map(() => world.lock({ seconds: 1 })));
    Object.assign(world, { delay: { a: new Promise(() => {}) }, isOffline });
    await world.pass(3000);
    assert.ok(leases.every((lease) => lease.isHeld));

    world.delay.b = world.delay.c = world.delay.a;
    await world.pass(1000);
    assert.ok(leases.every((lease) => lease.signal.aborted));
  });
}

test('an acquire that is aborted in flight fails at once, and releases the lock', async (t) => {
  const world = start(t);
  const stop = new AbortController();
  let respond;
  let failure;
  world.delay.a = new Promise((resolve) => (respond = resolve));
  world.lock({ signal: stop.signal }).catch((error) => (failure = error));
  stop.abort();
  await world.pass(10);
  assert.equal(failure, stop.signal.reason);

  respond();
  await world.pass(10);
  assert.equal(world.sent.at(-1).release, 7);
});
