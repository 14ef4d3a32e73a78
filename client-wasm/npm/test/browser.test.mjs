// Tests of the browser client in Chromium with real nodes: several devices, and the data that a
// browser stores.

import assert from 'node:assert/strict';
import { cpSync } from 'node:fs';
import { test } from 'node:test';
import { NODES, open, site, tab, until } from './cluster.mjs';

const { cluster, device, pull, plug } = await open();

// Returns the values of all types, to compare them at once.
const everything = () => ({
  count: list.counter('count').value,
  tags: [...(list.set('tags').value ?? [])].sort(),
  on: list.flag('on').value,
  notes: [...list.register('note').siblings].sort(),
  milk: list.map('milk').value,
});

test('two devices that change every type at the same time, offline, become equal', async () => {
  const [a, b] = await Promise.all([device(), device()]);
  const [first, second] = await Promise.all([tab(a, cluster.url(0)), tab(b, cluster.url(1))]);
  NODES.forEach(pull);
  for (const [page, name] of [
    [first, 'a'],
    [second, 'b'],
  ]) {
    await page.evaluate(async (name) => {
      await list.counter('count').add(2);
      await list.set('tags').add(name);
      await list.flag('on').enable();
      await list.register('note').put(name);
      await list.map('milk').counter('wanted').add(1);
    }, name);
    await until(page, () => [list.counter('count').value, shoal.status.pending > 0], [2, true]);
  }
  // Writes that wait survive a restart of the browser.
  await a.close();
  NODES.forEach(plug);
  const again = await device(a.directory);
  const page = await tab(again, cluster.url(2));
  const all = { count: 4, tags: ['a', 'b'], on: true, notes: ['a', 'b'], milk: { wanted: 2 } };
  await until(page, everything, all);
  await until(second, everything, all);
  await page.evaluate(() => list.register('note').resolve((notes) => notes.sort().join(' and ')));
  await until(second, () => list.register('note').siblings, ['a and b']);
  assert.equal(await cluster.run(['counter', 'get', 'app/list/count']), '4');
});

test('a restored profile loses no new write, and repeats none that its original has sent', async () => {
  const original = await device();
  const first = await tab(original, cluster.url(0));
  await first.evaluate(() => list.counter('votes').add(1).acked);
  NODES.forEach(pull);
  await until(first, () => shoal.status.state === 'online', false);
  await first.evaluate(() => list.counter('unsent').add(5));
  await original.close();
  NODES.forEach(plug);
  const backup = `${original.directory}-backup`;
  cpSync(original.directory, backup, { recursive: true, verbatimSymlinks: true });

  const continued = await device(original.directory);
  const second = await tab(continued, cluster.url(0));
  await second.evaluate(() => list.counter('votes').add(50).acked);
  await second.evaluate(() => shoal.synced());
  await continued.close();

  const restored = await tab(await device(backup), cluster.url(0));
  await restored.evaluate(() => list.counter('votes').add(3).acked);
  await until(restored, () => shoal.outbox.rejected.map(({ code }) => code), ['uncertain']);
  assert.equal(await cluster.run(['counter', 'get', 'app/list/votes']), '54');
  assert.equal(await cluster.run(['counter', 'get', 'app/list/unsent']), '5');
});

test('a restored profile does not repeat a write that had waited for its keyspace', async () => {
  await cluster.run(['keyspace', 'create', 'unseen', '--conflict', 'lww']);
  const original = await device();
  const first = await tab(original, cluster.url(0));
  NODES.forEach(pull);
  await until(first, () => shoal.status.state === 'online', false);
  await first.evaluate(() => shoal.collection('unseen/list').counter('unsent').add(5));
  await original.close();
  NODES.forEach(plug);
  const backup = `${original.directory}-backup`;
  cpSync(original.directory, backup, { recursive: true, verbatimSymlinks: true });

  const continued = await device(original.directory);
  await (await tab(continued, cluster.url(0))).evaluate(() => shoal.synced());
  await continued.close();
  assert.equal(await cluster.run(['counter', 'get', 'unseen/list/unsent']), '5');

  const restored = await tab(await device(backup), cluster.url(0));
  await until(restored, () => shoal.outbox.rejected.map(({ code }) => code), ['uncertain']);
  assert.equal(await cluster.run(['counter', 'get', 'unseen/list/unsent']), '5');
});

