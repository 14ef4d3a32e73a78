// Measures a large collection beside Yjs with y-indexeddb and y-websocket.
//
// Shape: each page shows the 50 open tasks that are due first, so it must look at every document.
// It does so in an empty profile (first sync, until all is stored), and in a new tab (reopening).
// Then it changes some documents. Shoal's documents merge field by field. Yjs gets them as plain
// JSON values, which do not, and as `Y.Map`s, which do. Both use WebSockets. Shoal reads two of
// three replicas from disk; the server of Yjs has one copy in memory.
// Units: milliseconds and megabytes. CPU time is that of the page's thread. Memory is the heap
// after garbage collection, with array buffers and WebAssembly memory, and the greater of the two
// tabs.

import { createHash } from 'node:crypto';
import { once } from 'node:events';
import { readFileSync, rmSync } from 'node:fs';
import { createServer } from 'node:http';
import { Worker } from 'node:worker_threads';
import { brotliCompressSync } from 'node:zlib';
import { Cluster, browser } from '../../client-wasm/npm/test/cluster.mjs';
import { CLIENT, bundle } from './sizes.mjs';

const SYSTEMS = [
  { name: 'Shoal', script: 'shoal' },
  { name: 'Yjs, JSON values', script: 'yjs', shape: 'json' },
  { name: 'Yjs, Y.Maps', script: 'yjs', shape: 'maps' },
];
const COLUMNS = [
  'sync',
  'syncCpu',
  'reopen',
  'reopenCpu',
  'memory',
  'task',
  'taskCpu',
  'change',
  'changeCpu',
];
const BATCH_DOCUMENTS = 250;

export async function large({ rounds, documents, changes }, median) {
  const counts = [Math.round(documents / 10), documents];
  const files = await clientFiles();
  const all = tasks(documents);
  const site = await serve(files);
  const yjs = new Worker(new URL('large/yjs-server.mjs', import.meta.url), {
    workerData: { all, counts },
  });
  const [[yjsUrl], cluster] = await Promise.all([once(yjs, 'message'), Cluster.start()]);
  const results = [];
  try {
    for (const count of counts) await insert(cluster.url(), count, all.slice(0, count));
    for (let round = 1; round <= rounds; round++) {
      for (const count of counts) {
        const first = all
          .slice(0, count)
          .filter(([, { done }]) => !done)
          .sort(([, a], [, b]) => a.due - b.due);
        const expected = first
          .slice(0, 50)
          .map(([id]) => id)
          .join();
        for (const system of round % 2 ? SYSTEMS : SYSTEMS.toReversed()) {
          const url = system.shape ? yjsUrl : cluster.url();
          const result = await measure(`http://127.0.0.1:${site.address().port}`, {
            ...system,
            url,
            count,
            expected,
            changes,
          });
          results.push({ name: system.name, count, ...result, change: median(result.change) });
          console.error(
            `round ${round}:`,
            Object.values(results.at(-1))
              .map((cell) => cell.toFixed?.(1) ?? cell)
              .join(' '),
          );
        }
      }
    }
  } finally {
    site.close();
    await Promise.all([cluster.stop(), yjs.terminate()]);
  }

  const of = ({ name }, count) => {
    const runs = results.filter((one) => one.name === name && one.count === count);
    return COLUMNS.map((column) => median(runs.map((one) => one[column])));
  };
  return table(of, counts, files);
}

function table(of, [few, many], files) {
  const [shoal, ...others] = SYSTEMS;
  const download = ({ script }) =>
    [`/${script}.js`, ...(script === 'shoal' ? ['/engine_bg.wasm'] : [])].reduce(
      (sum, name) => sum + brotliCompressSync(files[name]).length,
      0,
    );
  const line = (name, numbers) => [
    name,
    ...numbers.map((number) => number.toFixed(number < 10 ? 2 : 0)),
  ];
  const ratio = (name, theirs) => [
    ...line(
      name,
      of(shoal, many).map((ours, at) => ours / theirs[at]),
    ),
    '',
  ];
  return [
    ['ms, MB', ...COLUMNS, 'Brotli bytes'],
    ...[few, many].flatMap((count) =>
      SYSTEMS.map((system) =>
        line(`${count}: ${system.name}`, [...of(system, count), download(system)]),
      ),
    ),
    ...others.map((system) => ratio(`${many}: Shoal / ${system.name}`, of(system, many))),
    ratio(`Shoal: ${many} / ${few}`, of(shoal, few)),
  ];
}

// Returns pairs of a random id and a document with six fields, which has about 200 bytes of JSON.
function tasks(count) {
  return Array.from({ length: count }, (_, number) => {
    const noise = createHash('sha512').update(String(number)).digest('hex');
    const title = `Task ${noise.slice(32, 62)}`;
    const notes = noise.slice(58);
    const due = (number * 2654435761) % 2 ** 32;
    return [
      noise.slice(0, 32),
      {
        title,
        notes,
        due,
        done: number % 3 === 0,
        owner: `user-${number % 97}`,
        tags: ['home', `t${number % 13}`],
      },
    ];
  });
}

