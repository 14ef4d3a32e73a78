// Batching, spreading and hedging of the client for servers. Most cases are shared with Python, and
// client-py/tests/balancing.md describes them.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Client, Operation } from 'shoal-client/server';
import { PLACES_COUNT } from '../src/http/admission.js';
import { Numbering, SESSION_KEYS_MAX } from '../src/server/numbering.js';
import { casesIn, perform, shown } from './cases.mjs';
import { PIN, ScriptedCluster, VirtualClock } from './scripted.mjs';

// The errors that have another name in JavaScript.
const ERRORS = { connect: { code: 'offline' }, cancelled: { name: 'AbortError' } };

function start(t, { nodes = { a: {}, b: {}, c: {} }, hosts, pinned, options } = {}) {
  const clock = new VirtualClock(t);
  const cluster = new ScriptedCluster(clock, nodes);
  const addresses = (hosts ?? Object.keys(nodes)).map((host) => `${host}:7400`);
  const url = pinned ? `shoal://${addresses}/?ca=${PIN}` : addresses.map((one) => `http://${one}`);
  const client = new Client(url, { ...options, fetch: cluster.fetch });
  return { clock, cluster, client };
}

function assertWithin(actual, expected, what) {
  const [least, most = least] = [expected].flat();
  assert.ok(least <= actual && actual <= most, `${what} is ${actual}, not ${expected}`);
}

// Makes one call, and checks its outcome. Returns whether it has succeeded.
async function callOnce({ clock, client }, caller, args) {
  const options = { ...caller.options };
  if (caller.cancel_ms) {
    const stop = new AbortController();
    clock.sleep(caller.cancel_ms).then(() => stop.abort());
    options.signal = stop.signal;
  }

  const target = caller.files ? client.files(caller.files) : client;
  const pending = perform({ call: caller.call, args, options }, { client: target });
  const [{ status, reason }] = await Promise.allSettled([pending]);
  if (caller.error && !(caller.successes && status === 'fulfilled')) {
    await assert.rejects(pending, ERRORS[caller.error] ?? { code: caller.error });
    assert.ok(reason.message.includes(caller.message ?? ''), reason.message);
    return false;
  }
  const result = await pending;
  if (caller.call === 'lock') await result.release();
  if (caller.result) assert.deepEqual(shown(result, caller.result), caller.result);
  return true;
}

async function runCallers(world, caller) {
  const { clock } = world;
  const { callers = 1, times = 1, pause_ms, longest_ms } = caller;
  let longestMs = 0;
  let successesCount = 0;
  const runOne = async (_, number) => {
    const args = JSON.parse(JSON.stringify(caller.args).replaceAll('{n}', number));
    for (let count = 0; count < times; count++) {
      const beganAt = clock.now;
      if (await callOnce(world, caller, args)) successesCount++;
      longestMs = Math.max(longestMs, clock.now - beganAt);
      if (pause_ms) await clock.sleep(pause_ms);
    }
  };
  await Promise.all(Array.from({ length: callers }, runOne));
  if (caller.successes) assertWithin(successesCount, caller.successes, 'the number of successes');
  if (longest_ms) assertWithin(longestMs, longest_ms, 'the longest call');
}

// Compares the requests of a step with its counts, and returns the nodes that got them.
function checkCounts(requests, step, previousNodes) {
  const attempts = requests.flatMap(({ attempts, node, url }) =>
    attempts.map(({ session }) => ({
      node,
      session,
      mayFallBack: !url.searchParams.has('fallback'),
    })),
  );
  const numbered = attempts.filter(({ session }) => session);
  const nodes = new Set(attempts.map(({ node }) => node));
  const counts = {
    requests: requests.length,
    batches: requests.filter(({ isBatch }) => isBatch).length,
    attempts: attempts.length,
    nodes_count: nodes.size,
    numbers_count: new Set(numbered.map(({ session }) => session)).size,
    may_fall_back: numbered.filter(({ mayFallBack }) => mayFallBack).length,
  };

  const { run, at = {}, same_nodes, ...expected } = step;
  for (const [name, count] of Object.entries(expected)) assertWithin(counts[name], count, name);
  for (const [name, count] of Object.entries(at))
    assertWithin(attempts.filter(({ node }) => node === name).length, count, `attempts at ${name}`);
  if (same_nodes) assert.deepEqual(nodes, previousNodes);
  return nodes;
}

