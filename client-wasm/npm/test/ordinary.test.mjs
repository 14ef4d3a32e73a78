// The quick ways to copy and encode a value agree with the general ones.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { runInNewContext } from 'node:vm';
import { copyOf } from '../src/http/transaction.js';
import { copyIfOrdinary, encode } from '../src/server/ordinary.js';
import { atomic } from '../src/values/atomic.js';
import { parseExact, stringify } from '../src/values/json.js';

const ORDINARY = [0, -1.5, 1e-7, 2 ** 53 - 1, '', 'é\ud800"', true, null, [], {}, { a: undefined }];
const SPECIAL = [
  2n ** 64n,
  2 ** 53,
  -1e300,
  parseExact('0.12345678901234567891'),
  atomic({ a: 1 }),
  { toJSON: () => 1n },
  JSON.parse('{"__proto__": {"a": 1}}'),
  runInNewContext('({ a: 1 })'),
];
const NOT_JSON = [
  NaN,
  Infinity,
  new Date(0),
  new Map(),
  new Uint8Array(1),
  () => {},
  [undefined],
  Array(1),
  Object.assign([1], { a: 1 }),
  { [Symbol('a')]: 1 },
];
const nested = (values) => values.flatMap((value) => [value, { a: [1, { b: value }], c: 2 }]);

test('an ordinary value is copied as JSON would, and shares nothing with its copy', () => {
  for (const value of nested(ORDINARY)) assert.deepEqual(copyIfOrdinary(value), copyOf(value));

  const value = { a: [{ b: 1 }] };
  const copy = copyIfOrdinary(value);
  value.a[0].b = 2;
  assert.deepEqual(copy, { a: [{ b: 1 }] });
});

test('a value that needs a special form or a refusal is not ordinary', () => {
  const cycle = {};
  cycle.self = cycle;
  for (const value of nested([...SPECIAL, ...NOT_JSON, cycle]))
    assert.equal(copyIfOrdinary(value), undefined);
});

test('each value gets the same text from both encoders', () => {
  for (const value of nested([...ORDINARY, ...SPECIAL, ...NOT_JSON]))
    assert.equal(encode(value), stringify(value));
});
