// The leading tab, with a stub for its engine and with a clock that the test moves.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Leader } from '../src/leader.js';

test('a value that expires while the engine reads it is reported again', (t) => {
  let now = 1000;
  t.mock.method(Date, 'now', () => now);
  t.mock.timers.enable({ apis: ['setTimeout'] });
  const read = () => {
    const ends = now <= 1001 ? 1001 : 0;
    now += 5;
    return [JSON.stringify({ ends })];
  };
  const engine = { read, keys: () => ['k'], keyspaces: () => '[]', pending: () => 0, rejected: () => ['[]'] };
  const told = [];
  const leader = new Leader(engine, null, null, {}, (message) => told.push(message));

  leader.receive({ type: 'join', tab: 1, collections: [['app', 'c']] });
  t.mock.timers.tick(5);
  assert.deepEqual(told.at(-1).rows, [['app', 'c', 'k', ['{"ends":0}']]]);
});
