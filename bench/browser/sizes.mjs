// Compares the bytes that a page loads before it has a replica, for Shoal's client and others. Each
// is bundled as its users do it, and compressed with Brotli.
//
// Shape: one entry for each client, with everything that it needs to keep data in the browser and
// to exchange it with a server. Dexie, Yjs and Automerge work with different stores and servers, so
// their core is also listed alone. esbuild bundles and minifies all of them in the same way. A wasm
// module stays a separate file, which is smaller than one inside the JavaScript.

import { readFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { brotliCompressSync } from 'node:zlib';
import { build } from 'esbuild';

const packages = createRequire(import.meta.url);
export const CLIENT = new URL('../../client-wasm/npm/dist/', import.meta.url).pathname;

const CLIENTS = [
  { name: 'Shoal', entry: `export * from '${CLIENT}index.js'`, wasm: `${CLIENT}engine_bg.wasm` },
  { name: 'PouchDB', entry: `export { default } from 'pouchdb'`, of: 'pouchdb' },
  { name: 'Dexie, no server', entry: `export * from 'dexie'`, of: 'dexie' },
  {
    name: 'Dexie and Dexie Cloud',
    entry: `export * from 'dexie'; export { default } from 'dexie-cloud-addon'`,
    of: 'dexie-cloud-addon',
  },
  { name: 'Yjs, no store and no server', entry: `export * from 'yjs'`, of: 'yjs' },
  {
    name: 'Yjs, y-indexeddb, y-websocket',
    entry: `export * from 'yjs'; export * from 'y-indexeddb'; export { WebsocketProvider } from 'y-websocket'`,
    of: 'yjs',
  },
  {
    name: 'Automerge, no store and no server',
    entry: `export * from '@automerge/automerge/slim'`,
    wasm: packages.resolve('@automerge/automerge/automerge.wasm'),
    of: '@automerge/automerge',
  },
  {
    name: 'Automerge Repo, IndexedDB, WebSocket',
    entry: `
      export * from '@automerge/automerge-repo/slim';
      export { IndexedDBStorageAdapter } from '@automerge/automerge-repo-storage-indexeddb';
      export { WebSocketClientAdapter } from '@automerge/automerge-repo-network-websocket';`,
    wasm: packages.resolve('@automerge/automerge/automerge.wasm'),
    of: '@automerge/automerge-repo',
  },
];

export async function sizes() {
  const lines = [['CLIENT', 'VERSION', 'JS', 'WASM', 'JS BR', 'WASM BR', 'ALL BR', 'OF SHOAL']];
  let ours;
  for (const { name, entry, wasm, of } of CLIENTS) {
    const script = await bundle(entry);
    const module = wasm ? readFileSync(wasm) : Buffer.alloc(0);
    const small = brotliCompressSync(script).length;
    const smallModule = module.length === 0 ? 0 : brotliCompressSync(module).length;
    ours ??= small + smallModule;
    const all = small + smallModule;
    lines.push([
      name,
      version(of),
      script.length,
      module.length,
      small,
      smallModule,
      all,
      (all / ours).toFixed(2),
    ]);
  }
  return lines;
}

export async function bundle(contents) {
  const { outputFiles } = await build({
    stdin: { contents, resolveDir: import.meta.dirname },
    bundle: true,
    minify: true,
    write: false,
    format: 'esm',
    platform: 'browser',
    target: 'es2022',
    define: { 'process.env.NODE_ENV': '"production"', global: 'globalThis' },
    logLevel: 'error',
  });
  return outputFiles[0].contents;
}

function version(name) {
  const { devDependencies } = JSON.parse(readFileSync(new URL('package.json', import.meta.url)));
  return devDependencies[name] ?? 'here';
}
