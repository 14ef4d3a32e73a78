// Tests of an application with users: its backend signs tokens, and each user has a collection that
// no other user can read.

import assert from 'node:assert/strict';
import { createServer } from 'node:http';
import { rmSync } from 'node:fs';
import { after, before, test } from 'node:test';
import { SigningKey, grant } from '../dist/server.js';
import { Cluster, browser, until } from './cluster.mjs';

let cluster;
let backend;
const browsers = [];

before(async () => {
  cluster = await Cluster.start('--auth', 'on');
  const key = new SigningKey(
    await cluster.run(['signing-key', 'create', 'shop', '--grant', 'write:app/user']),
  );
  // Here the query names the user. A real backend uses its login session.
  backend = createServer(async ({ url }, response) => {
    const user = new URL(url, 'http://localhost').searchParams.get('user');
    response.setHeader('access-control-allow-origin', '*');
    response.end(await key.sign(user, [grant`write:app/user:${user}`], { lifetime: 3 }));
  });
  await new Promise((done) => backend.listen(0, '127.0.0.1', done));
});
after(async () => {
  for (const one of browsers) {
    await one.close();
    rmSync(one.directory, { recursive: true, force: true });
  }
  backend.close();
  await cluster.stop();
});

async function login(user, node, context) {
  if (!context) browsers.push((context = await browser()));
  const page = await context.newPage();
  await page.goto(`${cluster.url(node)}/shoal/demo/blank.html`);
  await page.evaluate(
    async ([user, tokens]) => {
      const { open } = await import('/shoal/index.js');
      const token = () => fetch(`${tokens}/?user=${user}`).then((response) => response.text());
      globalThis.shoal = open({ account: user, token });
      globalThis.mine = await shoal.collection(`app/user:${user}`).loaded();
    },
    [user, `http://127.0.0.1:${backend.address().port}`],
  );
  return page;
}

test('users read and write their own data, with tokens that expire every few seconds', async () => {
  const ada = await login('ada', 0);
  const bob = await login('bob', 1);
  await ada.evaluate(() => mine.counter('visits').add(1).acked);
  await bob.evaluate(() => mine.counter('visits').add(10).acked);
  const again = await login('ada', 2);
  await until(again, () => mine.counter('visits').value, 1);

  const refused = await bob.evaluate(async () => {
    const write = shoal.collection('app/user:ada', { keep: false }).counter('visits').add(100);
    return write.acked.then(
      () => 'taken',
      (error) => error.code,
    );
  });
  assert.equal(refused, 'forbidden');
  await until(bob, () => shoal.outbox.rejected.length, 1);

  // This takes longer than a token is valid.
  for (let visits = 2; visits <= 8; visits += 1) {
    await ada.evaluate(() => mine.counter('visits').add(1).acked);
    await new Promise((done) => setTimeout(done, 700));
    await until(again, () => mine.counter('visits').value, visits);
  }
  assert.deepEqual(await ada.evaluate(() => shoal.outbox.rejected), []);
});

test('the next user of a browser gets another store', async () => {
  const ada = await login('cleo', 0);
  await ada.evaluate(() => mine.register('secret').put('hers'));
  const dan = await login('dan', 0, ada.context());
  const seen = await dan.evaluate(async () => [
    mine.live().value.length,
    (await indexedDB.databases()).length,
  ]);
  assert.deepEqual(seen, [0, 2]);
});

test('stored data opens on a silent network, and a token of another user that comes late is not used', async () => {
  const page = await login('fay', 0);
  const seen = await page.evaluate(async () => {
    await mine.register('note').put('hers').acked;
    shoal.close();
    const { open } = await import('/shoal/index.js');
    globalThis.fetch = () => new Promise(() => {});
    const late = Promise.withResolvers();
    const again = open({ account: 'fay', token: () => late.promise });
    const stored = await again.collection('app/user:fay').loaded();
    const seen = [stored.state, stored.register('note').value];
    late.resolve(`head.${btoa('{"sub":"gus","exp":1}')}.proof`);
    await again.until(() => again.status.state === 'offline');
    return [...seen, again.status.auth];
  });
  assert.deepEqual(seen, ['cached', 'hers', 'other-user']);
});

test('the token of another tab is used if the leading tab has none', async () => {
  const page = await login('hal', 0);
  await page.evaluate(async () => {
    shoal.close();
    const { open } = await import('/shoal/index.js');
    globalThis.shoal = open({ account: 'hal', token: async () => null });
    await shoal.until(() => shoal.status.auth === 'needs-login');
  });
  await (await login('hal', 0, page.context())).evaluate(() => mine.counter('visits').add(1).acked);
});

test('a page without a token shows why it gets no data', async () => {
  const context = await browser();
  browsers.push(context);
  const page = await context.newPage();
  await page.goto(`${cluster.url(0)}/shoal/demo/blank.html`);
  await page.evaluate(async () => {
    const { open } = await import('/shoal/index.js');
    globalThis.shoal = open();
  });
  await until(page, () => [shoal.status.auth, /not authenticated/.test(shoal.status.problem)], [
    'needs-login',
    true,
  ]);
});

test('a collection that the token does not allow to read fails with `forbidden`', async () => {
  const page = await login('eve', 0);
  const codes = await page.evaluate(async () => {
    const sync = () =>
      shoal
        .collection('app/user:ada')
        .loaded()
        .then(
          () => 'open',
          ({ code }) => code,
        );
    // Twice, because a refusal must not affect the next call.
    return [await sync(), await sync()];
  });
  assert.deepEqual(codes, ['forbidden', 'forbidden']);
});

test('a page whose token was revoked fetches another one, and gets all later changes', async () => {
  const create = (name) => cluster.run(['token', 'create', name, '--grant', 'read:app']);
  const first = await create('first');
  const second = await create('second');
  browsers.push(await browser());
  const page = await browsers.at(-1).newPage();
  await page.goto(`${cluster.url(0)}/shoal/demo/blank.html`);
  await page.evaluate(async (token) => {
    const { open } = await import('/shoal/index.js');
    globalThis.token = token;
    globalThis.shoal = open({ account: 'reader', token: async () => globalThis.token });
    globalThis.news = await shoal.collection('app/news').loaded();
  }, first);
  const listed = await cluster.run(['token', 'list']);
  await cluster.run([
    'token',
    'revoke',
    listed.match(/^.*\bfirst\b.*$/m)[0].match(/\b[0-9a-f]{16}\b/)[0],
  ]);
  await page.evaluate((token) => (globalThis.token = token), second);
  for (const text of ['one', 'two', 'three']) {
    await cluster.run(['put', 'app/news/last', JSON.stringify(text)]);
    await until(page, () => news.register('last').value, text);
  }
});

test('a name in a grant cannot stand for another user', () => {
  assert.equal(grant`write:app/user:${'%61da'}`, 'write:app/user:%2561da');
  for (const name of ['ada:x', 'ada/x', '*', '', undefined])
    assert.throws(() => grant`write:app/user:${name}`, TypeError);
});