test('a write over a storage quota is kept and explained, lets a delete pass, and arrives when there is room', async () => {
  const page = await tab(await device(), cluster.url(0));
  await page.evaluate(async () => {
    globalThis.limited = await shoal.collection('app/limited').loaded();
    await limited.register('old').put('old').acked;
  });
  await cluster.run(['quota', 'set', 'app/limited', '--bytes', '0']);
  await page.evaluate(() => void (globalThis.kept = limited.register('new').put('new')));
  await until(page, () => shoal.status.problem?.includes('app/limited') ?? false, true);
  await page.evaluate(() => limited.register('old').delete().acked);
  await until(
    page,
    () => [limited.register('new').value, shoal.status.pending, shoal.outbox.rejected],
    ['new', 1, []],
  );

  await cluster.run(['quota', 'remove', 'app/limited']);
  await page.evaluate(() => kept.acked);
  assert.equal(await cluster.run(['get', 'app/limited/new']), '"new"');
  await page.close();
});

test('a browser without free space in localStorage still stores writes in its database', async () => {
  const context = await device();
  await context.addInitScript(() => {
    Storage.prototype.setItem = () => {
      throw new DOMException('full', 'QuotaExceededError');
    };
  });
  const page = await tab(context, cluster.url(0));
  await page.evaluate(() => list.counter('full').add(1).acked);
  await page.evaluate(() => list.counter('full').add(1).acked);
  NODES.forEach(pull);
  await until(page, () => shoal.status.state === 'online', false);
  await page.evaluate(() => list.counter('full').add(1));
  await page.close();
  NODES.forEach(plug);
  const again = await tab(context, cluster.url(0));
  await again.evaluate(() => shoal.synced());
  assert.deepEqual(
    await again.evaluate(() => [list.counter('full').value, shoal.outbox.rejected]),
    [3, []],
  );
});

test('a write that does not fit into the storage fails, and rows that do not fit are stored when there is space', async () => {
  const context = await device();
  const browser = await context.newCDPSession(await context.newPage());
  const setQuota = (quotaSize) =>
    browser.send('Storage.overrideQuotaForOrigin', { origin: cluster.url(0), quotaSize });
  // Set the limit before anything is stored, because the browser caches the amount of free space.
  await setQuota(200_000);
  const page = await tab(context, cluster.url(0));
  // Random digits, because browsers compress what they store.
  const large = Array.from({ length: 50_000 }, Math.random).join('').slice(0, 800_000);
  const put = (value) =>
    page.evaluate(
      (value) =>
        list
          .register('room')
          .put(value)
          .acked.then(
            () => 'acked',
            ({ code }) => code,
          ),
      value,
    );
  assert.equal(await put(large), 'storage');
  await until(page, () => list.register('room').value === null, true);
  assert.equal(await put('small'), 'acked');

  await cluster.run(
    ['import', 'app'],
    JSON.stringify({ collection: 'room', key: 'large', value: { json: JSON.stringify(large) } }),
  );
  await page.evaluate(() => void shoal.collection('app/room').loaded());
  await until(page, () => [shoal.status.storage, /Quota/.test(shoal.status.problem)], [
    'failing',
    true,
  ]);
  assert.equal(await put('small'), 'storage');
  await setQuota();
  await until(page, () => [shoal.status.storage, shoal.status.problem], ['ok', null]);
});

test('a page whose storage was deleted closes with a reason, and a new tab starts again', async () => {
  const context = await device();
  const page = await tab(context, cluster.url(0));
  await page.evaluate(() => list.counter('deleted').add(1).acked);
  const browser = await context.newCDPSession(page);
  await browser.send('Storage.clearDataForOrigin', {
    origin: cluster.url(0),
    storageTypes: 'indexeddb,local_storage',
  });
  await until(page, () => [shoal.status.state, /deleted/.test(shoal.status.problem)], [
    'closed',
    true,
  ]);
  const again = await tab(context, cluster.url(0));
  await again.evaluate(() => list.counter('deleted').add(1).acked);
  await until(again, () => list.counter('deleted').value, 2);
});

