// The policy of docs/guides/write-rules.md, against a real node.

import assert from 'node:assert/strict';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { open } from 'shoal-client';
import { Cluster } from './cluster.mjs';
import { eventually } from './oidc.mjs';

const [, policy] = readFileSync(
  new URL('../../../docs/guides/write-rules.md', import.meta.url),
  'utf8',
).match(/```toml\n(.*?)```/s);
const directory = mkdtempSync(join(tmpdir(), 'shoal-write-rules-'));
writeFileSync(
  join(directory, 'policy.toml'),
  `
issuer.main = { url = "https://id.example.com/", audience = "test" }
${policy}`,
);
const cluster = await Cluster.start('--nodes', '1', '--policy', join(directory, 'policy.toml'));
after(() => (rmSync(directory, { recursive: true }), cluster.stop()));

const token = (name, ...grants) =>
  cluster.run(['token', 'create', name, ...grants.flatMap((grant) => ['--grant', grant])]);
const http = (token, method, path, body, more) =>
  eventually(async () => {
    const headers = {
      authorization: `Bearer ${token}`,
      'content-type': 'application/json',
      ...more,
    };
    const response = await fetch(`${cluster.url()}/v1/${path}`, {
      method,
      headers,
      body: JSON.stringify(body),
    });
    return (
      response.status < 503 && {
        ...(await response.json().catch(() => ({}))),
        status: response.status,
      }
    );
  });
const status = async (...request) => (await http(...request)).status;

const ada = await cluster.run(['dev', 'token', 'ada']);
const service = await token('service', 'write:access', 'write:docs');
const { user } = await http(ada, 'GET', 'me');
const site = await cluster.run(['group', 'create', 'site']);
await cluster.run(['group', 'add', site, user, 'inspector']);
const inspections = `docs/site:${site}:inspections:${user}`;
const drafts = `docs/site:${site}:drafts:${user}`;

test('a browser creates a record, and only the service changes it', async (t) => {
  const db = open({ nodes: cluster.url(), token: ada });
  t.after(() => db.close());
  const records = await db.documents(inspections).loaded();
  await assert.rejects(records.insert({ id: '1', state: 'approved' }).acked, {
    code: 'forbidden',
    message: /field `state`/,
  });
  await records.insert({ id: '1', title: 'Roof', place: { city: 'Bonn' } }).acked;
  await assert.rejects(records.update('1', { title: 'Door' }).acked, {
    code: 'forbidden',
    message: /can only create/,
  });
  assert.equal(
    await status(service, 'PATCH', `data/${inspections}/1?as=document`, { state: 'approved' }),
    200,
  );

  const own = await db.documents(drafts).loaded();
  await own.insert({ id: '1', title: 'Roof' }).acked;
  await own.update('1', { defects: 2 }).acked;
  await own.delete('1').acked;
});

test('a numbered create can be repeated after the service has changed its key', async () => {
  const address = `data/${inspections}/2?as=document`;
  const numbered = { 'shoal-session': `${(await http(ada, 'POST', 'sessions')).session}:1` };
  assert.equal(await status(ada, 'PUT', address, { title: 'Roof' }, numbered), 200);
  await http(service, 'PATCH', address, { state: 'approved' });
  assert.equal(await status(ada, 'PUT', address, { title: 'Roof' }, numbered), 200);
  assert.equal(await status(ada, 'PUT', address, { title: 'Roof' }), 403);
  assert.deepEqual((await http(ada, 'GET', address)).value, { title: 'Roof', state: 'approved' });
});

test('one of several creates wins in a consistent keyspace', async () => {
  await cluster.run(['keyspace', 'create', 'names', '--consistent', '--layout', 'key']);
  const creator = await token('creator', 'create:names');
  assert.equal(await status(creator, 'PUT', 'data/names/ada', 0), 403);
  const all = await Promise.all(
    [1, 2, 3].map((value) =>
      http(creator, 'PUT', 'data/names/ada', value, { 'if-none-match': '*' }),
    ),
  );
  assert.deepEqual(all.map(({ code }) => code).sort(), ['exists', 'exists', undefined]);
});

test('write:access changes groups, and read:access shows them', async () => {
  const { id, role } = await http(service, 'POST', 'groups', { kind: 'site' });
  assert.equal(role, null);
  const reader = await token('reader', 'read:access');
  const add = (by) => status(by, 'PUT', `groups/${id}/members/${user}`, { role: 'supervisor' });
  assert.deepEqual([await add(ada), await add(reader), await add(service)], [403, 403, 204]);
  assert.deepEqual(
    (await http(reader, 'GET', `groups/${id}`)).members.map((member) => member.user),
    [user],
  );
  await assert.rejects(token('limited', 'write:docs fields=inspection'));
});
