// The errors of admission control: their fields, and which of them are retried.

import assert from 'node:assert/strict';
import { test } from 'node:test';

import { ShoalError } from '../src/errors.js';
import { fastTransportOf } from '../src/http/transport.js';

test('the errors of the replica have the same fields as those of HTTP', () => {
  const busy = new ShoalError('overloaded', 'overloaded (cpu); try again in 50 ms');
  assert.deepEqual([busy.problem, busy.retryable], [{ resource: 'cpu', retry_after_ms: 50 }, true]);
  const full = new ShoalError(
    'quota_exceeded',
    'quota `stored_bytes` of `app/a` exceeded: the limit is 5',
  );
  assert.deepEqual(
    [full.problem, full.retryable],
    [{ quota: 'stored_bytes', scope: 'app/a', limit: 5 }, false],
  );
});

test('a rate quota is waited for at the same node, and a storage quota is not retried', async (t) => {
  const refusals = [{ quota: 'rate', retry_after_ms: 1 }, { quota: 'stored_bytes' }];
  const { mock } = t.mock.method(globalThis, 'fetch', async () =>
    Response.json({ code: 'quota_exceeded', ...refusals.shift() }, { status: 429 }),
  );
  const transport = fastTransportOf({ urls: ['http://a', 'http://b'], token() {}, check() {} });
  await assert.rejects(
    transport.send('GET', 'keyspaces'),
    (error) => error.problem.quota === 'stored_bytes',
  );
  assert.deepEqual(
    mock.calls.map((call) => call.arguments[0].host),
    ['a', 'a'],
  );
});

test('the request of a page asks each node once, and reports the refusal of one rather than the silence of another', async (t) => {
  const responses = [Response.json({ code: 'unavailable' }, { status: 503 })];
  const { mock } = t.mock.method(
    globalThis,
    'fetch',
    async () => responses.shift() ?? Promise.reject(new TypeError('no route')),
  );
  const transport = fastTransportOf({ urls: ['http://a', 'http://b'], token() {}, check() {} });
  await assert.rejects(transport.send('GET', 'keyspaces'), { code: 'unavailable' });
  await assert.rejects(transport.send('GET', 'keyspaces'), { code: 'offline' });
  assert.deepEqual(
    mock.calls.map((call) => call.arguments[0].host),
    ['a', 'b', 'a', 'b'],
  );
});
