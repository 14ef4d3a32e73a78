// Tokens, logins and grants that change, against real nodes and without a browser.

import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { connect } from 'shoal-client';
import { SigningKey } from 'shoal-client/backend';
import { Cluster } from './cluster.mjs';

const cluster = await Cluster.start('--auth', 'on');
after(() => cluster.stop());
const key = new SigningKey(await cluster.run(['signing-key', 'create', 'site', '--grant', 'write:app', '--grant', 'write:core']));

// Connects with the tokens of `login`, which the test can change.
async function open(t, login, options) {
  const shoal = await connect({ nodes: cluster.url(0), token: async () => login.user && key.sign(login.user, login.grants), ...options });
  t.after(() => shoal.close());
  return [shoal, await shoal.keyspace('app')];
}

test('no request carries the token of another user, and writes wait for their own', async (t) => {
  const login = { user: 'zoë', grants: ['write:app', 'write:core'] };
  const [shoal, app] = await open(t, login, { account: 'zoë' });
  login.user = 'ben';
  const calls = [() => shoal.versioned('core/a/b').put(1), () => shoal.lock('core/a/lock'), () => shoal.keyspaces(), () => shoal.refreshToken()];
  for (const call of calls) await assert.rejects(call, { code: 'other_user' });
  assert.equal(shoal.status.auth, 'other-user');

  const { acked } = app.collection('drafts').counter('words').add(1);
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
  const [shoal] = await open(t, login);
  t.mock.method(globalThis, 'fetch', async () => void (login.user = 'ben'));
  await assert.rejects(shoal.versioned('core/a/c').put(1), { code: 'unknown', message: /ben/ });
});

test('an error page is no account, and a token that nodes refuse needs a login', async (t) => {
  const opened = (token) => connect({ nodes: cluster.url(0), token }).then((shoal) => (t.after(() => shoal.close()), shoal));
  for (const page of ['502 Bad Gateway', 'Unauthorized']) await assert.rejects(opened(async () => page), { code: 'no_token' });
  const shoal = await opened('shoal_unknown');
  await shoal.until(() => shoal.status.auth === 'needs-login');
});

test('a new grant is used at once, by writes, reads and subscriptions', async (t) => {
  const login = { user: 'ada', grants: ['write:app/first'] };
  const [, app] = await open(t, login);
  const uses = { write: (one) => one.flag('on').enable().acked, read: (one) => one.flag('on').get(), sync: (one) => one.sync() };
  for (const [name, use] of Object.entries(uses)) {
    await assert.rejects(use(app.collection(name)), { code: 'forbidden' });
    login.grants.push(`write:app/${name}`);
    await use(app.collection(name));
  }
});

test('a removed member loses the copy of a collection, and gets it back with the grant', async (t) => {
  const login = { user: 'ada', grants: ['write:app/own', 'write:app/team'] };
  const [shoal, app] = await open(t, login);
  const team = await app.collection('team').sync();
  await team.register('plan').put('secret').acked;

  const removed = login.grants.pop();
  await shoal.refreshToken();
  await team.until(() => team.state === 'forbidden');
  assert.deepEqual([team.error.code, team.live().value], ['forbidden', []]);
  await assert.rejects(team.sync(), { code: 'forbidden' });

  login.grants.push(removed);
  await shoal.refreshToken();
  await team.until(() => team.state === 'live');
  assert.deepEqual([team.error, team.register('plan').value], [null, 'secret']);
});

test('the store of the last user, opened without a token, closes if the first token is for another one', async (t) => {
  const kept = new Map();
  Object.assign(globalThis, { indexedDB: {}, localStorage: { getItem: (name) => kept.get(name), setItem: (name, text) => kept.set(name, text) } });
  t.after(() => delete globalThis.indexedDB);
  await open(t, { user: 'ada', grants: ['write:app'] }, { storage: 'memory' });

  for (const [users, state] of [[['ben'], 'closed'], [['ada', 'ben'], 'offline']]) {
    let user = null;
    const shoal = await connect({ nodes: cluster.url(0), storage: 'memory', token: async () => user && key.sign(user, ['write:app']) });
    t.after(() => shoal.close());
    for (user of users) await shoal.refreshToken().catch(() => {});
    assert.deepEqual([shoal.status.state, shoal.status.auth], [state, 'other-user']);
  }
});
