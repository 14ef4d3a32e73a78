// The console as the developer of an application uses it.

import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { open } from './cluster.mjs';
import { eventually, request } from './oidc.mjs';

const ROOT = join(import.meta.dirname, '../../..');
const directory = mkdtempSync(join(tmpdir(), 'shoal-console-'));
const { cluster, device } = await open(
  '--nodes',
  '1',
  '--policy',
  join(ROOT, 'examples/tracker/policy.toml'),
  '--data-dir',
  directory,
);
after(() => rmSync(directory, { recursive: true }));

const page = await (await device()).newPage();
const errors = [];
page.setDefaultTimeout(0);
page.on('pageerror', (error) => errors.push(error)).on('dialog', (dialog) => dialog.accept());
await page.addLocatorHandler(page.getByRole('button', { name: 'Try again' }), (button) =>
  button.click(),
);
await page.goto(cluster.console);

const press = (name) => page.getByRole('button', { name, exact: true }).click();
const follow = (name) => page.getByRole('link', { name, exact: true }).first().click();
const sees = (text) => page.getByText(text).first().waitFor();
const choose = (button, value) =>
  page.locator(`form:has(button:text-is("${button}")) select`).selectOption(value);

async function fits(name) {
  for (const width of [390, 1280]) {
    await page.setViewportSize({ width, height: 720 });
    await page.screenshot({
      path: join(ROOT, `target/screenshots/console-${name}-${width}.png`),
      fullPage: true,
    });
    assert.ok(
      (await page.evaluate(() => document.documentElement.scrollWidth)) <= width,
      `${name} is too wide`,
    );
  }
  assert.deepEqual(errors, []);
}

test('a developer finds a user by name, learns why a write is refused, and changes the role', async () => {
  const name = '<b>Ada</b> Lovelace';
  const token = await cluster.run([
    'dev',
    'token',
    'ada',
    '--claim',
    `name=${name}`,
    '--data-dir',
    directory,
  ]);
  const operator = cluster.console.split('token=')[1];
  await eventually(async () => {
    await request(cluster.url(), '/v1/me', token);
    return (await request(cluster.url(), '/v1/users', operator)).text.includes('Lovelace');
  });
  await sees('1 of 1 node responded.');
  await fits('totals');

  await follow('Groups');
  await choose('Create a group', 'project');
  await press('Create a group');
  await page.fill('input[name=user]', 'Ada@example.com');
  await choose('Add', 'viewer');
  await press('Add');
  await sees(name);
  const group = page.url().slice(-32);
  await choose('Invite', 'editor');
  await press('Invite');
  await sees(`${group}.`);
  await fits('group');
  await press('Withdraw');
  await sees('No invitation is open.');

  await follow('Users');
  await page.fill('input[name=search]', 'LOVE');
  await press('Search');
  await follow(name);
  await page.fill('input[name=at]', `docs/project:${group}:texts/1`);
  await press('Check');
  await sees('It needs the role admin or editor; the caller has the role viewer');
  await fits('user');

  await follow(group);
  await choose('Change', 'editor');
  await press('Change');
  await sees('Saved.');
  await follow('Policy');
  await page.fill('input[name=at]', `docs/project:${group}:texts/1`);
  await page.fill('input[name=user]', 'ada@example.com');
  await press('Check');
  await sees('the caller has the role editor');
  assert.equal(await page.locator('#verdicts .good').count(), 4);
  await fits('policy');
});

test('collections form a sorted tree, and the content of a closed branch is skipped', async () => {
  const names = [
    'zoo',
    'site',
    ...Array.from({ length: 160 }, (_, at) => `site:${100 + at}:notes`),
    'news',
  ];
  const body = JSON.stringify(names.map((name) => ({ at: `docs/${name}/1`, counter_add: 1 })));
  const headers = { authorization: `Bearer ${cluster.console.split('token=')[1]}` };
  await eventually(
    async () =>
      !(
        await (await fetch(`${cluster.url()}/v1/batch`, { method: 'POST', headers, body })).text()
      ).includes('"code"'),
  );

  const listed = [];
  page.on(
    'response',
    (response) => response.url().includes('sorted=') && listed.push(response.text()),
  );
  await follow('Data');
  // So few keys fill no memtable, and are counted all the same.
  await page
    .locator('#keyspaces tr', { hasText: 'docs' })
    .getByRole('cell', { name: String(names.length), exact: true })
    .waitFor();
  await follow('docs');
  await sees('zoo');
  assert.deepEqual(await page.locator('.tree > li').allTextContents(), [
    'news',
    'site',
    'site:',
    'zoo',
  ]);
  assert.doesNotMatch((await Promise.all(listed)).join(), /site:200/);

  await page.getByText('site:').click();
  await page.getByText('101:').click();
  await sees('notes');
  await fits('tree');
  await follow('notes');
  await sees('site:101:notes');
});
