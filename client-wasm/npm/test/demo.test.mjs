// The shopping list on a phone, as people see it. Leaves screenshots in target/screenshots for a person to look at.

import assert from 'node:assert/strict';
import { rmSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { Cluster, browser, until } from './cluster.mjs';

const PICTURES = join(import.meta.dirname, '../../../target/screenshots');
const PHONE = { width: 390, height: 780 };

let cluster;
const phones = [];

before(async () => (cluster = await Cluster.start()));
after(async () => {
  for (const phone of phones) {
    await phone.close();
    rmSync(phone.directory, { recursive: true, force: true });
  }
  await cluster.stop();
});

async function phone(node, url = `${cluster.url(node)}/demo/`) {
  const context = await browser();
  phones.push(context);
  const page = await context.newPage();
  await page.setViewportSize(PHONE);
  await page.goto(url);
  await page.waitForSelector('#new button:enabled');
  return page;
}

const items = () => [...document.querySelectorAll('li')].map((row) => row.innerText.replace(/\s+/g, ' ').trim());
const picture = (page, name) => page.screenshot({ path: join(PICTURES, `${name}.png`) });

async function add(page, item) {
  await page.fill('input[name=what]', item);
  await page.press('input[name=what]', 'Enter');
}

async function write(page, note) {
  await page.fill('textarea', note);
  await page.locator('textarea').blur();
}

test('two phones share a list, go on without nodes, and choose between two notes', async () => {
  const [ada, bob] = [await phone(0), await phone(1)];
  await add(ada, 'Milk');
  await add(bob, 'Bread');
  for (const page of [ada, bob]) await until(page, items, ['bread − 1 +', 'milk − 1 +']);
  await ada.getByRole('checkbox').first().check();
  await until(bob, () => document.querySelectorAll('li.bought').length, 1);
  await picture(ada, 'demo-online');

  for (const name of ['n1', 'n2', 'n3']) cluster.signal(name, 'SIGSTOP');
  for (const page of [ada, bob]) {
    await add(page, 'Milk');
    await until(page, items, ['bread − 1 +', 'milk − 2 +']);
  }
  await write(ada, 'The small bottles');
  await write(bob, 'Two large ones');
  await ada.waitForSelector('#status:not(.online)');
  assert.match(await ada.textContent('#status'), /Offline.*2 waiting/);
  await picture(ada, 'demo-offline');

  for (const name of ['n1', 'n2', 'n3']) cluster.signal(name, 'SIGCONT');
  for (const page of [ada, bob]) {
    await until(page, items, ['bread − 1 +', 'milk − 3 +']);
    await page.waitForSelector('.sibling >> nth=1');
  }
  await ada.waitForSelector('#status.online');
  await picture(ada, 'demo-siblings');
  await ada.getByRole('button', { name: 'Keep' }).first().click();
  await until(bob, () => document.querySelectorAll('.sibling').length, 0);
});

test('the page stops and starts nodes, and opens again while all of them are stopped', async () => {
  const page = await phone(0, cluster.demo);
  const press = async (action, node) => {
    await page.getByRole('button', { name: `${action} ${node}` }).click();
    await page.getByRole('button', { name: `${action === 'Stop' ? 'Start' : 'Stop'} ${node}` }).waitFor();
  };
  const has = (item) => page.locator('li', { hasText: item }).waitFor();
  const delivered = () => until(page, () => /^Connected[^·]*$/.test(document.getElementById('status').textContent), true);
  await page.waitForSelector('#kept');
  assert.equal(new URL(page.url()).hash, '', 'the secret does not stay in the address');

  await press('Stop', 'n1');
  await add(page, 'Eggs');
  await has('eggs');
  await delivered();
  assert.equal(await page.getAttribute('#console', 'href'), `${cluster.url(1)}/console/`);
  await picture(page, 'demo-node-stopped');

  for (const node of ['n2', 'n3']) await press('Stop', node);
  await add(page, 'Tea');
  await page.getByText('1 waiting').waitFor();
  await page.reload();
  for (const item of ['eggs', 'tea']) await has(item);

  for (const node of ['n1', 'n2', 'n3']) await press('Start', node);
  await delivered();
  assert.match(await cluster.run(['get', 'app/groceries/item%2Ftea']), /wanted/);
});

test('the client inside the program works, and a page without the link of `shoal dev` cannot stop nodes', async (t) => {
  const plain = await Cluster.startPlain();
  t.after(() => plain.stop());
  const page = await phone(0, `${plain.url(0)}/demo/`);
  await add(page, 'Milk');
  await until(page, () => document.querySelectorAll('li:not(.pending)').length, 1);
  await page.getByText('open the link').waitFor();
  assert.equal(await page.locator('#nodes button').count(), 0);
});

test('a value that is no item does not hide the list', async (t) => {
  const plain = await Cluster.startPlain();
  t.after(() => plain.stop());
  await plain.run(['put', 'app/groceries/item%2Fodd', 'null']);
  const page = await phone(0, `${plain.url(0)}/demo/`);
  await add(page, 'Milk');
  await until(page, () => document.querySelectorAll('li:not(.pending)').length, 1);
});
