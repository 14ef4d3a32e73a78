// Users of an issuer, their groups, and anonymous readers, against real nodes.

import assert from 'node:assert/strict';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { open } from 'shoal-client';
import { open as start, until } from './cluster.mjs';

const directory = mkdtempSync(join(tmpdir(), 'shoal-policy-'));
writeFileSync(
  join(directory, 'policy.toml'),
  `
[issuer.main]
url = "https://id.example.com/"
audience = "test"
create = { project = 10 }

[group.project]
public = ["read:docs/project:{group}"]
editor = ["write:docs/project:{group}"]
admin = ["editor"]
`,
);
const { cluster, device } = await start('--policy', join(directory, 'policy.toml'));
after(() => rmSync(directory, { recursive: true }));

const tokenOf = (name) => cluster.run(['dev', 'token', name]);

async function client(t, name) {
  const db = open({ nodes: cluster.url(0), token: name && (await tokenOf(name)) });
  t.after(() => db.close({ force: true }));
  await db.synced();
  assert.match(`${db.status.user}`, name ? /^[0-9a-f]{32}$/ : /^null$/);
  return db;
}

test('an anonymous reader gets a group once it is published, and stays connected after a refused write', async (t) => {
  const ada = await client(t, 'ada');
  const guest = await client(t);
  const project = await ada.groups.create('project');
  assert.deepEqual(ada.groups.mine.value, [project]);
  const pages = guest.documents(`docs/project:${project.id}`);
  await ada.documents(pages.path).insert({ id: 'home' }).acked;
  await assert.rejects(pages.loaded(), { code: 'forbidden' });

  await ada.groups.publish(project.id);
  await pages.until(() => pages.state === 'live');
  await assert.rejects(pages.delete('home').acked, { code: 'unauthenticated' });
  assert.deepEqual([guest.status.auth, await pages.get('home')], ['anonymous', { id: 'home' }]);
  await ada.groups.delete(project.id);
  assert.deepEqual(ada.groups.mine.value, []);
});

test('an invitation opens a collection in all tabs, and the user and the groups are known offline', async (t) => {
  const ada = await client(t, 'ada');
  const context = await device();
  const token = await tokenOf('ben');
  const { id } = await ada.groups.create('project');
  const tab = async () => {
    const page = await context.newPage();
    await page.goto(`${cluster.url(0)}/shoal/demo/blank.html`);
    await page.evaluate(
      async ([token, id]) => {
        globalThis.db = (await import('/shoal/index.js')).open({ token });
        globalThis.issues = db.documents(`docs/project:${id}`);
      },
      [token, id],
    );
    return page;
  };
  const seen = () => [
    issues.state,
    db.groups.mine.value?.length,
    issues.live().value.length,
    db.outbox.rejected.length,
  ];
  const tabs = [await tab(), await tab()];
  await tabs[0].evaluate(() => issues.insert({ title: 'early' }));
  for (const page of tabs) await until(page, seen, ['forbidden', 0, 0, 1]);

  await ada.groups.withdraw(id, (await ada.groups.invite(id, { role: 'admin' })).id);
  await tabs[1].evaluate(
    async ({ code }) => {
      await db.groups.accept(code);
      await db.outbox.retry(db.outbox.rejected[0].id).acked;
    },
    await ada.groups.invite(id, { role: 'editor' }),
  );
  for (const page of tabs) await until(page, seen, ['live', 1, 1, 0]);
  await tabs[0].evaluate(() => issues.insert({ title: 'stored after all rows' }).acked);
  for (const page of tabs) await page.close();

  const { user } = (await ada.groups.show(id)).members.find(({ role }) => role === 'editor');
  await context.route(/shoal\.json|\/v1\//, (route) => route.abort());
  const later = await tab();
  await until(later, seen, ['cached', 1, 2, 0]);
  assert.equal(await later.evaluate(() => db.status.user), user);

  await ada.groups.setRole(id, user, 'admin');
  await ada.groups.remove(id, user);
  await assert.rejects(ada.groups.leave(id), { code: 'last_admin' });
  await context.unrouteAll();
  await until(later, seen, ['forbidden', 0, 0, 0]);
});
