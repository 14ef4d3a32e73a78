// A supervisor's queries and watches of a subtree, against a real node.

import assert from 'node:assert/strict';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { open } from 'shoal-client';
import { below } from 'shoal-client/below';
import { Client } from 'shoal-client/server';
import { Cluster } from './cluster.mjs';
import { eventually } from './oidc.mjs';

const directory = mkdtempSync(join(tmpdir(), 'shoal-below-'));
writeFileSync(
  join(directory, 'policy.toml'),
  `
issuer.main = { url = "https://id.example.com/", audience = "test", create = { site = 10 } }
group.site.admin = ["read:docs/site:{group}:in"]
`,
);
const cluster = await Cluster.start('--nodes', '1', '--policy', join(directory, 'policy.toml'));
const token = await cluster.run(['dev', 'token', 'ada']);
const db = open({ nodes: cluster.url(), token });
const ada = new Client(cluster.url(), { token, timeoutMs: 60_000 });
after(
  async () => (
    await db.close(),
    ada.close(),
    rmSync(directory, { recursive: true }),
    cluster.stop()
  ),
);

const site = `site:${(await ada.createGroup('site')).id}`;
const root = `${site}:in`;
const path = `docs/${site}:in`;
const all = below(db, path);
const put = (suffix, key, value) =>
  cluster.run(['put', `${path}${suffix}/${key}`, JSON.stringify(value)]);

// Stores `count` rows in turn in these collections. Each second one is open.
async function fill(suffixes, count) {
  const record = (_, at) => {
    const values = [{ json: { at, state: at % 2 ? 'done' : 'open' } }];
    return JSON.stringify({
      collection: root + suffixes[at % suffixes.length],
      key: `${at}`,
      type: 'register',
      values,
    });
  };
  writeFileSync(join(directory, 'rows.jsonl'), Array.from({ length: count }, record).join('\n'));
  await cluster.run(['import', 'docs', join(directory, 'rows.jsonl')]);
}

async function until(live, isSo) {
  for await (const value of live) if (isSo(value)) return value;
}

const COUNT = process.env.TEST_TIER === 'release' ? 25_000 : 100;
const INSIDE = ['', '/old', ':ada', ':ada:2026', ':ben'];
await fill(INSIDE, COUNT);
await fill(['-', '2', '2:ada', ';'], 200);

test('counts, lists and cursors have the subtree and nothing else', async () => {
  assert.equal(await all.count({ where: { state: 'open' } }), COUNT / 2);
  assert.deepEqual(
    await all.collections(),
    INSIDE.map((suffix) => root + suffix),
  );
  await assert.rejects(all.collections({ level: 'all' }), { code: 'bad_request' });
  const listed = await cluster.run(['ls', path, '--below', '--json']);
  assert.deepEqual(
    listed.split('\n').map((line) => JSON.parse(line).keys),
    INSIDE.map(() => COUNT / INSIDE.length),
  );
  assert.equal(
    await cluster.run(['count', `${path}:ada`, '--below']),
    `${(2 * COUNT) / INSIDE.length}`,
  );

  const foreign = Buffer.from(`${root}2`);
  const cursor = Buffer.from([0x92, 0xc4, foreign.length, ...foreign, 0xc4, 1, 0x35]).toString(
    'base64url',
  );
  for (const [reverse, suffix] of [
    [false, ':ada'],
    [true, '/old'],
  ]) {
    const { rows, examined } = await all.find({ cursor, reverse, limit: 1 });
    assert.deepEqual([rows[0].collection, examined], [root + suffix, 1]);
  }
});

test('an index gives the newest open rows of all collections, page by page', async () => {
  await cluster.run(['index', 'create', 'docs/site', 'state,at']);
  const query = { where: { state: 'open' }, order: 'at', reverse: true, limit: 20 };
  const find = () => all.find(query).catch((error) => assert.equal(error.code, 'needs_index'));
  await eventually(async () => (await find())?.index);
  const first = await all.find(query);
  const second = await all.find({ ...query, cursor: first.cursor });
  assert.deepEqual(
    [...first.rows, ...second.rows].map((row) => row.value.at),
    Array.from({ length: 40 }, (_, at) => COUNT - 2 - 2 * at),
  );
  assert.equal(second.examined, 20);
});

test('a watch reports new collections below its root, and none beside it', async () => {
  const changes = ada.watch(path, { below: true, initial: false });
  assert.equal((await changes.next()).value.kind, 'caught_up');
  await put('2', 'watched', {});
  await put(':cleo', 'watched', {});
  assert.equal((await changes.next()).value.entry.collection, `${root}:cleo`);
  await changes.return();
});

test('a live query follows writes, and fails beyond the grant', async () => {
  const query = { where: { state: 'urgent' }, order: 'at' };
  const live = all.live(query);
  assert.equal(below(db, path).live({ ...query }), live);
  assert.deepEqual(await until(live, ({ state }) => state !== 'loading'), {
    state: 'live',
    rows: [],
    error: undefined,
  });
  await put(':dan', 'leak', { state: 'urgent', at: 1 });
  assert.equal((await until(live, ({ rows, error }) => rows.length || error)).rows[0].key, 'leak');

  const wider = below(db, `docs/${site}`);
  await assert.rejects(wider.find(), { code: 'forbidden' });
  await assert.rejects(wider.collections(), { code: 'forbidden' });
  assert.equal(
    (await until(wider.live(), ({ state }) => state !== 'loading')).error.code,
    'forbidden',
  );
});
