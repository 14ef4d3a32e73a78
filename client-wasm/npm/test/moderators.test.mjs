// What the right `delete` lets the admin of a group do, against a real node.

import assert from 'node:assert/strict';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { open } from 'shoal-client';
import { Cluster } from './cluster.mjs';
import { eventually } from './oidc.mjs';

const directory = mkdtempSync(join(tmpdir(), 'shoal-moderators-'));
writeFileSync(
  join(directory, 'policy.toml'),
  `
issuer.main = { url = "https://id.example.com/", audience = "test", create = { project = 10 } }

[group.project]
member = ["write:docs/project:{group}:comments keys={user}:", "write:plain/project:{group}:notes"]
admin = ["delete:docs/project:{group}", "delete:plain/project:{group}"]
`,
);
const cluster = await Cluster.start('--nodes', '1', '--policy', join(directory, 'policy.toml'));
after(() => (rmSync(directory, { recursive: true }), cluster.stop()));
await cluster.run(['keyspace', 'drop', 'plain', '--yes']);
await cluster.run([
  'keyspace',
  'create',
  'plain',
  '--layout',
  'collection',
  '--conflict',
  'siblings',
]);

const ada = await cluster.run(['dev', 'token', 'ada']);
const ben = await cluster.run(['dev', 'token', 'ben']);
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
const numbered = async (token) => ({
  'shoal-session': `${(await http(token, 'POST', 'sessions')).session}:1`,
});

const { id } = await http(ada, 'POST', 'groups', { kind: 'project' });
const { secret } = await http(ada, 'POST', `groups/${id}/invitations`, { role: 'member' });
await http(ben, 'POST', `groups/${id}/members`, { secret });
const { user } = await http(ben, 'GET', 'me');
const comments = `docs/project:${id}:comments`;
const notes = `plain/project:${id}:notes`;
const VALUE = { approved: true, condition: 'after the repair' };

async function written(path, key) {
  const address = `data/${path}/${user}:${key}?as=document`;
  assert.equal(await status(ben, 'PUT', address, VALUE), 200);
  return address;
}

test('a writer removes a field, and a moderator only the whole key', async (t) => {
  const db = open({ nodes: cluster.url(), token: ada });
  t.after(() => db.close());
  for (const path of [comments, notes]) {
    const address = await written(path, 'field');
    const documents = await db.documents(path).loaded();
    await assert.rejects(documents.update(`${user}:field`, { condition: null }).acked, {
      code: 'forbidden',
    });
    for (const headers of [{}, await numbered(ada)])
      assert.equal(await status(ada, 'PATCH', address, { condition: null }, headers), 403);
    assert.deepEqual((await http(ben, 'GET', address)).value, VALUE);

    assert.equal(
      await status(ben, 'PATCH', address, { condition: null }, await numbered(ben)),
      200,
    );
    await documents.delete(`${user}:field`).acked;
    assert.equal(await status(ben, 'GET', address), 404);
  }
});

test('a moderator cannot choose a part by an old context', async () => {
  for (const [key, headers] of [{}, await numbered(ada)].entries()) {
    const address = await written(notes, key);
    const seen = async () => ({
      ...headers,
      'shoal-context': (await http(ada, 'GET', address)).context,
    });
    const old = await seen();
    await http(ben, 'PATCH', address, { paid: true });
    assert.equal(await status(ada, 'DELETE', address, undefined, old), 403);

    const fresh = await seen();
    assert.equal(await status(ada, 'DELETE', address, undefined, fresh), 200);
    assert.equal(await status(ben, 'GET', address), 404);
    await written(notes, key);
    if (key === 0) assert.equal(await status(ada, 'DELETE', address, undefined, fresh), 200);
    assert.deepEqual((await http(ben, 'GET', address)).value, VALUE);
  }
});

test('a member writes nothing that the page of an admin would not find', async () => {
  const put = (address) => status(ben, 'PUT', `data/${address}?as=document`, VALUE);
  assert.deepEqual(
    [
      await put(`${comments}/${user}:%FF`),
      await put(`${notes}:hidden/1`),
      await put(`${notes}/%C3%A4`),
    ],
    [400, 403, 200],
  );
  assert.equal(await status(ada, 'DELETE', `data/${comments}/${user}:%FF?as=document`), 200);
});
