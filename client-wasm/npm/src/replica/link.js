// The connection to a node: finds the nodes of a cluster, connects to one, and carries bytes.
//
// Shape: `/shoal.json` names the nodes. Two are dialled at once, and the faster one stays.
// WebTransport is tried first if the browser has it, then a WebSocket. The owner of a link gets
// `onreceived` for each piece of data, and `onclosed` once. Source: docs/formats/web.md

import { ShoalError, within } from '../errors.js';
import { unhex } from '../values/views.js';

const WEBTRANSPORT_MS = 1500;
const OPEN_MS = 4000;
const DISCOVER_MS = 3000;
const SILENT = 'the node does not respond';
// Largest message that a node accepts.
const PIECE_BYTES_MAX = 65_536;

// Returns the cluster's description of itself, from the first of these nodes that responds.
// `wanted` is the cluster's id: responses of other clusters are refused, and `onOther` is called if
// there are no others.
export async function discover(urls, wanted, onOther) {
  const describe = async (url) => {
    const response = await fetch(new URL('/shoal.json', url), {
      signal: AbortSignal.timeout(DISCOVER_MS),
    });
    if (response.status === 403) throw new ShoalError('config', (await response.json()).detail);
    if (!response.ok) throw new Error(`${url} responds with ${response.status}`);
    const found = await response.json();
    if (wanted && found.cluster !== wanted)
      throw new ShoalError('offline', `another cluster responds at ${url}: reload to use that one`);
    return found;
  };
  try {
    return await Promise.any(urls.map(describe));
  } catch ({ errors }) {
    const other = errors.find(({ code }) => code === 'offline');
    if (other) await onOther?.();
    const refusal = errors.find(({ code }) => code === 'config');
    // Only the developer can repair this, and the page may not show its status yet.
    if (refusal) console.error(refusal);
    throw other ?? refusal ?? new ShoalError('offline', 'no node responds');
  }
}

// Returns true if `urls` lead to the cluster that was at `known`, and false if no node responds.
// Otherwise fails with `config`. `id` is that cluster's, if it was ever reached.
export async function isSameCluster(urls, known, id) {
  const idAt = (urls) =>
    discover(urls).then(
      ({ cluster }) => cluster,
      () => {},
    );
  const asked = idAt(urls);
  const former = idAt(known);
  const found = await asked;
  const wanted = (found && id) ?? (await former);
  if (wanted && found !== wanted)
    throw new ShoalError(
      'config',
      `the cluster of the stored data does not respond at ${urls}: open each cluster with another \`name\``,
    );
  return !!found;
}

// Returns the addresses of a cluster's nodes.
export const addresses = (cluster) =>
  cluster.nodes.flatMap(({ websocket }) => websocket.map((url) => url.replace(/^ws/, 'http')));

// Opens a link to one of the cluster's nodes; to `avoided` only if no other can be reached. `by`
// has the transport and the class for WebSockets.
export async function dial(cluster, by, avoided) {
  // Equal nodes are tried in random order, so that pages spread over them.
  const rank = (node) => (node.alive ? 0 : 1) + Math.random();
  const nodes = cluster.nodes
    .map((node) => [rank(node), node])
    .sort(([a], [b]) => a - b)
    .map(([, node]) => node);
  // The avoided node comes after those that are said to be down, because it says so of all others
  // if it is cut off.
  const others = nodes.filter(({ name }) => name !== avoided);
  const last = nodes.filter(({ name }) => name === avoided);
  let problem = new ShoalError('offline', 'the cluster names no node');
  while (others.length + last.length > 0) {
    const dialled = (others.length > 0 ? others : last)
      .splice(0, 2)
      .map((node) => reach(node, cluster.certificate_hashes, by));
    try {
      const first = await Promise.any(dialled);
      for (const other of dialled)
        other.then(
          (link) => link !== first && link.close(),
          () => {},
        );
      return first;
    } catch ({ errors }) {
      [problem] = errors;
    }
  }
  throw problem;
}

