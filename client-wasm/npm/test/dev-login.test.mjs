// The login of `shoal dev --policy`.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { get } from 'node:http';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { Cluster, browser, site } from './cluster.mjs';
import { AUTHORIZATION, codeFlow, eventually, post, request } from './oidc.mjs';

const directory = mkdtempSync(join(tmpdir(), 'shoal-login-'));
const file = join(directory, 'policy.toml');
const data = ['--data-dir', join(directory, 'data')];
const issuer =
  '[issuer.main]\nurl = "https://id.invalid/"\naudience = "api"\nrequire = { hd = "example.com" }\n';
const grant = (keyspace) =>
  writeFileSync(file, `${issuer}grants = ["write:${keyspace}/user:{user}"]\n`);
const start = () => Cluster.start('--nodes', '1', '--policy', file, ...data);

grant('notes');
let cluster = await start();
after(async () => {
  await cluster.stop();
  rmSync(directory, { recursive: true });
});

const login = () => cluster.url(-1);
const tokenOf = (...args) => cluster.run(['dev', 'token', ...args, ...data]);
async function me(token) {
  const { status, text } = await request(cluster.url(), '/v1/me', token);
  assert.equal(status, 200, text);
  return JSON.parse(text);
}

test('oidc-client-ts signs in, renews and signs out, and the console needs no login', async (t) => {
  const context = await browser();
  const application = await site();
  t.after(async () => {
    await context.close();
    application.close();
    rmSync(context.directory, { recursive: true, force: true });
  });
  const page = await context.newPage();
  const home = `${application.url}/shoal/demo/blank.html`;
  const settings = {
    authority: `${login()}/main`,
    client_id: 'any',
    redirect_uri: home,
    post_logout_redirect_uri: `${home}?out`,
    loadUserInfo: true,
  };
  async function load() {
    await page.addScriptTag({
      path: join(
        import.meta.dirname,
        '../node_modules/oidc-client-ts/dist/browser/oidc-client-ts.min.js',
      ),
    });
    await page.evaluate(
      (settings) => void (globalThis.users = new oidc.UserManager(settings)),
      settings,
    );
  }

  await page.goto(home);
  await load();
  await page.evaluate(() => void users.signinRedirect({ nonce: 'once' }));
  await page.getByLabel('Name').fill('Ada Lovelace');
  await page.getByRole('button').click();
  await page.waitForURL((url) => url.searchParams.has('code'));
  await load();
  const { profile, access_token: token } = await page.evaluate(async () => ({
    ...(await users.signinCallback()),
  }));
  const ada = await me(token);
  assert.deepEqual([profile.name, ada.email], ['Ada Lovelace', 'ada-lovelace@example.com']);
  assert.deepEqual(
    await me(await page.evaluate(async () => (await users.signinSilent()).access_token)),
    ada,
  );

  // `shoal dev token` names the same user. A token of this size takes several packets.
  const large = await tokenOf('ada lovelace', '--claim', `groups=${'a'.repeat(5600)}`);
  const options = { nodes: cluster.url(), account: profile, transport: 'webtransport' };
  await page.evaluate(
    async ([options, token, user]) => {
      const { open } = await import('/shoal/index.js');
      await open({ ...options, token: async () => token })
        .documents(`notes/user:${user}`)
        .loaded();
    },
    [options, large, ada.user],
  );

  await page.evaluate(() => void users.signoutRedirect());
  await page.waitForURL((url) => url.searchParams.has('out'));

  await page.goto(cluster.console);
  await page.locator('#logout').waitFor();
  assert.doesNotMatch(page.url(), /token/);
  assert.equal(
    (
      await request(
        cluster.url(),
        '/v1/keyspaces/app',
        await page.evaluate(() => sessionStorage['shoal-token']),
      )
    ).status,
    200,
  );
});

test('attack 19: no code or token leaves this machine', async () => {
  const targets = [
    'https://evil.example/',
    'http://localhost.evil.example/',
    'http://localhost@evil.example/',
    'http://evil.example\\@localhost/',
    '//evil.example',
    'javascript://localhost/%0a1',
    '',
  ];
  for (const target of targets) {
    const query = new URLSearchParams({
      ...AUTHORIZATION,
      redirect_uri: target,
      post_logout_redirect_uri: target,
    });
    for (const [path, options] of [
      [`main/authorize?${query}`, post({ name: 'ada' })],
      [`main/authorize?${query}&prompt=none`],
      [`logout?${query}`],
    ]) {
      assert.equal(
        (await fetch(`${login()}/${path}`, { redirect: 'manual', ...options })).status,
        400,
        path,
      );
    }
  }

  const from = async (origin) =>
    (
      await fetch(`${login()}/token`, {
        ...post({ grant_type: 'password', username: 'ada' }),
        headers: { origin },
      })
    ).status;
  assert.deepEqual(
    await Promise.all(['http://localhost:5173', 'https://evil.example', 'null'].map(from)),
    [200, 403, 403],
  );
  const [rebound] = await once(
    get(`${login()}/jwks`, { headers: { host: 'evil.example' } }),
    'response',
  );
  assert.equal(rebound.resume().statusCode, 403);
  assert.equal(
    (await codeFlow(`${login()}/main`, [{ name: 'ada' }], 'another verifier')).error,
    'invalid_grant',
  );
});

test('a changed policy is applied with its new keyspace, and an invalid one is only reported', async () => {
  const token = await tokenOf('ada');
  let notes = '';
  cluster.process.stderr.on('data', (text) => (notes += text));
  writeFileSync(file, '[issuer');
  await eventually(() => notes.includes('not applied'));
  assert.match((await me(token)).grants.join(), /notes/);

  grant('drafts');
  await eventually(async () =>
    /delete_wins/.test((await request(cluster.url(), '/v1/keyspaces/drafts', token)).text),
  );
});

test('users and refresh tokens outlive a restart, also on other ports', async () => {
  const { access_token: token, refresh_token } = await codeFlow(`${login()}/main`, [
    { name: 'ben' },
  ]);
  const before = await me(token);
  await cluster.stop();
  cluster = await start();
  const renewed = await (
    await fetch(`${login()}/token`, post({ grant_type: 'refresh_token', refresh_token }))
  ).json();
  assert.deepEqual(await me(renewed.access_token), before);
});
