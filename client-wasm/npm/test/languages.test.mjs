// Writes a collection with every data type through each client, and checks that all clients read
// the same.

import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { dirname, join } from 'node:path';
import { after, before, test } from 'node:test';
import { promisify } from 'node:util';
import { open } from 'shoal-client';
import { Cluster, PROGRAM } from './cluster.mjs';

let cluster;
let shoal;
before(async () => {
  cluster = await Cluster.start();
  shoal = open({ nodes: cluster.url(0) });
});
after(async () => {
  shoal.close();
  await cluster.stop();
});

const WANTED = {
  note: { é: [1, null, 'x'] },
  count: 5,
  tags: ['7', 'a'],
  on: true,
  milk: { wanted: 2, brand: 'A', organic: true },
};

const fixture = async (...args) => {
  const env = { ...process.env, SHOAL_URL: await cluster.run(['connect-info']) };
  const { stdout } = await promisify(execFile)(join(dirname(PROGRAM), 'fixture'), args, { env });
  return stdout && JSON.parse(stdout);
};

const WRITERS = {
  rust: (name) => fixture('write', name),

  async javascript(name) {
    const all = shoal.collection(`app/${name}`, { keep: false });
    const milk = all.map('milk');
    const writes = [
      all.register('note').put(WANTED.note),
      all.counter('count').add(7),
      all.counter('count').add(-2),
      all.set('tags').add('a'),
      all.set('tags').add(7),
      all.flag('on').enable(),
      milk.counter('wanted').add(2),
      milk.register('brand').put('A'),
      milk.flag('organic').enable(),
    ];
    await Promise.all(writes.map((write) => write.acked));
  },

  async 'command line'(name) {
    const run = (...args) => cluster.run(args);
    await run('put', `app/${name}/note`, JSON.stringify(WANTED.note));
    await run('counter', 'add', `app/${name}/count`, '7');
    await run('counter', 'add', `app/${name}/count`, '-2');
    await run('set', 'add', `app/${name}/tags`, 'a');
    await run('set', 'add', `app/${name}/tags`, '--int', '7');
    await run('flag', 'enable', `app/${name}/on`);
    const milk = {
      collection: name,
      key: 'milk',
      type: 'map',
      value: {
        wanted: { type: 'counter', value: 2 },
        brand: { values: [{ json: 'A' }] },
        organic: { type: 'flag', value: true },
      },
    };
    await cluster.run(['import', 'app', '-'], JSON.stringify(milk));
  },

  async http(name) {
    const call = async (method, key, body, headers = {}) => {
      const response = await fetch(`${cluster.url(2)}/v1/data/app/${name}/${key}`, {
        method,
        body: JSON.stringify(body),
        headers: { 'content-type': 'application/json', ...headers },
      });
      assert.equal(response.status, 200, await response.text());
    };
    await call('PUT', 'note', WANTED.note, { 'shoal-context': 'none' });
    for (const by of [7, -2]) await call('POST', 'count', { counter_add: by });
    for (const tag of ['a', 7]) await call('POST', 'tags', { set_add: tag });
    await call('POST', 'on', { flag: true });
    await call('POST', 'milk', { path: ['wanted'], counter_add: 2 });
    await call('POST', 'milk', { path: ['brand'], put: 'A' });
    await call('POST', 'milk', { path: ['organic'], flag: true });
  },
};

// Converts a record (`shoal export`, the JSON API) to a plain value.
const plain = ({ type, values, value }) => {
  if (type === 'register') return values[0].json;
  if (type === 'set') return value.json.map(String).sort();
  if (type === 'map')
    return Object.fromEntries(Object.entries(value).map(([field, inner]) => [field, plain(inner)]));
  return value;
};
const everything = (records) =>
  Object.fromEntries(records.map((record) => [record.key, plain(record)]));

const READERS = {
  rust: (name) => fixture('read', name),

  async javascript(name) {
    const all = shoal.collection(`app/${name}`, { keep: false });
    return {
      note: await all.register('note').get(),
      count: await all.counter('count').get(),
      tags: [...(await all.set('tags').get())].map(String).sort(),
      on: await all.flag('on').get(),
      milk: await all.map('milk').get(),
    };
  },

  async 'command line'(name) {
    const lines = await cluster.run(['scan', `app/${name}`, '--json']);
    return everything(lines.split('\n').map((line) => JSON.parse(line)));
  },

  async http(name) {
    const response = await fetch(`${cluster.url(1)}/v1/data/app/${name}/`);
    return everything((await response.json()).rows);
  },
};

for (const [writer, write] of Object.entries(WRITERS)) {
  test(`data written by ${writer} is the same for all clients`, async () => {
    const name = `by-${writer.replace(' ', '-')}`;
    await write(name);
    for (const [reader, read] of Object.entries(READERS))
      assert.deepEqual(await read(name), WANTED, reader);
  });
}
