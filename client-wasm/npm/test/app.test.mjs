// Installs the package from a node into an application with Vite, types and React (`app`), and
// opens that as its author would.

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import {
  cpSync,
  existsSync,
  mkdtempSync,
  readFileSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { build, createServer, preview } from 'vite';
import { NODES, open, until } from './cluster.mjs';

const package_ = join(import.meta.dirname, '..');
const place = mkdtempSync(join(tmpdir(), 'shoal-app-'));
const root = join(place, 'app');
const port = { host: '127.0.0.1', port: 0 };
const { cluster, device, pull, plug } = await open();
const context = await device();
let built;

before(() => {
  // All other packages are those of this one, so that no registry is needed.
  symlinkSync(join(package_, 'node_modules'), join(place, 'node_modules'));
  cpSync(join(import.meta.dirname, 'app'), root, { recursive: true });
  writeFileSync(join(root, 'package.json'), JSON.stringify({ type: 'module' }));
  const options = [
    '--no-audit',
    '--no-fund',
    '--no-update-notifier',
    '--legacy-peer-deps',
    '--noproxy=127.0.0.1',
    `--cache=${place}/cache`,
  ];
  execFileSync('npm', ['install', ...options, `${cluster.url(0)}/shoal/shoal-client.tgz`], {
    cwd: root,
  });
});
after(async () => {
  await (await built)?.close();
  rmSync(place, { recursive: true });
});

function production() {
  // The development server has set this for the whole process.
  process.env.NODE_ENV = 'production';
  return (built ??= build({ root, logLevel: 'error' }).then(() =>
    preview({ root, preview: port, logLevel: 'warn' }),
  ));
}

async function load(server, context) {
  const page = await context.newPage();
  page.on('pageerror', (error) => console.error('in the page:', error));
  await page.goto(
    `http://127.0.0.1:${server.httpServer.address().port}/?nodes=${encodeURIComponent(cluster.url(0))}`,
  );
  await until(page, () => Boolean(document.querySelector('button')), true);
  return page;
}

async function editor(context, ...about) {
  const page = await load(await production(), context);
  await page.evaluate((about) => edit(shoal, ...about), about);
  await page.focus('.cm-content');
  return page;
}

const text = () => document.querySelector('.cm-content').textContent;

// Opens the application, clicks once, and waits until it shows `count` visits.
async function visit(server, count) {
  const page = await load(server, context);
  await page.click('button');
  await until(page, () => document.querySelector('button').textContent, `online: ${count}`);
  // With `--blind`, the first value stays and the second one becomes its sibling.
  await cluster.run(['put', 'app/vite/note', '"a"']);
  await until(page, () => document.querySelector('p').textContent, 'a');
  await cluster.run(['put', 'app/vite/note', '"b"', '--blind']);
  await until(page, () => document.querySelector('p').textContent, 'a or b');
  await page.close();
}

test('the package has all entry points, and the same bytes at every node', async () => {
  const installed = join(root, 'node_modules/shoal-client');
  const { exports } = JSON.parse(readFileSync(join(installed, 'package.json')));
  for (const path of JSON.stringify(exports).match(/dist\/[^"]+/g))
    assert.ok(existsSync(join(installed, path)), path);
  for (const node of NODES.keys()) {
    const sent = await (await fetch(`${cluster.url(node)}/shoal/shoal-client.tgz`)).arrayBuffer();
    assert.ok(Buffer.from(sent).equals(readFileSync(join(package_, 'dist/shoal-client.tgz'))));
  }
});

test('nodes send the client in each encoding', async () => {
  for (const encoding of ['br', 'gzip', 'identity']) {
    const response = await fetch(`${cluster.url(0)}/shoal/engine_bg.wasm`, {
      headers: { 'accept-encoding': encoding },
    });
    assert.equal(response.headers.get('content-encoding') ?? 'identity', encoding);
    assert.equal(response.headers.get('vary'), 'accept-encoding, origin');
    assert.ok(
      Buffer.from(await response.arrayBuffer()).equals(
        readFileSync(join(package_, 'dist/engine_bg.wasm')),
      ),
    );
  }
});

test('a page whose origin is not allowed learns the setting', async () => {
  const page = await context.newPage();
  await page.goto(`http://other.localhost:${cluster.base}/healthz`);
  await page.evaluate(
    async (nodes) =>
      void (globalThis.shoal = (await import(`${nodes}/shoal/index.js`)).open({ nodes })),
    cluster.url(0),
  );
  await until(
    page,
    () => shoal.status.problem,
    `pages of http://other.localhost:${cluster.base} may not use this node (setting \`web_origins\`)`,
  );
  await page.close();
});

test('its types fit', () => {
  execFileSync(join(package_, 'node_modules/.bin/tsc'), ['--project', root], { stdio: 'inherit' });
});

test('it runs from the development server', async () => {
  const server = await createServer({ root, server: port, logLevel: 'warn' });
  await server.listen();
  await visit(server, 1);
  await server.close();
  assert.ok(
    existsSync(join(root, 'node_modules/.vite/deps/shoal-client.js')),
    'the optimizer has bundled the package',
  );
});

test('it runs as it is built for production', async () => {
  await visit(await production(), 2);
});

test('keystrokes survive a page that ends before IndexedDB has them', async () => {
  const page = await editor(context, 'left', 2 ** 30);
  await page.evaluate(() => {
    const table = new Proxy({}, { get: () => () => ({}) });
    IDBDatabase.prototype.transaction = () => ({ objectStore: () => table, commit() {} });
  });
  await page.keyboard.type('abc');
  // This page has no client, and so leaves the stash alone.
  await page.route('**/blank', (route) => route.fulfill({ contentType: 'text/html', body: '' }));
  await page.goto(new URL('/blank', page.url()).href);
  await until(
    page,
    () => Object.keys(localStorage).filter((key) => key.includes('/stash/')).length,
    2,
  );

  const next = await editor(context, 'left');
  await until(next, text, 'abc');
  await until(next, () => Object.keys(localStorage).filter((key) => key.includes('/stash/')), []);
  for (const one of [page, next]) await one.close();
});

test('two writers edit one text offline, and their editors then agree', async () => {
  const pages = [await editor(context, 'shared'), await editor(await device(), 'shared')];
  const [ada, ben] = pages;
  await ada.keyboard.type('middle?');
  await until(ben, text, 'middle?');

  NODES.forEach(pull);
  for (const page of pages) await until(page, () => shoal.status.state === 'online', false);
  await ada.keyboard.press('Backspace');
  await ada.keyboard.type(' end');
  await ben.keyboard.press('Home');
  await ben.keyboard.type('start ');
  NODES.forEach(plug);
  for (const page of pages) await until(page, text, 'start middle end');
});
