// The stores that the clients of earlier releases have left in a browser, with their clusters
// (tests/fixtures). `record-store.mjs` has made the writes.

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { existsSync, readFileSync, readdirSync, rmSync } from 'node:fs';
import { machine } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { isDeepStrictEqual } from 'node:util';
import { Cluster, FILES, ROOT, browser, connect, freePorts, newDirectory } from './cluster.mjs';
import { restoreOrigin, saveOrigin } from './stored.mjs';

const FIXTURES = join(ROOT, 'tests/fixtures');
const RELEASES = readdirSync(FIXTURES).filter((name) => existsSync(join(FIXTURES, name, 'killed')));
assert.ok(RELEASES.length > 0);

// The format of the stores that this client writes.
const FORMAT = 11;

// The documents, and the rows of `app/list`, with all recorded writes.
const NOTES = [
  { id: 'edited', title: 'Oat milk', votes: 13, tags: ['b', 'c'] },
  { id: 'new', title: 'Tea', votes: 1 },
  { id: 'replaced', title: 'Bread', votes: 50, tags: ['x'] },
  { id: 'sent', title: 'Milk', votes: 16, tags: ['a', 'b'] },
];
const LIST = { clicks: 3, motto: 'offline', shops: ['Turin'] };

// Starts the recorded cluster and a browser with the recorded store. All their clocks show a time
// `passedSeconds` after the recording. The page reaches no node until `page.isCut` is cleared.
async function openRecording(t, release, passedSeconds) {
  const folder = join(FIXTURES, release, 'killed');
  const recorded = Number(readFileSync(join(folder, 'time'), 'utf8'));
  const offset = recorded + passedSeconds - Math.floor(Date.now() / 1000);

  const directory = newDirectory();
  execFileSync('tar', ['-xzf', join(folder, 'shoal-dev.tar.gz')], { cwd: directory });
  const env = {
    ...process.env,
    XDG_STATE_HOME: join(directory, 'state'),
    LD_PRELOAD: `/usr/lib/${machine()}-linux-gnu/faketime/libfaketimeMT.so.1`,
    FAKETIME: offset < 0 ? `${offset}` : `+${offset}`,
    FAKETIME_DONT_FAKE_MONOTONIC: '1',
  };
  const cluster = await Cluster.launch(await freePorts(), ['--web-dir', FILES], { directory, env });
  const context = await browser();
  t.after(async () => {
    await context.close();
    rmSync(context.directory, { recursive: true, force: true });
    await cluster.stop();
  });

  await context.addInitScript((offset) => {
    const now = Date.now;
    Date.now = () => now() + 1000 * offset;
  }, offset);
  const page = Object.assign(await context.newPage(), { isCut: true });
  await context.route('**/shoal.json', (route) => (page.isCut ? route.abort() : route.continue()));
  await page.goto(`${cluster.url()}/shoal/demo/blank.html`);

  // The store has the addresses of the nodes, whose ports have changed.
  const text = readFileSync(join(folder, 'browser.json'), 'utf8');
  const shift = cluster.base - new URL(JSON.parse(text).url).port;
  const moved = text.replace(/127\.0\.0\.1:(\d+)/g, (_, port) => `127.0.0.1:${+port + shift}`);
  await restoreOrigin(page, JSON.parse(moved));
  return { cluster, page };
}

// Opens the client. Chromium checks the certificates of WebTransport by the real time.
async function load(page) {
  await connect(page, { transport: 'websocket' });
  await page.evaluate(async () => {
    globalThis.notes = await shoal.documents('docs/notes').loaded();
  });
}

function shownBy(page) {
  return page.evaluate(async () => ({
    notes: (await notes.find({ order: 'id' })).rows,
    list: {
      clicks: await list.counter('clicks').get(),
      motto: await list.register('motto').get(),
      shops: [...(await list.set('shops').get())],
    },
  }));
}

async function storedBy(cluster) {
  const rows = async (path) =>
    (await cluster.run(['export', path, '--plain'])).split('\n').map((line) => JSON.parse(line));
  return {
    notes: (await rows('docs/notes')).map(({ key, value }) => ({ id: key, ...value })),
    list: Object.fromEntries((await rows('app/list')).map(({ key, value }) => [key, value])),
  };
}

const rejectedBy = (page) =>
  page.evaluate(() => shoal.outbox.rejected.map(({ path, key, code }) => `${path}/${key} ${code}`));

for (const release of RELEASES) {
  for (const [when, passedSeconds] of [
    ['a minute', 60],
    ['ten years', 10 * 365 * 86_400],
  ]) {
    test(`a store of ${release} shows and sends its unsent writes ${when} later`, async (t) => {
      const { cluster, page } = await openRecording(t, release, passedSeconds);
      await load(page);
      assert.deepEqual(await shownBy(page), { notes: NOTES, list: LIST });

      page.isCut = false;
      await page.evaluate(() => shoal.synced());
      assert.deepEqual(await storedBy(cluster), { notes: NOTES, list: LIST });
      assert.equal(await cluster.run(['get', 'lww/settings/theme']), '"dark"');
      // Nodes accept the recorded session until they trust the new time, so even the write that
      // was sent without a response is acknowledged.
      assert.deepEqual(await rejectedBy(page), ['app/posts/edited wrong_type']);

      // Further writes build on the recorded ones, also after a reload.
      await page.reload();
      await load(page);
      await page.evaluate(async () => {
        const { add, addToSet } = await import('/shoal/index.js');
        await notes.update('edited', { votes: add(1), tags: addToSet('d') }).acked;
        await notes.update('replaced', { votes: add(1) }).acked;
        await notes.update('sent', { votes: add(1) }).acked;
        await notes.delete('new').acked;
        await notes.insert({ id: 'deleted', title: 'Back' }).acked;
        await list.counter('clicks').add(1).acked;
      });
      const [edited, , replaced, sent] = NOTES;
      const expected = {
        notes: [
          { id: 'deleted', title: 'Back' },
          { ...edited, votes: 14, tags: ['b', 'c', 'd'] },
          { ...replaced, votes: 51 },
          { ...sent, votes: 17 },
        ],
        list: { ...LIST, clicks: 4 },
      };
      assert.deepEqual(await storedBy(cluster), expected);
      for (let shown; !isDeepStrictEqual(shown, expected);) shown = await shownBy(page);

      // The client that wrote the store must refuse it from now on.
      const [{ tables }] = (await saveOrigin(page)).databases;
      const { records } = tables.find(({ name }) => name === 'meta');
      const [, format] = records.find(([key]) => atob(key.$buffer).endsWith('Format'));
      assert.equal(atob(format.$bytes).charCodeAt(0), FORMAT);
    });
  }
}
