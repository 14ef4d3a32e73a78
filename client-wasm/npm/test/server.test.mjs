// The client for servers, against real nodes. client-py/tests/test_cases.py describes the shared
// cases.

import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { Client, Operation, SigningKey, UnknownOutcome } from 'shoal-client/server';
import { Cluster } from './cluster.mjs';

const shared = join(import.meta.dirname, '../../../client-py/tests');
const cases = JSON.parse(readFileSync(join(shared, 'cases.json')));
const cluster = await Cluster.start('--policy', join(shared, 'cases.toml'));
after(() => cluster.stop());
const { token } = JSON.parse(
  await cluster.run(['--json', 'token', 'create', 'tests', '--grant', 'admin:*']),
);

function connect(t, options) {
  const client = new Client(
    [0, 1, 2].map((node) => cluster.url(node)),
    { token, timeoutMs: 300_000, ...options },
  );
  t.after(() => client.close());
  return client;
}

const camel = (name) => name.replace(/_(.?)/g, (_, letter) => letter.toUpperCase());
const mapped = (object, change) =>
  Object.fromEntries(Object.entries(object).map(([name, one]) => change(name, one)));

function argument(value, named) {
  if (typeof value === 'string' && value[0] === '$')
    return value
      .slice(1)
      .split('.')
      .reduce((one, name) => one[camel(name)], named);
  if (Array.isArray(value)) return value.map((one) => argument(one, named));
  if (value?.constructor !== Object) return value;
  if (value.$bytes) return Uint8Array.from(value.$bytes);
  if (value.$address) return argument(value.$address, named);
  if (value.$operation)
    return argument(value.$operation, named).reduce(
      (one, [name, ...args]) => one[camel(name)](...args),
      Operation,
    );
  if (value.$append) return (values) => [...values, value.$append];
  if (value.$calls)
    return (target) =>
      value.$calls.reduce(
        async (all, [name, ...args]) => [...(await all), (await target[name](...args)) ?? null],
        [],
      );
  return mapped(value, (name, one) => [name, argument(one, named)]);
}

// Returns the parts of a result that are expected.
function shown(result, expected) {
  if (expected?.constructor === Object && result)
    return mapped(expected, (name, one) => [
      name,
      shown(result[camel(name)], name === 'value' ? null : one),
    ]);
  if (Array.isArray(expected)) return result.map((one, index) => shown(one, expected[index]));
  return result instanceof Set ? [...result].sort() : result;
}

async function perform({ on = 'client', call, args, options, until = 'caught_up' }, named) {
  const last = options && mapped(options, (name, one) => [camel(name), one]);
  const result = await named[on][camel(call)](...argument([...args, last], named));
  if (!result?.[Symbol.asyncIterator]) return result;
  const rows = [];
  for await (const row of result) if (rows.push(row) && row.kind === until) break;
  return rows;
}

for (const { name, steps } of cases) {
  test(name, async (t) => {
    const named = { client: connect(t) };
    for (const step of steps) {
      if (step.error)
        await assert.rejects(perform(step, named), { code: step.error }, JSON.stringify(step));
      else named[step.as] = await perform(step, named);
      const expected = argument(step.result, named);
      if ('result' in step) assert.deepEqual(shown(named[step.as], expected), expected);
    }
  });
}

test('each method has a case, and so a twin in Python', () => {
  const methodsOf = (one) =>
    one === Object.prototype
      ? []
      : [...Object.getOwnPropertyNames(one), ...methodsOf(Object.getPrototypeOf(one))];
  const called = cases.flatMap(({ steps }) =>
    steps.filter(({ on }) => !on).map(({ call }) => camel(call)),
  );
  assert.deepEqual(
    new Set(methodsOf(Client.prototype)),
    new Set([...called, 'constructor', 'close', 'repeat']),
  );
});

test('concurrent writes count once although responses are lost', async (t) => {
  let count = 0;
  const shoal = connect(t, {
    fetch: (...request) =>
      fetch(...request).then((response) =>
        ++count % 3 ? response : Promise.reject(new TypeError('lost')),
      ),
  });
  await Promise.all(
    [1, 2, 3, 4, 5].flatMap((by) => [
      shoal.apply('app/lossy/a', Operation.counterAdd(by)),
      shoal.add('core/lossy/a', by),
    ]),
  );
  assert.deepEqual(
    (await shoal.getMany(['app/lossy/a', 'core/lossy/a'])).map(({ value }) => value),
    [15, 15],
  );
});

test('a write that is aborted in flight is unknown, and another client can repeat it', async (t) => {
  const stop = new AbortController();
  const shoal = connect(t, {
    fetch: (url, options) =>
      fetch(url, options).finally(() => options.headers?.['shoal-session'] && stop.abort()),
  });
  const add = (by, options) =>
    shoal.apply('app/aborted/a', Operation.counterAdd(by), options).catch((error) => error);
  const [sent, queued] = await Promise.all([1, 10].map((by) => add(by, { signal: stop.signal })));
  assert.ok(sent instanceof UnknownOutcome);
  assert.equal(queued, stop.signal.reason);

  await add(100);
  await connect(t).repeat(JSON.parse(JSON.stringify(sent.write)));
  assert.equal((await shoal.get('app/aborted/a')).value, 101);
});

test('a write after a read keeps all digits', async (t) => {
  const shoal = connect(t);
  const url = `${cluster.url()}/v1/data/docs/digits/a?as=document`;
  const headers = { authorization: `Bearer ${token}`, 'content-type': 'application/json' };
  await fetch(url, { method: 'PUT', headers, body: '{"rate":0.12345678901234567891}' });
  const read = await shoal.getDocument('docs/digits/a');
  await shoal.putDocument('docs/digits/a', { ...read.value, big: 2n ** 60n + 1n }, { after: read });
  assert.match(
    await (await fetch(url, { headers })).text(),
    /"big":1152921504606846977,"rate":0.12345678901234567891/,
  );
});

test('a signed token has its grants, and a wrong one ends a watch', async (t) => {
  const key = new SigningKey(
    await cluster.run(['signing-key', 'create', 'shop', '--grant', 'write:app/user']),
  );
  const shoal = connect(t, { token: () => key.sign('ada', ['write:app/user:ada']) });
  await shoal.put('app/user:ada/a', 1);
  await assert.rejects(shoal.watch('app/user:bob').next(), { code: 'forbidden' });
  await assert.rejects(connect(t, { token: 'shoal_wrong' }).watch('app/a').next(), {
    code: 'unauthenticated',
  });
});

test('a watch ends with its signal or its client, and so does a lease', async (t) => {
  const shoal = connect(t);
  const stop = new AbortController();
  const onLost = t.mock.fn();
  const watches = [shoal.watch('app/empty', { signal: stop.signal }), shoal.watch('app/empty')];
  for (const one of watches) assert.equal((await one.next()).value.kind, 'caught_up');
  await (await shoal.lock('core/locks/b', { seconds: 600, onLost })).release();
  await shoal.lock('core/locks/b', { seconds: 600, onLost });

  const [aborted, closed] = watches.map((one) => one.next());
  stop.abort();
  await assert.rejects(aborted, { name: 'AbortError' });
  await shoal.close();
  assert.deepEqual([(await closed).done, onLost.mock.callCount()], [true, 1]);
  await assert.rejects(shoal.get('app/a/b'), { code: 'closed' });
});
