// Two tabs without a browser: their store, lock and channel are in memory.

import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { open } from 'shoal-client';
import * as Y from 'yjs';
import { ShoalProvider } from '../dist/yjs.js';
import { MemoryStore } from '../src/replica/store.js';
import { Cluster } from './cluster.mjs';

const cluster = await Cluster.start();
after(() => cluster.stop());
const urls = [cluster.url(0)];
const loaded = open({ nodes: urls });
await loaded.synced();
loaded.close();
const Shoal = loaded.constructor;

class SharedStore extends MemoryStore {
  isLasting = true;
  #records = new Map();
  #inbox = new Map();
  #last = 0;
  async term() {
    return 0;
  }
  async records() {
    return [...this.#records.values()].filter(([, , value]) => value);
  }
  async post(record, key = ++this.#last) {
    record ? this.#inbox.set(key, record) : this.#inbox.delete(key);
  }
  async posted(after) {
    return [...this.#inbox].filter(([key]) => key > after);
  }
  async commit(_, records, taken) {
    for (const record of records) this.#records.set(String(record.slice(0, 2)), record);
    for (const key of taken) this.#inbox.delete(key);
  }
}

const queues = new Map();
async function request(name, { ifAvailable, mode }, hold) {
  if (mode === 'shared') return hold({});
  if (ifAvailable && queues.has(name)) return hold(null);
  queues.set(
    name,
    Promise.resolve(queues.get(name)).then(() => hold({})),
  );
}
Object.defineProperty(globalThis, 'navigator', {
  value: { locks: { request, query: async () => ({ held: [] }) } },
});

let isLost;
globalThis.BroadcastChannel = class extends BroadcastChannel {
  postMessage(message) {
    if (!isLost(message)) super.postMessage(message);
  }
};

async function twoTabs(t) {
  isLost = () => false;
  // No pings, because lost ones would end the term of the leading tab.
  t.mock.method(globalThis, 'setInterval', () => {});
  const store = new SharedStore();
  const tabs = [];
  while (tabs.length < 2) {
    const shoal = new Shoal(t.name, { urls, webSocket: WebSocket, token: async () => {} }, store);
    t.after(() => shoal.close());
    await shoal.collection('app/known').loaded();
    tabs.push(shoal);
  }
  const [leader, other] = tabs;
  return { store, leader, other, list: other.collection(`app/${t.name}`, { keep: false }) };
}

for (const first of ['durable', 'acked']) {
  test(`a write is unknown if its tab misses all from \`${first}\` on and then leads, and later ones keep their outcomes`, async (t) => {
    const { leader, other, list } = await twoTabs(t);
    const missed = list.counter('count').add(1).acked;
    let isDeaf = false;
    await new Promise((acked) => {
      isLost = ({ outcome }) => (outcome === 'acked' && acked(), (isDeaf ||= outcome === first));
    });
    await new Promise(setImmediate);
    // Any replica may be the one that checks the type.
    await cluster.run(['counter', 'add', 'app/handover/counter', '1', '--w', '3']);
    const later = list.counter('count').add(1).acked;
    const refused = other.collection('app/handover', { keep: false }).set('counter').add('x').acked;
    leader.close();

    await assert.rejects(missed, { code: 'unknown' });
    await assert.rejects(refused, ({ code }) => code !== 'unknown');
    await Promise.all([later, other.synced()]);
    assert.equal(await list.counter('count').get(), 2);
  });
}

test('a failed read of the inbox is reported and repeated', async (t) => {
  const { store, other, list } = await twoTabs(t);
  t.mock.method(store, 'posted', () => Promise.reject(new Error('unreadable')), { times: 1 });
  const { acked } = list.counter('count').add(1);
  await other.until(() => other.status.problem === 'unreadable');
  await acked;
  assert.equal(other.status.problem, null);
});

test('a retry that waits for its keyspace does not fail when another tab begins to lead', async (t) => {
  const { store, leader, other } = await twoTabs(t);
  await assert.rejects(
    other.collection('late/list', { keep: false }).counter('count').add(1).acked,
  );
  for (const shoal of [other, leader]) shoal.close();
  await cluster.run(['keyspace', 'create', 'late', '--conflict', 'siblings']);

  const options = { urls, webSocket: WebSocket, token: async () => {} };
  const offline = new Shoal('retry', { ...options, dial: () => new Promise(() => {}) }, store);
  const next = new Shoal('retry', options, store);
  t.after(() => next.close());
  await next.until(() => next.outbox.rejected.length === 1);
  const retry = next.outbox.retry(next.outbox.rejected[0].id);
  await offline.until(() => offline.status.pending === 1);
  offline.close();
  await retry.acked;
  assert.deepEqual(
    [await cluster.run(['counter', 'get', 'late/list/count']), await store.posted(0)],
    ['1', []],
  );
});

test('text that is typed without a connection shows in other tabs, and outlives them', async (t) => {
  const { store, leader, other } = await twoTabs(t);
  const edit = (options) => {
    const shoal = new Shoal(
      'typing',
      { urls, webSocket: WebSocket, token: async () => {}, ...options },
      store,
    );
    t.after(() => shoal.close());
    const provider = new ShoalProvider(shoal.collection('app/known'), 'a', new Y.Doc());
    return { shoal, provider, text: provider.doc.getText() };
  };
  for (const shoal of [other, leader]) shoal.close();
  const tabs = [0, 1].map(() => edit({ dial: () => new Promise(() => {}) }));
  for (const [at, letter] of [...'abcdef'].entries()) {
    tabs[at % 2].text.insert(at, letter);
    await tabs[at % 2].provider.flush();
    while (tabs.some(({ text }) => text.length <= at)) await new Promise(setImmediate);
  }
  assert.equal((await store.posted(0)).length, 2);
  for (const { shoal } of tabs.reverse()) shoal.close();

  const { shoal, provider, text } = edit();
  await provider.loaded();
  await shoal.synced();
  assert.deepEqual([text.toString(), await store.posted(0)], ['abcdef', []]);
});
