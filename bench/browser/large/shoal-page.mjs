// The page of `../large.mjs` with Shoal.

import { open } from '../../../client-wasm/npm/dist/index.js';

export async function show({ url, count }) {
  const db = open({ nodes: url, transport: 'websocket' });
  const tasks = db.documents(`docs/${count}`);
  const live = tasks.live({ where: { done: false }, order: 'due', limit: 50 });
  // As a component does, also while the documents arrive.
  live.subscribe(() => live.value);
  await tasks.loaded();
  await live.until(() => live.value.complete);
  return {
    rows: live.value,
    // Commits are in order. When this write is durable, all rows are.
    stored: () => tasks.update(live.value[0].id, { done: false }),
    connected: () => tasks.until(() => tasks.state === 'live'),
    rename(id, title) {
      const shown = live.until(() =>
        live.value.some((task) => task.id === id && task.title === title),
      );
      tasks.update(id, { title });
      return shown;
    },
    sent: () => db.synced(),
  };
}