// Writes whole documents, with the operation that `insert` uses in a browser.
async function insert(url, collection, documents) {
  const waiting = documents.map(([id, document]) => ({ at: `docs/${collection}/${id}`, document }));
  for (let failures = 0; waiting.length > 0;) {
    const batch = waiting.splice(0, BATCH_DOCUMENTS);
    const results = await (
      await fetch(`${url}/v1/batch`, { method: 'POST', body: JSON.stringify(batch) })
    ).json();
    const failed = batch.filter((_, at) => results.code ?? results[at].code);
    if (failed.length > 0 && ++failures > 20)
      throw new Error(`writes fail: ${JSON.stringify(results)}`);
    waiting.push(...failed);
  }
}

async function clientFiles() {
  const [shoal, yjs] = await Promise.all(
    ['shoal', 'yjs'].map((name) => bundle(`export * from './large/${name}-page.mjs'`)),
  );
  return {
    '/index.html': '<!doctype html>',
    '/shoal.js': shoal,
    '/yjs.js': yjs,
    '/engine_bg.wasm': readFileSync(`${CLIENT}engine_bg.wasm`),
  };
}

async function serve(files) {
  const types = { html: 'text/html', js: 'text/javascript', wasm: 'application/wasm' };
  // Only an isolated page has a clock that resolves microseconds.
  const isolated = {
    'cross-origin-opener-policy': 'same-origin',
    'cross-origin-embedder-policy': 'require-corp',
  };
  const server = createServer(({ url }, response) => {
    response
      .writeHead(200, { 'content-type': types[url.split('.').pop()] ?? 'text/plain', ...isolated })
      .end(files[url]);
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  return server;
}

async function measure(site, about) {
  const context = await browser();
  try {
    const first = await visit(context, site, { ...about, isFirst: true, changes: 0 });
    const again = await visit(context, site, about);
    const memory = Math.max(first.memory, again.memory);
    const task = Math.max(first.task, again.task);
    const taskCpu = Math.max(first.taskCpu, again.taskCpu);
    const { change, changeCpu } = again;
    return {
      sync: first.wall,
      syncCpu: first.cpu,
      reopen: again.wall,
      reopenCpu: again.cpu,
      memory,
      task,
      taskCpu,
      change,
      changeCpu,
    };
  } finally {
    await context.close();
    rmSync(context.directory, { recursive: true });
  }
}

async function visit(context, site, about) {
  const page = await context.newPage();
  await page.goto(`${site}/index.html`);
  const session = await context.newCDPSession(page);
  const shown = await traced(page, session, show, about);
  await page.evaluate(() => list.connected());
  // Array buffers are freed only after the collection that finds them.
  for (let time = 0; time < 2; time++) await session.send('HeapProfiler.collectGarbage');
  const { usedSize, backingStorageSize } = await session.send('Runtime.getHeapUsage');
  const memory =
    (usedSize +
      backingStorageSize +
      (await page.evaluate(() => globalThis.wasmMemory?.buffer.byteLength ?? 0))) /
    1e6;
  const changed = about.changes > 0 ? await traced(page, session, change, about) : shown;
  await page.close();
  const task = Math.max(shown.task, changed.task);
  const taskCpu = Math.max(shown.taskCpu, changed.taskCpu);
  return {
    wall: shown.result,
    cpu: shown.cpu,
    memory,
    task,
    taskCpu,
    change: changed.result,
    changeCpu: changed.cpu / about.changes,
  };
}

// Runs a function in the page. Returns its result, the CPU time of the page's thread, and its
// longest task.
async function traced(page, session, run, about) {
  const events = [];
  const collect = ({ value }) => events.push(...value);
  session.on('Tracing.dataCollected', collect);
  const includedCategories = ['disabled-by-default-devtools.timeline', 'blink.user_timing'];
  await session.send('Tracing.start', {
    traceConfig: { includedCategories, excludedCategories: ['*'] },
  });
  await page.evaluate(() => void performance.mark('began'));
  const result = await page.evaluate(run, about);
  await Promise.all([
    new Promise((done) => session.once('Tracing.tracingComplete', done)),
    session.send('Tracing.end'),
  ]);
  session.off('Tracing.dataCollected', collect);

  const { pid, tid, ts } = events.find(({ name }) => name === 'began');
  const own = events.filter(
    (event) => event.name === 'RunTask' && event.pid === pid && event.tid === tid && event.ts > ts,
  );
  const walls = own.map((event) => (event.dur ?? 0) / 1000);
  const cpus = own.map((event) => (event.tdur ?? 0) / 1000);
  return {
    result,
    cpu: cpus.reduce((sum, cpu) => sum + cpu),
    task: Math.max(...walls),
    taskCpu: Math.max(...cpus),
  };
}

// The following functions run in the page.

async function show(about) {
  WebAssembly.Instance = class extends WebAssembly.Instance {
    memory = (globalThis.wasmMemory = this.exports.memory);
  };
  const began = performance.now();
  globalThis.list = await (await import(`/${about.script}.js`)).show(about);
  if (about.isFirst) await list.stored();
  if (list.rows.map(({ id }) => id).join() !== about.expected)
    throw new Error(`${about.name} shows other rows`);
  return performance.now() - began;
}

// Returns the times from each write until a listener has the new row. The CPU time includes storing
// and sending it.
async function change({ changes }) {
  const times = [];
  for (let number = 0; number < changes; number++) {
    const began = performance.now();
    await list.rename(list.rows[number % 50].id, `Renamed at ${Date.now()}`);
    times.push(performance.now() - began);
    await list.sent();
  }
  return times;
}
