// Starts clusters of real nodes and browsers for the tests of the browser client.

import { spawn } from 'node:child_process';
import { existsSync, mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { createServer as createSite } from 'node:http';
import { createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join, resolve } from 'node:path';
import { createInterface } from 'node:readline';
import { after } from 'node:test';
import { chromium } from 'playwright-core';

export const ROOT = resolve(import.meta.dirname, '../../..');
export const PROGRAM = process.env.SHOAL_PROGRAM ?? join(ROOT, 'target/debug/shoal');
export const FILES = join(ROOT, 'client-wasm/npm/dist');
const CHROMIUM =
  process.env.CHROMIUM ?? ['/usr/bin/chromium', '/usr/bin/google-chrome'].find(existsSync);
// Only ends a wait that would otherwise hang. Playwright's own 30 s can pass on a busy machine.
const HANG_MS = 300_000;

export const newDirectory = () => mkdtempSync(join(tmpdir(), 'shoal-browser-'));

// `shoal dev` in a directory of its own.
export class Cluster {
  static async start(...more) {
    return Cluster.startAt(await freePorts(), ...more);
  }

  // Starts the nodes at this port and the next two.
  static startAt(base, ...more) {
    return Cluster.launch(base, ['--web-dir', FILES, ...more]);
  }

  // Starts nodes that serve the build of the client that the program contains, instead of the fresh
  // one.
  static async startPlain(...more) {
    return Cluster.launch(await freePorts(), more);
  }

  // The nodes continue with the data in `directory`, if it has any. `program` and `env` also apply
  // to the commands of `run`.
  static async launch(base, more, { directory = newDirectory(), program = PROGRAM, env } = {}) {
    const options = ['--port-base', String(base), '--restart-after', '1', ...more];
    const process = spawn(program, ['dev', ...options], {
      cwd: directory,
      env,
      stdio: ['ignore', 'pipe', 'pipe'],
    });
    const cluster = Object.assign(new Cluster(), {
      directory,
      base,
      process,
      program,
      env,
      pids: [],
    });
    createInterface(process.stderr).on('line', (line) => {
      const again = line.match(/^n(\d) is started again, pid (\d+)/);
      if (again) cluster.pids[again[1] - 1] = Number(again[2]);
      console.log(line);
    });
    for await (const line of createInterface(process.stdout)) {
      const node = line.match(/^\s+n(\d)\s.*pid (\d+)/);
      if (node) cluster.pids[node[1] - 1] = Number(node[2]);
      if (line.startsWith('Console')) cluster.console = line.split(/\s+/)[1];
      if (line.startsWith('Demo')) cluster.demo = line.split(/\s+/)[1];
      if (line.includes('Clients connect to')) break;
    }
    process.stdout.resume();
    return cluster;
  }

  url(node = 0) {
    return `http://127.0.0.1:${this.base + node}`;
  }

  // Sends a signal to a node, named as clients name it: n1, n2, n3.
  signal(name, signal) {
    process.kill(this.pids[name.slice(1) - 1], signal);
  }

  // Kills a node. Resolves when `shoal dev` has started it again.
  async kill(name) {
    const node = name.slice(1) - 1;
    const dead = this.pids[node];
    this.signal(name, 'SIGKILL');
    while (this.pids[node] === dead) await new Promise((done) => setTimeout(done, 50));
  }

  // Runs a command against this cluster with `input` as its standard input, and returns its output.
  run(args, input = '') {
    return new Promise((done, failed) => {
      const child = spawn(this.program, args, {
        cwd: this.directory,
        env: this.env,
        stdio: ['pipe', 'pipe', 'inherit'],
      });
      // A command that does not read its input may have ended already.
      child.stdin.on('error', () => {}).end(input);
      let out = '';
      child.stdout.on('data', (piece) => (out += piece));
      child.on('close', (code) =>
        code === 0 ? done(out.trim()) : failed(new Error(`shoal ${args.join(' ')}: ${code}`)),
      );
    });
  }

  // Stops the nodes, and keeps their data.
  async halt() {
    const ended = new Promise((done) => this.process.on('close', done));
    this.process.kill('SIGINT');
    await ended;
  }

  async stop() {
    await this.halt();
    rmSync(this.directory, { recursive: true });
  }
}

export const NODES = ['n1', 'n2', 'n3'];

// Starts a cluster for the tests of one file, and browsers when they need them. All of them end
// with the tests.
export async function open(...options) {
  const cluster = await Cluster.start(...options);
  const browsers = [];
  after(async () => {
    for (const each of browsers) await each.close().catch(() => {});
    for (const { directory } of browsers) rmSync(directory, { recursive: true, force: true });
    await cluster.stop();
  });
  return {
    cluster,
    async device(...about) {
      const one = await browser(...about);
      browsers.push(one);
      return one;
    },
    // Stops a node's process, or lets it continue. The browser's own offline mode does not affect
    // WebTransport.
    pull: (name) => cluster.signal(name, 'SIGSTOP'),
    plug: (name) => cluster.signal(name, 'SIGCONT'),
  };
}

// Starts a browser. Its profile stays when the browser is closed.
export async function browser(
  directory = mkdtempSync(join(tmpdir(), 'shoal-profile-')),
  more = [],
) {
  const flags = [
    '--no-sandbox',
    '--disable-gpu',
    '--no-first-run',
    '--disable-background-networking',
    '--disable-sync',
  ];
  const args = [...flags, '--disable-component-update', ...more];
  const context = await launch(directory, args);
  context.setDefaultTimeout(HANG_MS);
  return Object.assign(context, { directory });
}

// Starts Chromium. On a busy machine it sometimes crashes at its start. That has nothing to do with
// Shoal, so try again.
async function launch(directory, args, attempts = 3) {
  try {
    return await chromium.launchPersistentContext(directory, { executablePath: CHROMIUM, args });
  } catch (error) {
    if (attempts === 1) throw error;
    console.log(`Chromium did not start, trying again: ${error.message.split('\n')[0]}`);
    return launch(directory, args, attempts - 1);
  }
}

// Serves the client's files from a server that is not a node, as an application does. So pages load
// without any node. `pages` has further files, by their paths.
export async function site(pages = {}) {
  const types = { js: 'text/javascript', wasm: 'application/wasm', html: 'text/html' };
  const server = createSite(({ url }, response) => {
    const path = url.split('?')[0].replace('/shoal/', '');
    try {
      const bytes = pages[path] ?? readFileSync(join(FILES, path));
      response
        .writeHead(200, { 'content-type': types[path.split('.').pop()] ?? 'text/plain' })
        .end(bytes);
    } catch {
      response.writeHead(404).end();
    }
  });
  await new Promise((done) => server.listen(0, '127.0.0.1', done));
  return { url: `http://127.0.0.1:${server.address().port}`, close: () => server.close() };
}

// Opens a tab with a connected client. In `evaluate`, `shoal` is the client, and `list` a
// collection that is kept offline.
export async function tab(context, url, options = {}) {
  const page = await context.newPage();
  page.on('pageerror', (error) => console.error('in the page:', error));
  await page.goto(`${url}/shoal/demo/blank.html`);
  await connect(page, options);
  return page;
}

// Connects the client of an open page.
export async function connect(page, options = {}) {
  await page.evaluate(async (options) => {
    const { open } = await import('/shoal/index.js');
    globalThis.shoal = open(options);
    globalThis.list = await shoal.collection('app/list').loaded();
  }, options);
}

// Waits until `look` returns `wanted` in the page; both are compared as JSON. If that never
// happens, the runner ends the test.
export async function until(page, look, wanted) {
  const text = JSON.stringify(wanted);
  for (let last; ; await new Promise((done) => setTimeout(done, 20))) {
    const seen = JSON.stringify(await page.evaluate(look));
    if (seen === text) return;
    if (seen !== last) console.log(`waiting for ${text}: ${seen}`);
    last = seen;
  }
}

// Returns the first of three free ports in a row. The one before them is free, too, for the
// development login.
export async function freePorts() {
  for (;;) {
    const base = 20000 + Math.floor(Math.random() * 10000);
    const isFree = (port) =>
      new Promise((done) => {
        const server = createServer();
        server.on('error', () => done(false));
        server.listen(port, '127.0.0.1', () => server.close(() => done(true)));
      });
    if ((await Promise.all([base - 1, base, base + 1, base + 2].map(isFree))).every(Boolean))
      return base;
  }
}
