// Tokens, logins and grants that change, against real nodes and without a browser.

import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { open } from 'shoal-client';
import { lock, versioned } from 'shoal-client/consistent';
import { SigningKey } from 'shoal-client/server';
import { Cluster } from './cluster.mjs';

const cluster = await Cluster.start('--auth', 'on');
after(() => cluster.stop());
const key = new SigningKey(
  await cluster.run([
    'signing-key',
    'create',
    'site',
    '--grant',
    'write:app',
    '--grant',
    'write:core',
  ]),
);

// Connects with the tokens of `login`, which the test can change.
async function start(t, login) {
  const shoal = open({
    nodes: cluster.url(0),
    token: async () => login.user && key.sign(login.user, login.grants),
    account: login.user,
  });
  t.after(() => shoal.close({ force: true }));
  await shoal.synced();
  return shoal;
}

test('no request carries the token of another user, and writes wait for their own', async (t) => {
  const login = { user: 'zoë', grants: ['write:app', 'write:core'] };
  const shoal = await start(t, login);
  login.user = 'ben';
  const calls = [
    () => versioned(shoal, 'core/a/b').put(1),
    () => lock(shoal, 'core/a/lock'),
    () => shoal.collection('app').count(),
    () => shoal.refreshToken(),
  ];
  for (const call of calls) await assert.rejects(call, { code: 'other_user' });
  assert.equal(shoal.status.auth, 'other-user');

  const { acked } = shoal.collection('app/drafts', { keep: false }).counter('words').add(1);
  login.user = null;
  await shoal.until(() => shoal.status.auth === 'needs-login');
  assert.deepEqual([shoal.status.state, shoal.status.pending], ['offline', 1]);
  login.user = 'zoë';
  await shoal.refreshToken();
  assert.equal(shoal.status.auth, 'ok');
  await acked;
});

test('a write whose response is lost is `unknown` if the user changes before it is repeated', async (t) => {
  const login = { user: 'ada', grants: ['write:app', 'write:core'] };
  const shoal = await start(t, login);
  t.mock.method(globalThis, 'fetch', async () => void (login.user = 'ben'));
  await assert.rejects(versioned(shoal, 'core/a/c').put(1), { code: 'unknown', message: /ben/ });
});

test('an error page is no token, the issuer belongs to the account, and a refused token needs a login', async (t) => {
  assert.throws(() => open({ nodes: cluster.url(0), token: () => null }), { code: 'config' });
  for (const [token, auth] of [
    ['502 Bad Gateway', 'unknown'],
    [await key.sign('ada', []), 'other-user'],
    ['shoal_unknown', 'needs-login'],
  ]) {
    const shoal = open({
      nodes: cluster.url(0),
      account: { iss: 'https://id.example.com', sub: 'ada' },
      token: () => token,
    });
    t.after(() => shoal.close({ force: true }));
    await shoal.documents('app/drafts').insert({});
    await shoal.until(() => shoal.status.state === 'offline' && shoal.status.auth === auth);
    assert.deepEqual([shoal.status.pending, shoal.outbox.rejected], [1, []]);
  }
});

test('a new grant is used at once, by writes, reads and subscriptions', async (t) => {
  const login = { user: 'ada', grants: ['write:app/first'] };
  const shoal = await start(t, login);
  const uses = {
    write: (one) => one.flag('on').enable().acked,
    read: (one) => one.flag('on').get(),
    sync: (one) => one.loaded(),
  };
  for (const [name, use] of Object.entries(uses)) {
    await assert.rejects(use(shoal.collection(`app/${name}`, { keep: false })), {
      code: 'forbidden',
    });
    login.grants.push(`write:app/${name}`);
    await use(shoal.collection(`app/${name}`, { keep: false }));
  }
});

test('a removed member loses the copy of a collection, and gets it back with the grant', async (t) => {
  const login = { user: 'ada', grants: ['write:app/own', 'write:app/team'] };
  const shoal = await start(t, login);
  const team = await shoal.collection('app/team').loaded();
  await team.register('plan').put('secret').acked;

  const removed = login.grants.pop();
  await shoal.refreshToken();
  await team.until(() => team.state === 'forbidden');
  assert.deepEqual([team.error.code, team.live().value], ['forbidden', []]);
  await assert.rejects(team.loaded(), { code: 'forbidden' });

  login.grants.push(removed);
  await shoal.refreshToken();
  await team.until(() => team.state === 'live');
  assert.deepEqual([team.error, team.register('plan').value], [null, 'secret']);
});

test('a collection fails to load while a login is needed, and loads after it', async (t) => {
  const login = { user: 'ada', grants: ['write:app'] };
  const shoal = await start(t, login);
  login.user = 'ben';
  await assert.rejects(shoal.refreshToken());
  const list = shoal.collection('app/waiting');
  await assert.rejects(list.loaded(), { code: 'other_user' });
  assert.deepEqual([list.state, list.error.code], ['failed', 'other_user']);

  login.user = 'ada';
  await shoal.refreshToken();
  await list.until(() => list.state === 'live');
  assert.equal(list.error, null);
});
