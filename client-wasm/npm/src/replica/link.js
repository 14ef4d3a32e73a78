// A link: one open connection to a node, which carries bytes. `connection.js` decides when to open
// and close links, and the engine gives the bytes their meaning.
//
// Opening a link takes two steps:
// 1. `discover` fetches `/shoal.json` from any node. It describes the cluster: all nodes with their
//    addresses, and the hashes of their certificates.
// 2. `dial` connects to two of these nodes at once, and keeps the faster one. So one dead node
//    costs no time. For each node it tries WebTransport if the browser has it, and then a
//    WebSocket.
//
// A description that has come through a proxy gives the proxy's address to all nodes of one region,
// and none to the others.
//
// Source: docs/formats/web.md

import { ShoalError, within } from '../errors.js';
import { checkPin } from '../http/pin.js';
import { unhex } from '../values/views.js';

// Short, because a network that blocks UDP gives no error, and the WebSocket waits this long.
const WEBTRANSPORT_MS = 1500;
const WEBSOCKET_MS = 4000;
const DISCOVER_MS = 3000;
const SILENT = 'the node does not respond';
// A node reads only whole messages of a WebSocket. On a slow link, its receipt for one must come
// before the connection takes the node for silent.
const PIECE_BYTES_MAX = 16_384;

const ignore = () => {};

// An open connection. Its owner sets `onreceived`, which gets each piece of data, and `onclosed`,
// which is called once. `waiting()` returns the number of bytes that have not left the page.
export class Link {
  onreceived = ignore;
  onclosed = ignore;
  #queue = [];
  #isOpen = true;
  #send;
  #close;

  // `send`, `close` and `waiting` are the functions of the WebTransport session or the WebSocket.
  constructor(node, transport, send, close, waiting = () => 0) {
    Object.assign(this, { node, transport, waiting });
    this.#send = send;
    this.#close = close;
  }