test('everything that a tab waits for ends when it is cancelled or the client closes', async () => {
  const page = await tab(await device(), cluster.url(0));
  NODES.forEach(pull);
  await until(page, () => shoal.status.state === 'online', false);
  const ends = await page.evaluate(async () => {
    const calledOff = await shoal
      .collection('other/list')
      .loaded({ signal: AbortSignal.timeout(10) })
      .catch(({ name }) => name);
    const waits = [
      shoal.collection('other/list').flag('on').get(),
      shoal.synced(),
      shoal.collection('app/new').loaded(),
      list.counter('late').add(1).acked,
      list.counter('late').until(() => false),
    ];
    const loops = [list.counter('late'), list.live(), shoal].map(async (source) => {
      for await (const _ of source);
      return 'over';
    });
    shoal.close();
    const late = [
      shoal.collection('other/list').flag('on').get(),
      list.counter('late').add(1),
      shoal.collection('app/newer').loaded(),
    ];
    const codes = [...waits, ...late].map((wait) =>
      wait.then(
        () => 'done',
        ({ code }) => code,
      ),
    );
    return [calledOff, ...(await Promise.all([...codes, ...loops]))];
  });
  NODES.forEach(plug);
  assert.deepEqual(ends, ['TimeoutError', ...Array(8).fill('closed'), 'over', 'over', 'over']);
});

test('the client with its module inside needs no other file', async () => {
  const context = await device();
  await context.route('**/*.wasm', (route) => route.abort());
  const page = await context.newPage();
  await page.goto(`${cluster.url(0)}/shoal/demo/blank.html`);
  const state = await page.evaluate(async () => {
    const { open } = await import('/shoal/inline.js');
    const shoal = open();
    await shoal.synced();
    return shoal.status.state;
  });
  assert.equal(state, 'online');
});

test('a page without https stores nothing, explains how to change that, and loses no acknowledged write', async () => {
  // Only this machine's own addresses are secure without https.
  const context = await device(undefined, ['--host-resolver-rules=MAP 192.0.2.1 127.0.0.1']);
  const url = cluster.url(0).replace('127.0.0.1', '192.0.2.1');
  const tabs = [await tab(context, url), await tab(context, url)];
  for (const page of tabs) {
    const [isSecure, { degraded, transport }] = await page.evaluate(() => [
      isSecureContext,
      shoal.status,
    ]);
    const why = 'nothing is kept when the page closes: open the page by https or as localhost';
    assert.deepEqual(
      { isSecure, degraded, transport },
      { isSecure: false, degraded: why, transport: 'websocket' },
    );
  }
  await Promise.all(tabs.map((page) => page.evaluate(() => list.counter('apart').add(1).acked)));
  assert.equal(await cluster.run(['counter', 'get', 'app/list/apart']), '2');
});

test('a refused write stays in the outbox until it is discarded', async () => {
  const page = await tab(await device(), cluster.url(0));
  NODES.forEach(pull);
  await page.evaluate(() => shoal.collection('app/other', { keep: false }).counter('type').add(1));
  NODES.forEach(plug);
  await page.evaluate(() => shoal.synced());
  const code = await page.evaluate(() =>
    shoal
      .collection('app/other', { keep: false })
      .set('type')
      .add('x')
      .acked.catch(({ code }) => code),
  );
  assert.equal(code, 'wrong_type');
  const rejected = () =>
    shoal.outbox.rejected.map(({ code, path, operation, value }) => [code, path, operation, value]);
  await until(page, rejected, [['wrong_type', 'app/other', 'setAdd', 'x']]);
  await page.evaluate(() => shoal.outbox.discard(shoal.outbox.rejected[0].id));
  await until(page, () => shoal.outbox.rejected.length, 0);
});

test('after a keyspace was dropped, pages use the next one of its name, and writes that had not arrived stay in the outbox', async () => {
  const make = () => cluster.run(['keyspace', 'create', 'shop', '--conflict', 'siblings']);
  await make();
  const hold = async (context) => {
    const page = await tab(context, cluster.url(0));
    await page.evaluate(
      async () => (globalThis.stock = await shoal.collection('shop/stock').loaded()),
    );
    return page;
  };
  const away = await device();
  const open = await hold(await device());
  const closed = await hold(away);
  await open.evaluate(() => stock.counter('old').add(1).acked);
  NODES.forEach(pull);
  // An earlier write could already be on its way, and would then end as `uncertain`.
  await until(closed, () => shoal.status.state === 'online', false);
  await closed.evaluate(() => stock.counter('late').add(5));
  await away.close();
  NODES.forEach(plug);

  await cluster.run(['keyspace', 'drop', 'shop', '--yes']);
  await until(open, () => stock.counter('old').value ?? null, null);
  await make();
  await cluster.run(['counter', 'add', 'shop/stock/new', '2']);
  const again = await device(away.directory);
  for (const page of [open, await hold(again)]) {
    await until(page, () => stock.live().value.map(({ key, value }) => [key, value]), [['new', 2]]);
    assert.equal(
      await page.evaluate(() => shoal.collection('shop/other', { keep: false }).counter('x').get()),
      0,
    );
  }
  const [page] = again.pages().slice(-1);
  await until(
    page,
    () => shoal.outbox.rejected.map(({ code, path, value }) => [code, path, value]),
    [['keyspace_gone', 'shop/stock', 5]],
  );
  await page.evaluate(() => stock.counter('new').add(1).acked);
  await until(open, () => stock.counter('new').value, 3);
});

