// The part of `fetch` that the client uses, on `node:http`. The `fetch` of Node.js takes ten times
// the processor time, and cannot verify a certificate by a pin.
//
// Shape: a response has `status`, `ok`, `headers`, `text()`, `arrayBuffer()` and
// `body.getReader()`. All clients of a process share their connections, as with `fetch`.
// Invariant: an idle connection keeps no process alive, because the agents of Node.js unref it.

import { ShoalError } from '../../errors.js';
import { untrusted } from '../../http/pin.js';
import { isLoopback } from '../../http/urls.js';
import { fetchTrust } from './pin.js';
import { builtin, plainFetch } from './runtime.js';

// An idle connection is closed after this time, or earlier if the header `Keep-Alive` asks for it.
// Nodes allow nine seconds.
const IDLE_MS = 8000;
const AGENT_OPTIONS = { keepAlive: true, timeout: IDLE_MS };
// Where undici keeps the dispatcher of `fetch`.
const DISPATCHER = Symbol.for('undici.globalDispatcher.2');

// By the protocol of a URL, or by a pin.
const agents = new Map();

// Returns a `fetch`. With a `pin`, the SHA-256 of a CA in hex, it trusts only that CA.
export function nodeFetch(pin) {
  return async (url, options) => {
    if (hasOwnDispatcher() && !isLoopback(url.host)) {
      if (pin) throw uncheckedPin(url.host);
      return plainFetch(url, options);
    }

    const protocol = builtin(url.protocol === 'https:' ? 'https' : 'http');
    const name = pin ?? url.protocol;
    if (!agents.has(name)) {
      const trust = pin && (await fetchTrust(pin, addressOf(url), options.signal));
      // Another request may have fetched the CA in the meantime.
      if (!agents.has(name)) agents.set(name, new protocol.Agent({ ...AGENT_OPTIONS, ...trust }));
    }

    options.signal.throwIfAborted();
    const request = protocol.request({
      ...addressOf(url),
      path: url.pathname + url.search,
      method: options.method,
      headers: options.headers,
      agent: agents.get(name),
    });
    // The agent refs the connection again when it gives it to another request.
    if (options.isBackground) request.on('socket', (socket) => socket.unref());
    try {
      return new NodeResponse(await send(request, options), options.progress);
    } catch (cause) {
      if (pin && request.socket?.authorizationError) throw untrusted(url.host, cause.message);
      throw cause;
    }
  };
}

// Whether the application has sent all uses of `fetch` through a proxy or the like, with
// `setGlobalDispatcher` of undici or with NODE_USE_ENV_PROXY. `node:http` would bypass that.
function hasOwnDispatcher() {
  const dispatcher = globalThis[DISPATCHER];
  return dispatcher !== undefined && dispatcher.constructor.name !== 'Agent';
}

function uncheckedPin(host) {
  const message =
    `cannot check the pin of the shoal:// URL at ${host}, because this process sends \`fetch\` ` +
    'through a proxy or another dispatcher; give https:// URLs of the nodes instead, and set ' +
    'NODE_EXTRA_CA_CERTS to the file that `shoal connect-info --ca` prints';
  return Object.assign(new ShoalError('config', message), { isUnsent: true });
}

function addressOf({ protocol, hostname, port }) {
  // A URL has an IPv6 address in brackets.
  const host = hostname.startsWith('[') ? hostname.slice(1, -1) : hostname;
  const usualPort = protocol === 'https:' ? 443 : 80;
  return { host, port: port || usualPort };
}

// Resolves to the response when its headers have arrived. `signal` also ends the reading of its
// body.
function send(request, { body, signal }) {
  return new Promise((resolve, reject) => {
    // The option `signal` of `node:http` does the same at several times the cost.
    const abort = () => request.destroy();
    signal.addEventListener('abort', abort);
    request.on('close', () => signal.removeEventListener('abort', abort));

    request.on('response', resolve);
    request.on('error', reject);
    request.end(body);
  });
}

class NodeResponse {
  #message;
  #progress;

  constructor(message, progress) {
    this.#message = message;
    this.#progress = progress;
    this.status = message.statusCode;
    this.ok = this.status >= 200 && this.status < 300;
    this.headers = {
      get: (name) => message.headers[name] ?? null,
      has: (name) => name in message.headers,
    };
  }

  text() {
    return new Promise((resolve, reject) => {
      let text = '';
      this.#message.setEncoding('utf8');
      this.#message.on('data', (chunk) => (text += chunk));
      this.#message.on('data', () => this.#progress?.noteReceived());
      this.#message.on('end', () => resolve(text));
      this.#message.on('error', reject);
    });
  }

  arrayBuffer() {
    return new Promise((resolve, reject) => {
      const chunks = [];
      this.#message.on('data', (chunk) => chunks.push(chunk));
      this.#message.on('data', () => this.#progress?.noteReceived());
      this.#message.on('end', () => resolve(joined(chunks).buffer));
      this.#message.on('error', reject);
    });
  }

  get body() {
    const getReader = () => {
      const chunks = this.#message[Symbol.asyncIterator]();
      return { read: () => chunks.next() };
    };
    return { getReader };
  }
}

// Unlike `Buffer.concat`, this shares no memory with other data of the process.
function joined(chunks) {
  const bytes = new Uint8Array(chunks.reduce((length, chunk) => length + chunk.length, 0));
  let offset = 0;
  for (const chunk of chunks) {
    bytes.set(chunk, offset);
    offset += chunk.length;
  }
  return bytes;
}
