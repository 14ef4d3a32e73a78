// Measures the bytes that a page downloads for the newest rows of a long chat, and for ten steps
// back in it.
//
// Shape: each figure is that of a new profile. Bytes are the payloads of the WebSocket messages
// that the page receives, without the files of the client. Every result is compared with the ids
// that were written.

import assert from 'node:assert/strict';
import { rmSync } from 'node:fs';
import { Client } from '../../client-wasm/npm/dist/server.js';
import { Cluster, browser } from '../../client-wasm/npm/test/cluster.mjs';

const PATH = 'docs/messages';
const NEWEST_COUNT = 50;
const STEPS_COUNT = 10;
const WRITERS_COUNT = 64;

const idOf = (number) => `${1_800_000_000_000 + number * 1000}-5d41402a:${'ab'.repeat(16)}`;

export async function history(count) {
  const cluster = await Cluster.start();
  try {
    await write(cluster, count);

    // Each step is a fiftieth of the chat.
    const step = Math.floor(count / 50);
    const counts = Array.from({ length: STEPS_COUNT }, (_, index) => (index + 1) * step);
    const byNumber = counts.map((last) => [{ last }, last]);
    const byKey = counts.map((last) => [{ from: idOf(count - last) }, last]);
    const measure = (keeps) => downloaded(cluster, count, keeps);

    const rows = [
      ['kept', 'KB', '/ at once'],
      [`the newest ${NEWEST_COUNT}`, await measure([[{ last: NEWEST_COUNT }, NEWEST_COUNT]]), ''],
    ];
    for (const [name, keeps] of Object.entries({ last: byNumber, from: byKey })) {
      const atOnce = await measure(keeps.slice(-1));
      const inSteps = await measure(keeps);
      rows.push([`\`${name}\`, ${counts.at(-1)} rows at once`, atOnce, '']);
      rows.push([`\`${name}\`, in ${STEPS_COUNT} steps`, inSteps, (inSteps / atOnce).toFixed(2)]);
    }
    return rows;
  } finally {
    await cluster.stop();
  }
}

async function write(cluster, count) {
  const shoal = new Client(cluster.url());
  let next = 0;
  const writeOn = async () => {
    for (let number = next++; number < count; number = next++) {
      const message = { text: `Message ${number} `.repeat(12), at: number, kind: 'text' };
      await shoal.putDocument([...PATH.split('/'), idOf(number)], message);
    }
  };
  await Promise.all(Array.from({ length: WRITERS_COUNT }, writeOn));
  await shoal.close();
}

// Keeps one range after the other, each with its number of rows. Returns the kilobytes of all.
async function downloaded(cluster, count, keeps) {
  const context = await browser();
  const page = await context.newPage();
  let bytes = 0;
  page.on('websocket', (socket) =>
    socket.on('framereceived', ({ payload }) => (bytes += payload.length)),
  );
  await page.goto(`${cluster.url()}/shoal/demo/blank.html`);

  for (const [keep, rowsCount] of keeps) {
    const ids = await page.evaluate(showKept, [PATH, keep]);
    assert.deepEqual(
      [ids.length, ids[0], ids.at(-1)],
      [rowsCount, idOf(count - rowsCount), idOf(count - 1)],
    );
  }
  await context.close();
  rmSync(context.directory, { recursive: true });
  return Math.round(bytes / 1000);
}

// Runs in the page.
async function showKept([path, keep]) {
  globalThis.db ??= (await import('/shoal/index.js')).open({ transport: 'websocket' });
  const live = (await db.documents(path, { keep }).loaded()).live();
  await live.until(() => live.isSettled);
  return live.value.map(({ id }) => id);
}