for (const { name, steps, ...setup } of casesIn('balancing.json')) {
  test(name, async (t) => {
    const world = start(t, setup);
    const { clock, cluster } = world;
    let nodes;
    for (const step of steps) {
      Object.assign(cluster.nodes, step.nodes);
      Object.assign(cluster.keys, step.keys);
      if (step.wait_ms) await clock.run(clock.sleep(step.wait_ms));
      if (!step.run) continue;

      cluster.requests = [];
      await clock.run(Promise.all(step.run.map((caller) => runCallers(world, caller))));
      nodes = checkCounts(cluster.requests, step, nodes);
    }
  });
}

test('a call that finds no place says that it was never sent', async (t) => {
  const { clock, cluster, client } = start(t, { hosts: ['a'] });
  await clock.run(client.put('app/c/k', 0));
  cluster.nodes.a = { delay_ms: 100 };
  const earlier = Array.from({ length: PLACES_COUNT }, (_, n) => client.put(`app/c/k${n}`, 1));
  const late = client.put('app/c/late', 1, { timeoutMs: 50 });
  await clock.run(assert.rejects(late, { code: 'timeout', message: /never sent/ }));
  await clock.run(Promise.all(earlier));
  assert.ok(cluster.requests.every(({ attempts }) => !attempts.some(({ at }) => /late/.test(at))));
});

test('the functions of many updates can wait for other calls', async (t) => {
  const { clock, client } = start(t, { hosts: ['a'] });
  const merge = async () => (await client.get('app/c/other')).value;
  const update = (_, n) => client.update(`app/c/k${n}`, merge);
  await clock.run(Promise.all(Array.from({ length: 2 * PLACES_COUNT }, update)));
});

test('a call in a batch keeps its own deadline', async (t) => {
  const { clock, cluster, client } = start(t, { hosts: ['a'] });
  await clock.run(client.get('app/c/k'));
  cluster.keys.slow = { delay_ms: 1000 };

  const hasty = assert.rejects(client.get('app/c/slow', { timeoutMs: 100 }), { code: 'timeout' });
  const patient = client.get('app/c/slow');
  await clock.run(hasty);
  assert.ok(clock.now < 200);
  assert.equal((await clock.run(patient)).value, 1);
  assert.ok(cluster.requests[1].isBatch);
});

test('a write that is aborted before its batch leaves is not sent, and not unknown', async (t) => {
  const { clock, cluster, client } = start(t);
  const add = (key, options) => client.apply(`app/c/${key}`, Operation.counterAdd(1), options);
  await clock.run(add('first'));
  cluster.requests = [];

  const stop = new AbortController();
  setImmediate(() => stop.abort());
  const aborted = assert.rejects(add('a', { signal: stop.signal }), { name: 'AbortError' });
  await clock.run(Promise.all([aborted, add('b'), add('c')]));
  const sent = cluster.requests.flatMap(({ attempts }) => attempts.map(({ at }) => at));
  assert.deepEqual(sent, ['app/c/b', 'app/c/c']);
});

test('the repetition of a hedged write never falls back', async (t) => {
  const { clock, cluster, client } = start(t);
  cluster.keys.k = { first: [{ hang: true }], crowded: true };
  const added = client.apply('app/c/k', Operation.counterAdd(1));
  const { write } = await clock.run(added.catch((error) => error));

  cluster.requests = [];
  await assert.rejects(clock.run(client.repeat(write)), { code: 'unknown' });
  checkCounts(cluster.requests, { attempts: 1, may_fall_back: 0 });
});

