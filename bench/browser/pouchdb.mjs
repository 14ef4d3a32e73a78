// PouchDB with its own server: one process of `express-pouchdb` with LevelDB, without replicas.

import { spawn } from 'node:child_process';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { createInterface } from 'node:readline';

export class Pouch {
  name = 'PouchDB';

  static async start() {
    const directory = mkdtempSync(join(tmpdir(), 'pouch-browser-'));
    const program = join(import.meta.dirname, 'pouch-server.mjs');
    const server = spawn(process.execPath, [program, directory], {
      stdio: ['ignore', 'pipe', 'inherit'],
    });
    const port = await new Promise((done) => createInterface(server.stdout).once('line', done));
    return Object.assign(new Pouch(), { directory, server, page: `http://127.0.0.1:${port}/` });
  }

  // Writes documents, and replaces existing ones with the same keys.
  async write(documents) {
    await this.#request('PUT', '');
    const keys = documents.map(({ key }) => key);
    const { rows } = await this.#request('POST', '/_all_docs', { keys });
    const docs = documents.map(({ key, value }, at) => ({
      ...value,
      _id: key,
      _rev: rows[at].value?.rev,
    }));
    await this.#request('POST', '/_bulk_docs', { docs });
  }

  async stop() {
    const ended = new Promise((done) => this.server.on('close', done));
    this.server.kill();
    await ended;
    rmSync(this.directory, { recursive: true });
  }

  async #request(method, path, body) {
    const headers = { 'content-type': 'application/json' };
    const response = await fetch(`${this.page}db/docs${path}`, {
      method,
      headers,
      body: body && JSON.stringify(body),
    });
    return response.json();
  }

  // The following functions run in the page.

  async first() {
    const began = performance.now();
    await import('/pouchdb.js');
    const local = new PouchDB('docs');
    await local.replicate.from(`${location.origin}/db/docs`);
    const { rows } = await local.allDocs({ include_docs: true });
    const shown = performance.now() - began;
    return { count: rows.length, shown, kept: shown };
  }

  async again({ keys, version }) {
    const began = performance.now();
    await import('/pouchdb.js');
    const local = new PouchDB('docs');
    const { rows } = await local.allDocs({ include_docs: true });
    const shown = performance.now() - began;
    await local.replicate.from(`${location.origin}/db/docs`);
    const changed = await local.allDocs({ keys, include_docs: true });
    if (!changed.rows.every(({ doc }) => doc.version === version))
      throw new Error('a change did not come');
    return { count: rows.length, shown, current: performance.now() - began };
  }

  async operations() {
    await import('/pouchdb.js');
    const local = new PouchDB('operations');
    const remote = new PouchDB(`${location.origin}/db/operations`);
    await remote.info();
    globalThis.operations = {
      keep: (key, value) => local.put({ _id: key, ...value }),
      write: (key, value) => remote.put({ _id: key, ...value }),
      read: (key) => remote.get(key),
    };
  }
}
