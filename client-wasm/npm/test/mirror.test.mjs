// A tab's copy of the data, without a browser.

import assert from 'node:assert/strict';
import { test } from 'node:test';

import { Mirror } from '../src/mirror.js';

test('an acknowledged write shows once, even if the tab has not heard that it is durable', () => {
  const reading = (value, writes) => [JSON.stringify({ ends: 0, view: { counter: String(value) }, writes })];
  const rows = new Mirror(() => {}).collection('app', 'list');
  const shown = () => rows.get('sum').view[0].value;
  rows.replace([]);
  rows.write({ id: 7, key: 'sum', path: [], what: 'add', form: 'int', text: '1' });
  assert.equal(shown(), 1);

  for (const unacknowledged of [[7], []]) {
    rows.set('sum', reading(1, unacknowledged));
    assert.equal(shown(), 1);
  }
});