test('a page opened without any node shows its stored data, accepts writes, and never calls an unknown key absent', async () => {
  const own = await site();
  const options = { nodes: [cluster.url(0), cluster.url(1)] };
  const context = await device();
  const page = await tab(context, own.url, options);
  await page.evaluate(async () => {
    await list.register('kept').put({ deep: [1, 'x', null] });
    await shoal.synced();
  });
  await page.close();
  NODES.forEach(pull);
  const offline = await tab(context, own.url, options);
  await offline.evaluate(() => list.counter('offline').add(3));
  const seen = await offline.evaluate(async () => ({
    kept: list.register('kept').value,
    counted: list.counter('offline').value,
    absent: list.register('never').value,
    elsewhere: shoal.collection('app/other', { keep: false }).register('never').value === undefined,
    fetched: await shoal
      .collection('app/other', { keep: false })
      .register('never')
      .get()
      .catch(({ code }) => code),
  }));
  const kept = { deep: [1, 'x', null] };
  assert.deepEqual(seen, {
    kept,
    counted: 3,
    absent: null,
    elsewhere: true,
    fetched: 'not_available_offline',
  });
  NODES.forEach(plug);
  await offline.evaluate(() => shoal.synced());
  assert.equal(await cluster.run(['counter', 'get', 'app/list/offline']), '3');
  own.close();
});

test('on a first start without any node, writes are stored and show in all tabs, and a refused one keeps its value', async (t) => {
  const own = await site();
  const context = await device();
  t.after(own.close);
  let isCut = true;
  await context.route('**/shoal.json', (route) => (isCut ? route.abort() : route.continue()));
  const start = async (updates = false) => {
    const page = await context.newPage();
    await page.goto(`${own.url}/shoal/demo/blank.html`);
    await page.evaluate(
      async ([nodes, updates]) => {
        const { open, add } = await import('/shoal/index.js');
        Object.assign(globalThis, { add, shoal: open({ nodes }) });
        globalThis.notes = shoal.documents('docs/first');
        // Before this tab has heard of the insert.
        if (updates) await notes.update('a', { n: add(1) });
        await shoal.collection('app/first').counter('starts').add(1);
      },
      [cluster.url(0), updates],
    );
    return page;
  };
  const first = await start();
  await first.evaluate(() =>
    Promise.all([
      notes.insert({ id: 'a', n: 1 }),
      shoal.documents('later/first').insert({ id: 'b', text: 'kept' }),
    ]),
  );
  await first.close();
  const tabs = [await start(), await start(true)];
  const seen = () => [notes.state, notes.live().value, shoal.status.pending, shoal.status.auth];
  for (const page of tabs) await until(page, seen, ['loading', [{ n: 2, id: 'a' }], 6, 'unknown']);
  isCut = false;
  for (const page of tabs) await until(page, seen, ['live', [{ n: 2, id: 'a' }], 0, 'anonymous']);
  await tabs[0].evaluate(() => shoal.collection('app/first').counter('starts').add(10).acked);
  for (const page of tabs) await page.close();

  await cluster.run(['keyspace', 'create', 'later', '--conflict', 'lww']);
  const last = await start();
  await until(last, () => shoal.outbox.rejected.map(({ code, value }) => [code, value]), [
    ['unknown_keyspace', { text: 'kept' }],
  ]);
  await until(last, () => shoal.documents('later/first').state, 'live');
  await last.evaluate(() => shoal.outbox.retry(shoal.outbox.rejected[0].id).acked);
  await until(
    last,
    () => [shoal.documents('later/first').live('b').value?.text, shoal.outbox.rejected],
    ['kept', []],
  );
  await until(last, () => shoal.collection('app/first').counter('starts').value, 14);
  await context.close();
});

