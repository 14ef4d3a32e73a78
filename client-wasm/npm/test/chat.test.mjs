// The page of docs/recipes/chat.md, in two browsers against real nodes.

import assert from 'node:assert/strict';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { open } from 'shoal-client';
import { presence } from 'shoal-client/presence';
import { Client } from 'shoal-client/server';
import { open as start, site, until } from './cluster.mjs';

const recipe = readFileSync(new URL('../../../docs/recipes/chat.md', import.meta.url), 'utf8');
const blocks = recipe.matchAll(/^`(\S+)`:\n\n```\w*\n([^]*?)^```$/gm);
const files = Object.fromEntries([...blocks].map(([, name, code]) => [name, code]));

const directory = mkdtempSync(join(tmpdir(), 'shoal-chat-'));
const policy = join(directory, 'policy.toml');
writeFileSync(policy, files['policy.toml']);
const { cluster, device } = await start('--nodes', '1', '--policy', policy);
const script = files['chat.js'].replace('http://127.0.0.1:7400', cluster.url());
const origin = await site({
  '/index.html': files['index.html'].replaceAll('/node_modules/shoal-client/dist/', '/shoal/'),
  // The test needs the page's own client.
  '/chat.js': `${script}globalThis.db = db;`,
});
after(() => {
  origin.close();
  rmSync(directory, { recursive: true });
});

const tokenOf = (name) => cluster.run(['dev', 'token', name]);

// Opens the page for a user, in a browser of its own.
async function visit(name, channel) {
  const context = await device();
  const page = await context.newPage();
  page.on('pageerror', (error) => console.error('in the page:', error));
  page.on('dialog', (dialog) => dialog.accept());
  const settings = new URLSearchParams({
    name,
    token: await tokenOf(name),
    ...(channel && { channel }),
  });
  await page.goto(`${origin.url}/index.html#${settings}`);
  await page.waitForFunction(() => globalThis.db);
  return page;
}

async function say(page, text) {
  await page.fill('input', text);
  await page.press('input', 'Enter');
}

const here = () => document.querySelector('#here').textContent;
const typing = () => document.querySelector('#typing').textContent;
// The number of messages, and the first and the last one.
const shown = () => {
  const texts = [...document.querySelectorAll('li')].map((item) => item.textContent);
  return [texts.length, texts[0], texts.at(-1)];
};

test('two users chat, scroll back, write offline, and cannot forge each other', async () => {
  const ada = await visit('Ada');
  const channel = new URLSearchParams(new URL(ada.url()).hash.slice(1)).get('channel');
  const path = `docs/channel:${channel}:messages`;
  await ada.evaluate(async (path) => {
    const messages = db.documents(path);
    for (let number = 1; number <= 120; number++)
      messages.insert({ id: db.newId(), text: `${number}` });
    await db.synced();
  }, path);

  const ben = await visit('Ben', channel);
  await until(ben, shown, [50, 'Ada: 71', 'Ada: 120']);
  await until(ada, here, 'Here: Ada, Ben');
  await ben.fill('input', 'Hel');
  await until(ada, typing, 'Typing: Ben');
  await say(ben, 'Hello');
  await until(ada, typing, '');
  for (const page of [ada, ben]) await until(page, shown, [50, 'Ada: 72', 'Ben: Hello']);

  await ben.click('#older');
  await until(ben, shown, [100, 'Ada: 22', 'Ben: Hello']);
  await ben.click('#older');
  await until(ben, shown, [121, 'Ada: 1', 'Ben: Hello']);
  assert.equal(await ben.isVisible('#older'), false);

  // A deleted message lets an older one back in.
  await ben.dblclick('li:last-child');
  await until(ada, shown, [50, 'Ada: 71', 'Ada: 120']);

  const adasId = await ada.evaluate(() => db.newId());
  const refusals = await ben.evaluate(
    ([path, adasId]) => {
      const forged = [
        { id: adasId, text: 'forged' },
        { id: `9${db.newId().slice(1)}`, text: 'pinned' },
        { id: db.newId() },
      ];
      return Promise.all(
        forged.map((one) =>
          db
            .documents(path)
            .insert(one)
            .acked.catch(({ code }) => code),
        ),
      );
    },
    [path, adasId],
  );
  assert.deepEqual(refusals, ['forbidden', 'forbidden', 'forbidden']);

  // Offline, only the message waits. Presence and typing leave nothing behind.
  await cluster.signal('n1', 'SIGSTOP');
  await say(ada, 'Anyone?');
  await until(ada, shown, [50, 'Ada: 72', 'Ada: Anyone? (sending)']);
  await until(ada, () => [db.status.pending, db.outbox.rejected.length], [1, 0]);
  await cluster.signal('n1', 'SIGCONT');
  await until(ben, shown, [121, 'Ada: 1', 'Ada: Anyone?']);

  // A tab that closes deletes its entry. One that cannot do so loses it by its expiry.
  const deleted = ben.waitForRequest((request) => request.method() === 'DELETE');
  await ben.evaluate(() => dispatchEvent(new Event('pagehide')));
  await deleted;
  await ben.fill('input', 'Bye');
  await until(ada, typing, 'Typing: Ben');
  await ben.context().setOffline(true);
  await until(ada, here, 'Here: Ada');
});

test('a room is synced only while the tab is in it or shows it', async (t) => {
  const db = open({ nodes: cluster.url(), token: await tokenOf('Dan') });
  t.after(() => db.close({ force: true }));
  const { id } = await db.groups.create('channel');
  const room = presence(db, `presence/channel:${id}`);
  const rows = db.collection(room.path, { keep: false });

  room.enter({ name: 'Dan' });
  await room.until(() => room.value[0]?.isSelf);
  room.leave();
  assert.equal(rows.range, null);

  room.enter({ name: 'Daniel' });
  await room.until(() => room.value[0]?.state.name === 'Daniel');
});

test('a page hears of a change of its memberships without asking for it', async (t) => {
  const db = open({ nodes: cluster.url(), token: await tokenOf('Eve') });
  t.after(() => db.close({ force: true }));
  const token = await cluster.run(['token', 'create', 'service', '--grant', 'write:access']);
  const service = new Client(cluster.url(), { token });
  t.after(() => service.close());

  // Without its timer, the page lists its groups only when a node tells it to.
  const { setTimeout } = globalThis;
  t.mock.method(globalThis, 'setTimeout', (call, ms, ...rest) =>
    setTimeout(ms === 60_000 ? () => {} : call, ms, ...rest),
  );
  const { mine } = db.groups;
  const shows = (roles) => mine.until(() => mine.value?.map(({ role }) => role).join() === roles);
  await shows('');

  const { id } = await service.createGroup('channel');
  await service.addMember(id, db.status.user, 'member');
  await shows('member');
  await service.addMember(id, db.status.user, 'admin');
  await shows('admin');
  await service.deleteGroup(id);
  await shows('');
});
