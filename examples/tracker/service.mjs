// Numbers the issues of each project, and frees abandoned uploads. It can stop at any moment, and
// run twice.

import { Client } from 'shoal-client/server';

const shoal = new Client(process.env.VITE_NODES, { token: process.env.SERVICE_TOKEN });
const POSITION = 'core/tracker/position';
// These errors concern one issue, which is tried again at its next change. Others end the process.
const SKIPPED = ['not_found', 'wrong_type', 'limit'];

async function numberIssue(collection, key) {
  const issue = await shoal.getDocument(['docs', collection, key]);
  if (!issue || issue.value?.number) return;

  // A repetition finds the number that the issue was given.
  const addresses = [
    ['core', `tracker:${collection}`, key],
    ['core', 'tracker:last', collection],
  ];
  const number = await shoal.transaction(async (tx) => {
    const [given, last] = await tx.snapshot(addresses);
    if (given) return given;
    const next = (last ?? 0) + 1;
    for (const address of addresses) tx.put(address, next);
    return next;
  });
  await shoal.patch(['docs', collection, key], { number });
}

async function sweep() {
  for await (const { id, kind } of shoal.groups()) {
    if (kind === 'project')
      await shoal.files(`files/project:${id}:attachments`).sweep().catch(console.error);
  }
}

sweep().catch(console.error);
setInterval(() => sweep().catch(console.error), 86_400_000);

const { value: stored } = await shoal.get(POSITION);
for await (const { kind, entry, position } of shoal.watch('docs/project', {
  below: true,
  position: stored,
})) {
  const isIssue = kind === 'changed' && entry.collection.endsWith(':issues');
  try {
    if (isIssue) await numberIssue(entry.collection, entry.key);
  } catch (error) {
    if (!SKIPPED.includes(error.code) && error.problem?.quota !== 'stored_bytes') throw error;
    console.error(`an issue in ${entry.collection} has no number: ${error.message}`);
  }
  if (isIssue || kind === 'caught_up' || kind === 'progress') await shoal.put(POSITION, position);
}