test('a logout while writes wait is refused, unless it is forced to delete them', async () => {
  const context = await device();
  const page = await tab(context, cluster.url(0));
  NODES.forEach(pull);
  await until(page, () => shoal.status.state === 'online', false);
  await page.evaluate(() => list.counter('waiting').add(1));
  assert.equal(await page.evaluate(() => shoal.logout().catch(({ code }) => code)), 'pending');
  assert.equal(await page.evaluate(() => list.counter('waiting').value), 1);
  await page.evaluate(() => shoal.logout({ force: true }));
  NODES.forEach(plug);
  const again = await tab(context, cluster.url(0));
  await again.evaluate(() => shoal.synced());
  assert.equal(await cluster.run(['counter', 'get', 'app/list/waiting']), '0');
});

test('the status shows whether the browser has promised to keep the data', async () => {
  const page = await tab(await device(), cluster.url(0));
  const told = await page.evaluate(async () => {
    const responses = [false, true];
    navigator.storage.persist = async () => responses.shift();
    const told = [shoal.status.persisted];
    for (let time = 0; time < 2; time += 1)
      told.push(await shoal.persist(), shoal.status.persisted);
    return told;
  });
  assert.deepEqual(told, [false, false, false, true, true]);
});

test('after a logout a page gets everything that it had sent from the nodes', async () => {
  const context = await device();
  const page = await tab(context, cluster.url(0));
  await page.evaluate(async () => {
    await list.counter('wiped').add(5);
    await shoal.synced();
    await shoal.logout();
  });
  const again = await tab(context, cluster.url(0));
  await until(again, () => list.counter('wiped').value, 5);
  await again.evaluate(() => list.counter('wiped').add(1).acked);
  assert.equal(await cluster.run(['counter', 'get', 'app/list/wiped']), '6');
});

test('a large collection is loaded once, and later only its changes', async () => {
  const value = 'x'.repeat(100);
  const rows = Array.from({ length: 10_000 }, (_, number) => {
    const key = `row-${String(number).padStart(5, '0')}`;
    return JSON.stringify({ collection: 'large', key, value: { json: JSON.stringify(value) } });
  });
  await cluster.run(['import', 'app'], rows.join('\n'));
  const context = await device();
  // Counts the received bytes.
  await context.addInitScript(() => {
    globalThis.received = 0;
    globalThis.WebSocket = class extends WebSocket {
      constructor(...about) {
        super(...about);
        this.addEventListener('message', ({ data }) => (globalThis.received += data.byteLength));
      }
    };
  });
  const hold = async () => {
    const page = await tab(context, cluster.url(0), { transport: 'websocket' });
    await page.evaluate(async () => {
      globalThis.progress = [];
      globalThis.large = await shoal
        .collection('app/large')
        .loaded({ onProgress: (keys) => progress.push(keys) });
    });
    return page;
  };
  const page = await hold();
  const [count, first] = await page.evaluate(async () => [await large.count(), received]);
  assert.equal(count, 10_000);
  const steps = await page.evaluate(() => progress);
  assert.ok(
    steps.length > 5 && steps.every((keys, at) => at === 0 || keys >= steps[at - 1]),
    `${steps}`,
  );
  assert.equal(steps.at(-1), 10_000);
  // Records are stored in order. So when this write is durable, all earlier rows are stored, too.
  await page.evaluate(() => list.counter('large').add(1));
  await page.close();
  await cluster.run(['put', 'app/large/row-00007', '"other"']);
  const again = await hold();
  await until(again, () => large.register('row-00007').value, 'other');
  const [held, later] = await again.evaluate(async () => [await large.count(), received]);
  assert.equal(held, 10_000);
  console.log(`10,000 rows: ${first} bytes at first, ${later} after one change`);
  assert.ok(later < first / 20, `${later} bytes after one change, ${first} at first`);
  // Another tab gets the pages from this one, in slices.
  assert.deepEqual(
    await (
      await hold()
    ).evaluate(async () => [await large.count(), large.register('row-00007').value]),
    [10_000, 'other'],
  );
});

test('a newer store is refused untouched', () => refusesStore('newer', 99));
test('an older store is refused untouched', () => refusesStore('older', 3));

// Returns everything in the page's database, as text. Runs in the page.
async function storedBytes() {
  const result = (request) =>
    new Promise((done) => (request.onsuccess = () => done(request.result)));
  const [{ name, version }] = await indexedDB.databases();
  const database = await result(indexedDB.open(name));
  const stores = [...database.objectStoreNames].map((table) =>
    database.transaction(table).objectStore(table),
  );
  const all = await Promise.all(
    stores.flatMap((store) => [store.getAllKeys(), store.getAll()]).map(result),
  );
  database.close();
  return JSON.stringify([version, all, localStorage.getItem(name)], (_, one) =>
    one instanceof ArrayBuffer ? new Uint8Array(one) : one,
  );
}

