// A server for y-websocket, with its documents in memory. It runs in a worker, and posts its
// address.

import { parentPort, workerData } from 'node:worker_threads';
import { createDecoder, readVarUint } from 'lib0/decoding';
import { encode, writeVarUint } from 'lib0/encoding';
import { WebSocketServer } from 'ws';
import { readSyncMessage } from 'y-protocols/sync';
import * as Y from 'yjs';

const SYNC = 0;
const docs = {};
for (const count of workerData.counts) {
  for (const shape of ['json', 'maps']) {
    const doc = (docs[`/${shape}-${count}`] = new Y.Doc());
    const insert = ([id, task]) =>
      doc.getMap('tasks').set(id, shape === 'maps' ? new Y.Map(Object.entries(task)) : task);
    doc.transact(() => workerData.all.slice(0, count).forEach(insert));
  }
}

const server = new WebSocketServer({ host: '127.0.0.1', port: 0 }, () =>
  parentPort.postMessage(`ws://127.0.0.1:${server.address().port}`),
);
server.on('connection', (socket, { url }) => {
  socket.on('error', () => {});
  socket.on('message', (message) => {
    const decoder = createDecoder(message);
    if (readVarUint(decoder) !== SYNC) return;
    const response = encode(
      (encoder) => (writeVarUint(encoder, SYNC), readSyncMessage(decoder, encoder, docs[url])),
    );
    if (response.length > 1) socket.send(response);
  });
});
