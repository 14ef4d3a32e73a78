// The page of `../large.mjs` with Yjs. Yjs has no queries, so the page finds its rows in one pass,
// and a change only has to reach an observer.

import { IndexeddbPersistence } from 'y-indexeddb';
import { WebsocketProvider } from 'y-websocket';
import * as Y from 'yjs';

export async function show({ url, count, shape, isFirst }) {
  const doc = new Y.Doc();
  const tasks = doc.getMap('tasks');
  const store = new IndexeddbPersistence('tasks', doc);
  // Connecting before the store is read would fetch everything again.
  await store.whenSynced;
  const connect = () =>
    new Promise((done) =>
      new WebsocketProvider(url, `${shape}-${count}`, doc, { disableBc: true }).once('sync', done),
    );
  if (isFirst) await connect();

  const field = shape === 'maps' ? (task, name) => task.get(name) : (task, name) => task[name];
  const rows = [];
  tasks.forEach((task, id) => {
    const due = field(task, 'due');
    if (field(task, 'done') || due > rows[49]?.due) return;
    rows.splice(rows.findLastIndex((row) => row.due < due) + 1, 0, { id, due });
    rows.splice(50);
  });

  let onChange;
  tasks.observeDeep(() => onChange?.());
  // A read waits for the earlier writes.
  const stored = () =>
    new Promise(
      (done) => (store.db.transaction('updates').objectStore('updates').count().onsuccess = done),
    );
  const rename = (id, title) =>
    new Promise((done) => {
      onChange = done;
      shape === 'maps'
        ? tasks.get(id).set('title', title)
        : tasks.set(id, { ...tasks.get(id), title });
    });
  return { rows, stored, connected: () => isFirst || connect(), rename, sent: stored };
}