async function reach(node, hashes, { transport, webSocket }) {
  const canTransport =
    transport !== 'websocket' && globalThis.WebTransport && node.webtransport.length > 0;
  if (canTransport) {
    try {
      return await within(WEBTRANSPORT_MS, SILENT, (signal) =>
        overWebTransport(node, hashes, signal),
      );
    } catch (error) {
      if (transport === 'webtransport') throw error;
    }
  }
  // A node that is starting has not announced its addresses yet.
  if (!node.websocket[0]) throw new ShoalError('offline', `${node.name} cannot be reached`);
  if (!webSocket)
    throw new ShoalError('config', 'there is no WebSocket here; give its class as `webSocket`');
  return within(OPEN_MS, SILENT, (signal) => overWebSocket(node, webSocket, signal));
}

async function overWebTransport(node, hashes, signal) {
  const serverCertificateHashes = hashes.map((hash) => ({
    algorithm: 'sha-256',
    value: unhex(hash),
  }));
  const session = new WebTransport(node.webtransport[0], { serverCertificateHashes });
  signal.addEventListener('abort', () => session.close());
  session.closed.catch(() => {});
  await session.ready;
  const stream = await session.createBidirectionalStream();
  const writer = stream.writable.getWriter();
  let waiting = 0;
  const send = (bytes) => {
    waiting += bytes.length;
    writer.write(bytes).then(
      () => (waiting -= bytes.length),
      () => {},
    );
  };
  const link = new Link(
    node.name,
    'webtransport',
    send,
    () => session.close(),
    () => waiting,
  );
  read(stream.readable.getReader(), link);
  return link;
}

async function read(reader, link) {
  try {
    for (;;) {
      const { value, done } = await reader.read();
      if (done) break;
      link.received(value);
    }
  } catch {
    // The session ended.
  }
  link.ended();
}

function overWebSocket(node, WebSocket, signal) {
  return new Promise((resolve, reject) => {
    const socket = new WebSocket(node.websocket[0]);
    socket.binaryType = 'arraybuffer';
    const link = new Link(
      node.name,
      'websocket',
      (bytes) => socket.send(bytes),
      () => socket.close(),
      () => socket.bufferedAmount,
    );
    socket.onopen = () => resolve(link);
    socket.onmessage = ({ data }) => link.received(new Uint8Array(data));
    socket.onclose = () => {
      reject(new ShoalError('offline', `${node.name} cannot be reached`));
      link.ended();
    };
    // Some implementations report an error in addition to `close`, and throw if it has no handler.
    socket.onerror = () => {};
    signal.addEventListener('abort', () => socket.close());
  });
}

// A connection. Data that is sent in one iteration of the event loop leaves together. `waiting()`
// returns the number of bytes that have not left the page.
export class Link {
  onreceived = () => {};
  onclosed = () => {};
  #queue = [];
  #isOpen = true;
  #send;
  #close;

  constructor(node, transport, send, close, waiting = () => 0) {
    Object.assign(this, { node, transport, waiting });
    this.#send = send;
    this.#close = close;
  }

  send(bytes) {
    if (this.#queue.push(bytes) === 1) queueMicrotask(() => this.flush());
  }

  received(bytes) {
    if (this.#isOpen) this.onreceived(bytes);
  }

  ended() {
    if (!this.#isOpen) return;
    this.#isOpen = false;
    this.onclosed();
  }

  // Closes the connection. After that, neither `onreceived` nor `onclosed` is called.
  close() {
    this.flush();
    this.#isOpen = false;
    this.#close();
  }

  // Sends the waiting data now, without waiting for the end of the iteration.
  flush() {
    const queue = this.#queue;
    this.#queue = [];
    if (!this.#isOpen || queue.length === 0) return;
    const whole = new Uint8Array(queue.reduce((sum, bytes) => sum + bytes.length, 0));
    queue.reduce((at, bytes) => (whole.set(bytes, at), at + bytes.length), 0);
    for (let at = 0; at < whole.length; at += PIECE_BYTES_MAX)
      this.#send(whole.subarray(at, at + PIECE_BYTES_MAX));
  }
}