test('a write that may be stored without its session offers no repetition', async (t) => {
  const { clock, cluster, client } = start(t);
  cluster.keys.k = { first: [{ crowded: true }, { reset: true }] };
  const added = client.apply('app/c/k', Operation.counterAdd(1));
  const { code, write } = await clock.run(added.catch((error) => error));
  assert.deepEqual([code, write], ['unknown', null]);
});

test('new keys bring no further sessions into the keys that are written again', () => {
  const numbering = new Numbering();
  let sessionsCount = 0;
  const write = (at) => {
    const reserved = numbering.reserve(at);
    if (reserved) return `${reserved.session.name}:${reserved.number}`;
    numbering.begin(`s${++sessionsCount}`);
    return write(at);
  };

  const busy = [];
  const rare = [];
  for (let round = 0; round < 4; round++) {
    busy.push(write('busy'), write('busy'));
    rare.push(write('rare'));
    for (let key = 0; key < SESSION_KEYS_MAX; key++) write(`${round}/${key}`);
  }
  assert.equal(sessionsCount, 5);
  assert.deepEqual(busy, ['s1:1', 's1:2', 's1:3', 's1:4', 's1:5', 's1:6', 's1:7', 's1:8']);
  assert.deepEqual(rare, ['s1:1', 's2:1', 's2:2', 's2:3']);
});

test('calls with different tokens share no request', async (t) => {
  const tokens = [];
  const { clock, cluster, client } = start(t, { options: { token: () => tokens.pop() ?? 'own' } });
  await clock.run(client.get('app/c/k'));
  cluster.requests = [];

  tokens.push('ada', 'bob', 'ada', 'bob');
  await clock.run(Promise.all([1, 2, 3, 4].map((key) => client.get(`app/c/${key}`))));
  const keysOf = ({ attempts }) => attempts.map(({ at }) => at.at(-1)).join('');
  assert.deepEqual(cluster.requests.map(keysOf), ['13', '24']);
});

test('a node is left if it is slow only for calls that are never hedged', async (t) => {
  const { clock, cluster, client } = start(t);
  const commitOften = async () => {
    cluster.requests = [];
    for (let count = 0; count < 60; count++) await client.commit([{ at: 'core/c/k', add: 1 }]);
  };
  await clock.run(commitOften());
  cluster.nodes.a = { delay_ms: 200 };
  await clock.run(commitOften());
  assert.equal(cluster.requests.filter(({ node }) => node === 'a').length, 3);
});

test('a member that has left gets no more calls', async (t) => {
  const { clock, cluster, client } = start(t, { hosts: ['a'], pinned: true });
  const getFor = async (seconds) => {
    cluster.requests = [];
    for (let count = 0; count < seconds; count++) {
      await client.get('app/c/k');
      await clock.sleep(1000);
    }
    return new Set(cluster.requests.map(({ node }) => node));
  };
  assert.deepEqual(await clock.run(getFor(10)), new Set('abc'));
  delete cluster.nodes.c;
  await clock.run(getFor(70));
  assert.deepEqual(await clock.run(getFor(30)), new Set('ab'));
});

test('members of another region are used only for a keyspace that is confined to it', async (t) => {
  const nodes = { a: { region: 'eu' }, b: { region: 'us' } };
  const options = { token: 'secret' };
  const { clock, cluster, client } = start(t, { nodes, hosts: ['a'], pinned: true, options });
  await clock.run(client.get('app/c/k'));
  cluster.nodes.a.down = true;
  await assert.rejects(clock.run(client.get('app/c/k')), { retryable: true });
  assert.deepEqual(cluster.hostsWithToken, new Set('a'));

  cluster.nodes.a.down = false;
  cluster.requests = [];
  await clock.run(client.get('confined/c/k'));
  assert.deepEqual(
    cluster.requests.map(({ node }) => node),
    ['b'],
  );
});