async function refusesStore(age, format) {
  const context = await device();
  const page = await tab(context, cluster.url(0));
  NODES.forEach(pull);
  await until(page, () => shoal.status.state === 'online', false);
  await page.evaluate(async (format) => {
    await list.counter('unsent').add(1);
    shoal.close();
    const [{ name }] = await indexedDB.databases();
    const database = await new Promise(
      (done) => (indexedDB.open(name).onsuccess = ({ target }) => done(target.result)),
    );
    // The record with the version of the format is the only one with a single byte.
    const meta = database.transaction('meta', 'readwrite').objectStore('meta');
    await new Promise((done) => {
      meta.openCursor().onsuccess = ({ target: { result: cursor } }) => {
        if (!cursor) return done();
        if (cursor.value.length === 1) cursor.update(new Uint8Array([format]));
        cursor.continue();
      };
    });
    database.close();
  }, format);
  NODES.forEach(plug);
  const other = await context.newPage();
  await other.goto(`${cluster.url(0)}/shoal/demo/blank.html`);
  const before = await other.evaluate(storedBytes);
  const seen = await other.evaluate(async () => {
    const { open } = await import('/shoal/index.js');
    const shoal = open();
    const codes = await Promise.all(
      [shoal.collection('app/list').loaded(), shoal.logout()].map((one) =>
        one.catch(({ code }) => code),
      ),
    );
    return { ...shoal.status, codes };
  });
  // The writes that wait in the store must not be lost.
  assert.deepEqual(seen.codes, [`store_${age}`, 'pending']);
  assert.equal(seen.leads, false);
  assert.match(seen.degraded, new RegExp(`${age} version`));
  assert.equal(await other.evaluate(storedBytes), before);

  await other.evaluate(async () => {
    const { open } = await import('/shoal/index.js');
    await open().logout({ force: true });
    await open().synced();
  });
}

test('a value disappears when it expires, without a message from a node', async () => {
  await cluster.run(['keyspace', 'create', 'short', '--conflict', 'siblings', '--ttl', '3']);
  const page = await tab(await device(), cluster.url(0));
  await page.evaluate(async () => {
    globalThis.codes = await shoal.collection('short/codes').loaded();
    globalThis.seen = [];
    const login = codes.register('login');
    login.subscribe(() => seen.push(login.value));
    await login.put(1234).acked;
  });
  NODES.forEach(pull);
  await until(page, () => [codes.register('login').value, codes.live().value.length, seen.at(-1)], [
    null,
    0,
    null,
  ]);
  NODES.forEach(plug);
});

test('a resolved value keeps its expiry', async () => {
  const stored = async () =>
    JSON.parse(await cluster.run(['get', 'app/list/visits', '--json'])).values;
  await cluster.run(['put', 'app/list/visits', '1', '--expires-in', '86400']);
  const [{ expires_at }] = await stored();
  const page = await tab(await device(), cluster.url(0));
  await until(page, () => list.register('visits').expiresAt, expires_at);
  // The second write is based on the preview of the first.
  await page.evaluate(() =>
    Promise.all([1, 2].map((by) => list.register('visits').resolve(([count]) => count + by).acked)),
  );
  assert.deepEqual(await stored(), [{ json: 4, expires_at }]);
  await cluster.run(['del', 'app/list/visits']);
});

test('an expiring keyspace takes puts and deletes that were made offline, and refuses other types at once', async () => {
  await cluster.run(['keyspace', 'create', 'visits', '--conflict', 'lww', '--ttl-max', '600']);
  await cluster.run(['put', 'visits/open/old', '1']);
  const page = await tab(await device(), cluster.url(0));
  await page.evaluate(async () => {
    globalThis.visits = await shoal.collection('visits/open').loaded();
  });
  await until(page, () => visits.register('old').value, 1);

  NODES.forEach(pull);
  const refusal = await page.evaluate(async () => {
    globalThis.writes = [visits.register('old').delete(), visits.register('new').put(2)];
    await Promise.all(writes);
    return visits
      .counter('hits')
      .add(1)
      .then(null, (error) => error.message);
  });
  assert.match(refusal, /only register values/);
  await until(page, () => visits.live().value.length, 1);

  NODES.forEach(plug);
  await page.evaluate(() => Promise.all(writes.map((write) => write.acked)).then(() => {}));
  assert.equal(await cluster.run(['scan', 'visits/open']), 'new\t2');
});
