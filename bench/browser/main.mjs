// Measures sizes, a first and a later sync, and single operations, and prints the tables of ./run.
//
// Shape: the servers of Shoal and PouchDB run all the time. In every round, both clients are
// measured one after the other, each in a browser with an empty profile. Ratios are computed within
// a round, and the medians of all rounds are printed.

import { readdirSync, rmSync, statSync } from 'node:fs';
import { join } from 'node:path';
import { parseArgs } from 'node:util';
import { browser } from '../../client-wasm/npm/test/cluster.mjs';
import { history } from './history.mjs';
import { large } from './large.mjs';
import { Pouch } from './pouchdb.mjs';
import { Shoal } from './shoal.mjs';
import { sizes } from './sizes.mjs';

const { positionals, values } = parseArgs({
  allowPositionals: true,
  options: {
    rounds: { type: 'string', default: '5' },
    documents: { type: 'string' },
    changes: { type: 'string', default: '100' },
    seconds: { type: 'string', default: '2' },
  },
});
values.documents ??= ['large', 'history'].includes(positionals[0]) ? 50_000 : 18_000;
const rounds = Number(values.rounds);
const documents = Number(values.documents);
const changes = Number(values.changes);
const seconds = Number(values.seconds);
const COMMANDS = {
  sizes,
  sync,
  operations,
  large: () => large({ rounds, documents, changes }, median),
  history: () => history(documents),
};

// Returns documents of a task list, each with about 250 bytes of JSON.
function written(count, version) {
  return Array.from({ length: count }, (_, number) => {
    const title = `Task ${number}: ${(number * 2654435761).toString(36).repeat(8).slice(0, 60)}`;
    const value = {
      version,
      title,
      done: number % 3 === 0,
      owner: `user-${number % 97}`,
      tags: ['home', `t${number % 13}`],
      notes: title.repeat(2),
    };
    return { key: `doc-${String(number).padStart(6, '0')}`, value };
  });
}

// Measures a first sync into an empty browser. Then the page is closed, some documents change, and
// the page is opened again for the later sync.
async function sync() {
  const metrics = ['shown', 'kept', 'diskBytes', 'again', 'current'];
  const results = await beside(async (system, round) => {
    const changed = written(documents, round).slice(0, changes);
    const context = await browser();
    const first = await inPage(context, system, system.first);
    await system.write(changed);
    const again = await inPage(context, system, system.again, {
      keys: changed.map(({ key }) => key),
      version: round,
    });
    await context.close();
    const diskBytes = bytesIn(join(context.directory, 'Default/IndexedDB'));
    rmSync(context.directory, { recursive: true });
    for (const { count } of [first, again]) {
      if (count !== documents)
        throw new Error(`${system.name} shows ${count} of ${documents} documents`);
    }
    return {
      shown: first.shown,
      kept: first.kept,
      diskBytes,
      again: again.shown,
      current: again.current,
    };
  });
  return table(['ms, or bytes', ...metrics], results, metrics);
}

// Measures the operations per second of one tab, one after the other and 64 at a time.
async function operations() {
  const workloads = [1, 64].flatMap((tasks) =>
    ['write', 'read', 'keep'].map((what) => ({ what, tasks })),
  );
  const results = await beside(async (system, round) => {
    const context = await browser();
    const page = await opened(context, system);
    await page.evaluate(system.operations);
    const rates = {};
    for (const { what, tasks } of workloads)
      rates[`${what} ${tasks}`] = await page.evaluate(rate, { what, tasks, seconds, round });
    await context.close();
    rmSync(context.directory, { recursive: true });
    return rates;
  });
  const metrics = workloads.map(({ what, tasks }) => `${what} ${tasks}`);
  return table(['operations/s', ...metrics], results, metrics);
}

// Runs in the page. It reads the documents that the previous step has written. No document is
// written twice, because PouchDB would then need its current revision.
async function rate({ what, tasks, seconds, round }) {
  const value = { title: 'x'.repeat(100) };
  const began = performance.now();
  const end = began + seconds * 1000;
  let count = 0;
  const task = async () => {
    while (performance.now() < end) {
      const number = count++;
      if (what === 'read')
        await operations.read(`write-${tasks}-${round}-${number % operations.written}`);
      else await operations[what](`${what}-${tasks}-${round}-${number}`, value);
    }
  };
  await Promise.all(Array.from({ length: tasks }, task));
  if (what === 'write') operations.written = count;
  return (count * 1000) / (performance.now() - began);
}

// Starts both systems and measures them in turn, round by round. Returns their results by name.
async function beside(measureOne) {
  const systems = [];
  const results = {};
  try {
    for (const System of [Shoal, Pouch]) systems.push(await System.start());
    for (const system of systems) await system.write(written(documents, 0));
    for (let round = 1; round <= rounds; round++) {
      for (const system of round % 2 ? systems : [...systems].reverse()) {
        const result = await measureOne(system, round);
        console.error(`round ${round}, ${system.name}:`, JSON.stringify(result));
        (results[system.name] ??= []).push(result);
      }
    }
  } finally {
    await Promise.all(systems.map((system) => system.stop()));
  }
  return results;
}

function table(head, results, metrics) {
  const { Shoal: ours, PouchDB: theirs } = results;
  const medians = (rows) =>
    metrics.map((metric) => Math.round(median(rows.map((row) => row[metric]))));
  const ratios = metrics.map((metric) =>
    median(ours.map((row, round) => row[metric] / theirs[round][metric])).toFixed(2),
  );
  return [
    head,
    ['Shoal', ...medians(ours)],
    ['PouchDB', ...medians(theirs)],
    ['Shoal / PouchDB', ...ratios],
  ];
}

function median(numbers) {
  const sorted = [...numbers].sort((a, b) => a - b);
  const middle = sorted.length >> 1;
  return sorted.length % 2 ? sorted[middle] : (sorted[middle - 1] + sorted[middle]) / 2;
}

async function opened(context, system) {
  const page = await context.newPage();
  await page.goto(system.page);
  return page;
}

async function inPage(context, system, run, about) {
  const page = await opened(context, system);
  const result = await page.evaluate(run, about);
  await page.close();
  return result;
}

function bytesIn(directory) {
  const files = readdirSync(directory, { recursive: true }).map((file) =>
    statSync(join(directory, file)),
  );
  return files.reduce((sum, file) => sum + (file.isFile() ? file.size : 0), 0);
}

const [command] = positionals;
const lines = await COMMANDS[command]();
const widths = lines[0].map((_, column) =>
  Math.max(...lines.map((line) => String(line[column]).length)),
);
for (const line of lines)
  console.log(
    line
      .map((cell, column) => String(cell).padEnd(widths[column]))
      .join('  ')
      .trimEnd(),
  );
