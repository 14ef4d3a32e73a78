// Tests of pages whose cluster was lost and restored from a backup (docs/runbooks/restoring.md).

import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { Cluster, browser, connect, tab, until } from './cluster.mjs';

test('a page continues with the restored cluster, and keeps the writes that it had not sent to the lost one', async () => {
  const backups = mkdtempSync(join(tmpdir(), 'shoal-backups-'));
  const context = await browser();
  const lost = await Cluster.start();
  const page = await tab(context, lost.url());
  await page.evaluate(() => list.counter('visits').add(5).acked);
  await lost.run(['backup', 'init', join(backups, 'monday')]);
  await lost.run(['backup', 'create', join(backups, 'monday')]);
  await lost.stop();
  await until(page, () => shoal.status.state, 'offline');
  await page.evaluate(() => list.counter('visits').add(1));

  const restored = await Cluster.startAt(lost.base);
  await restored.run(['restore', join(backups, 'monday')]);
  await until(page, () => /another cluster/.test(shoal.status.problem), true);
  await page.reload();
  await connect(page);
  await until(page, () => list.counter('visits').value, 5);
  await page.evaluate(() => list.counter('visits').add(2).acked);
  assert.equal(await restored.run(['counter', 'get', 'app/list/visits']), '7');
  await page.evaluate(() => shoal.outbox.retry(shoal.outbox.rejected[0].id).acked);
  assert.equal(await restored.run(['counter', 'get', 'app/list/visits']), '8');

  await context.close();
  await restored.stop();
  for (const directory of [context.directory, backups])
    rmSync(directory, { recursive: true, force: true });
});