  // Queues data until the running code has ended, so that a burst of requests leaves as one
  // message.
  send(bytes) {
    this.#queue.push(bytes);
    if (this.#queue.length === 1) queueMicrotask(() => this.flush());
  }

  // Sends the queued data now.
  flush() {
    const queue = this.#queue;
    this.#queue = [];
    if (!this.#isOpen || queue.length === 0) return;

    // The node reads a stream of bytes, so a message may end in the middle of a frame.
    const whole = concatenate(queue);
    for (let at = 0; at < whole.length; at += PIECE_BYTES_MAX) {
      this.#send(whole.subarray(at, at + PIECE_BYTES_MAX));
    }
  }

  // Closes the connection. After that, neither `onreceived` nor `onclosed` is called.
  close() {
    this.flush();
    this.#isOpen = false;
    this.#close();
  }

  // The transport calls these two.

  received(bytes) {
    if (this.#isOpen) this.onreceived(bytes);
  }

  ended() {
    if (!this.#isOpen) return;
    this.#isOpen = false;
    this.onclosed();
  }
}

// Returns the cluster's description of itself, from the first of these nodes that responds.
// `wanted` has the cluster's `id` and `pin`, as far as they are known. If only nodes with another
// id respond, `onOther` is called before this fails.
export async function discover(urls, wanted = {}, onOther) {
  try {
    return await Promise.any(urls.map((url) => describe(url, wanted)));
  } catch ({ errors }) {
    // All have failed. Report the error that says most; see `describe` for the codes.
    const otherCluster = errors.find(({ code }) => code === 'offline');
    if (otherCluster) await onOther?.();
    const refusal = errors.find(({ code }) => code === 'config' || code === 'untrusted');
    // Only the developer can repair this, and the page may not show its status yet.
    if (refusal) console.error(refusal);
    throw otherCluster ?? refusal ?? new ShoalError('offline', 'no node responds');
  }
}

// Fetches the description from one node. Fails with `config` if the node refuses this page, with
// `untrusted` if it lacks the pin, and with `offline` if its cluster has another id. Other errors
// have none of these codes.
async function describe(url, { id, pin }) {
  const response = await fetch(new URL('/shoal.json', url), {
    signal: AbortSignal.timeout(DISCOVER_MS),
  });
  if (response.status === 403) throw new ShoalError('config', (await response.json()).detail);
  if (!response.ok) throw new Error(`${url} responds with ${response.status}`);

  const found = await response.json();
  if (pin) checkPin(pin, found, url);
  if (id && found.cluster !== id) {
    throw new ShoalError('offline', `another cluster responds at ${url}: reload to use that one`);
  }
  return found;
}

// Returns the HTTP addresses of a cluster's nodes.
export const addresses = (cluster) => [
  ...new Set(cluster.nodes.flatMap(({ websocket }) => websocket.map(httpOf))),
];
const httpOf = (url) => url.replace(/^ws/, 'http');

// Returns a description that also has the addresses of the regions behind other proxies among the
// page's `urls`. Those that an `earlier` description has are not asked, because they may hang.
export async function withOtherProxies(cluster, urls, earlier = cluster) {
  if (!cluster.is_proxied) return cluster;
  const isNamed = (url) => urls.includes(new URL(httpOf(url)).origin);
  const known = earlier.nodes.filter(({ websocket }) => websocket.some(isNamed));
  const completed = withAddresses(cluster, known);
  if (urls.length < 2 || regionsWithoutAddress(completed).length === 0) return completed;

  const wanted = { id: cluster.cluster };
  const found = await Promise.all(urls.map((url) => describe(url, wanted).catch(ignore)));
  return withAddresses(
    completed,
    found.flatMap((other) => other?.nodes ?? []),
  );
}

// Gives the nodes of each region that has no address those of the `known` nodes in that region.
function withAddresses(cluster, known) {
  const missing = regionsWithoutAddress(cluster);
  const nodes = cluster.nodes.map((node) => {
    if (!missing.includes(node.region)) return node;
    const beside = known.filter(({ region, websocket }) => region === node.region && websocket[0]);
    const source = beside.find(({ name }) => name === node.name) ?? beside[0] ?? node;
    return { ...node, websocket: source.websocket };
  });
  return { ...cluster, nodes };
}

function regionsWithoutAddress({ nodes }) {
  const reachable = nodes.filter(({ websocket }) => websocket[0]).map(({ region }) => region);
  return nodes.map(({ region }) => region).filter((region) => !reachable.includes(region));
}

// Opens a link to one of the cluster's nodes. `avoided` names the node that has just failed, if
// any. `options` has the `transport` to use, the class `webSocket`, and the cluster's `pin`.
export async function dial(cluster, options, avoided) {
  // Try the node that has just failed last, even after those that are said to be down. If it is cut
  // off, it reports all others as down.
  const nodes = aliveFirst(cluster.nodes).map((node) => named(node, cluster));
  const preferred = nodes.filter(({ name }) => name !== avoided);
  const lastResort = nodes.filter(({ name }) => name === avoided);

  let problem = new ShoalError('offline', 'the cluster names no node');
  for (const candidates of [preferred, lastResort]) {
    while (candidates.length > 0) {
      const pair = candidates.splice(0, 2);
      const attempts = pair.map((node) => dialNode(node, cluster.certificate_hashes, options));
      try {
        const first = await Promise.any(attempts);
        // The slower attempt cannot be cancelled here, so its link is closed when it opens.
        for (const attempt of attempts) {
          attempt.then((link) => link !== first && link.close(), ignore);
        }
        return first;
      } catch ({ errors }) {
        problem = errors[0];
      }
    }
  }
  throw problem;
}

// Returns a node under the name of its proxy, if it has one. The proxy chooses the real node.
function named(node, { is_proxied }) {
  const [url] = node.websocket;
  return is_proxied && url ? { ...node, name: new URL(url).host } : node;
}

// Returns the nodes that are alive, and then the others. Each group is in random order, so that
// pages spread over the nodes.
function aliveFirst(nodes) {
  const ranked = nodes.map((node) => [(node.alive ? 0 : 1) + Math.random(), node]);
  ranked.sort(([a], [b]) => a - b);
  return ranked.map(([, node]) => node);
}

// Opens a link to one node.
async function dialNode(node, hashes, { transport, webSocket, pin }) {
  if (transport !== 'websocket' && globalThis.WebTransport && node.webtransport.length > 0) {
    try {
      return await within(WEBTRANSPORT_MS, SILENT, (signal) =>
        overWebTransport(node, hashes, signal),
      );
    } catch (error) {
      // Go on with a WebSocket, unless the application has asked for WebTransport only.
      if (transport === 'webtransport') throw error;
    }
  }

  // A node that is starting has not announced its addresses yet.
  if (!node.websocket[0]) throw new ShoalError('offline', `${node.name} cannot be reached`);
  if (!webSocket) {
    throw new ShoalError('config', 'there is no WebSocket here; give its class as `webSocket`');
  }
  // The node's address may lead to another cluster from here. WebTransport notices that by the
  // hashes.
  if (pin) await discover([node.websocket[0].replace(/^ws/, 'http')], { pin });
  return within(WEBSOCKET_MS, SILENT, (signal) => overWebSocket(node, webSocket, signal));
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
      // If the socket was open, the promise is settled already, and only the link ends.
      reject(new ShoalError('offline', `${node.name} cannot be reached`));
      link.ended();
    };
    // Some implementations report an error in addition to `close`, and throw if it has no handler.
    socket.onerror = ignore;
    signal.addEventListener('abort', () => socket.close());
  });
}

async function overWebTransport(node, hashes, signal) {
  // The browser accepts a certificate by its hash, so nodes need none from a public authority.
  const serverCertificateHashes = hashes.map((hash) => ({
    algorithm: 'sha-256',
    value: unhex(hash),
  }));
  const session = new WebTransport(node.webtransport[0], { serverCertificateHashes });
  signal.addEventListener('abort', () => session.close());
  // `readAll` notices the end. Without a handler, the browser would report an unhandled rejection.
  session.closed.catch(ignore);
  await session.ready;

  // One stream carries all requests. Unlike a WebSocket, it does not count its unsent bytes.
  const stream = await session.createBidirectionalStream();
  const writer = stream.writable.getWriter();
  let waiting = 0;
  const send = (bytes) => {
    waiting += bytes.length;
    writer.write(bytes).then(() => (waiting -= bytes.length), ignore);
  };
  const link = new Link(
    node.name,
    'webtransport',
    send,
    () => session.close(),
    () => waiting,
  );
  readAll(stream.readable.getReader(), link);
  return link;
}

// Passes a stream's data to the link, and ends the link with the stream.
async function readAll(reader, link) {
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

// Checks the new `urls` of a page whose stored data came from the cluster at `known`. `id` is that
// cluster's, if it was ever reached. Returns true if they lead to the same cluster, and false if no
// node responds at either. Otherwise fails with `config`.
export async function isSameCluster(urls, known, id) {
  const atNewUrls = clusterIdAt(urls);
  const atOldUrls = clusterIdAt(known);
  const found = await atNewUrls;

  // The old addresses matter only if the id is unknown, or if the new ones are silent.
  const wanted = (found && id) ?? (await atOldUrls);
  if (wanted && found !== wanted) {
    throw new ShoalError(
      'config',
      `the cluster of the stored data does not respond at ${urls}: open each cluster with another \`name\``,
    );
  }
  return !!found;
}

// Fails with `untrusted` if nodes respond at these `urls`, but none of them has the pin.
export async function refuseOtherPin(urls, pin) {
  try {
    await discover(urls, { pin });
  } catch (error) {
    if (error.code === 'untrusted') throw error;
  }
}

// Resolves to nothing if no node responds.
const clusterIdAt = (urls) => discover(urls).then(({ cluster }) => cluster, ignore);

function concatenate(parts) {
  const whole = new Uint8Array(parts.reduce((sum, bytes) => sum + bytes.length, 0));
  let at = 0;
  for (const bytes of parts) {
    whole.set(bytes, at);
    at += bytes.length;
  }
  return whole;
}
