// The client for servers under `shoal dev chaos`. It takes a minute, so only the release tier
// runs it.

import assert from 'node:assert/strict';
import { join } from 'node:path';
import { test } from 'node:test';
import { Client } from 'shoal-client/server';
import { Cluster } from './cluster.mjs';

const NAME = '64 callers count exactly under random faults';
const SECONDS = 60;

if (process.env.TEST_TIER === 'release') test(NAME, countUnderFaults);
else console.log(`left out until release: ${NAME}`);

async function countUnderFaults(t) {
  const cluster = await Cluster.start();
  t.after(() => cluster.stop());

  const callers = [process.execPath, join(import.meta.dirname, 'counting.mjs'), `${SECONDS}`];
  const output = await cluster.run(['dev', 'chaos', '--seed', '1', '--', ...callers]);
  const counts = Object.entries(JSON.parse(output));
  assert.ok(counts.every(([, count]) => count > 0));
  t.diagnostic(`${counts.reduce((sum, [, count]) => sum + count, 0)} additions`);

  const shoal = new Client(cluster.url(), { timeoutMs: 300_000 });
  for (const [address, count] of counts)
    assert.equal((await shoal.get(address)).value, count, address);
}
