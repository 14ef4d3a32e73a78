// JavaScript reads the same views from the bytes of objects as nodes do.

import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';
import init, { sample } from '../dist/sandbox.js';
import { parse, utf8 } from '../src/values/json.js';
import { project } from '../src/values/object.js';
import { at } from '../src/values/views.js';

await init({ module_or_path: readFileSync(new URL('../dist/sandbox_bg.wasm', import.meta.url)) });

// As in `traces.rs`.
const SAMPLE_TIME = 8;

function valueOf([type, numbers]) {
  const bytes = Uint8Array.from(numbers);
  try {
    if (type === 'application/json')
      return parse(new TextDecoder('utf-8', { fatal: true }).decode(bytes));
  } catch {}
  return bytes;
}

const CONTENTS = {
  register: (values) => values.map(valueOf),
  set: (elements) =>
    new Set(elements.map((one) => (Array.isArray(one) ? Uint8Array.from(one) : one))),
  map: (fields) => Object.fromEntries(fields.map(([name, view]) => [name, viewOf(view)])),
};
const viewOf = (types) =>
  types.map(([type, value, end]) => ({
    type,
    value: CONTENTS[type]?.(value) ?? value,
    expiresAt: end || undefined,
  }));
// The views of nodes do not have the expiry of a document.
const undated = (one) => (one.type === 'map' ? { ...one, expiresAt: undefined } : one);
const setsIn = (view) =>
  view.flatMap(({ type, value }) =>
    type === 'map' ? Object.values(value).map(setsIn) : type === 'set' ? [...value] : [],
  );

test('random objects have the views of nodes, whole and field by field', () => {
  for (let seed = 0; seed < 1500; seed++) {
    const [bytes, conflict, json] = sample(seed);
    const expected = viewOf(parse(json));
    const read = (fields) =>
      project(bytes, 0, { conflict, time: SAMPLE_TIME }, fields).view.map(undated);
    assert.deepEqual([seed, read(), setsIn(read())], [seed, expected, setsIn(expected)]);
    for (const names of [[], ['a'], ['b', 'b', 'é']]) {
      const glance = (view) => [seed, view.length > 0, names.map((name) => at(view, [name]))];
      assert.deepEqual(glance(read(names.map(utf8))), glance(expected));
    }
  }
});

test('an object that ends too early shows nothing', () => {
  assert.deepEqual(project(Uint8Array.of(1, 0x93, 0xdd, 255, 255, 255, 255), 0, {}).view, []);
});
