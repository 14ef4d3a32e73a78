// Scripted nodes behind a `fetch`, in virtual time. client-py/tests/balancing.md describes their
// behaviours.

const STATUSES = { not_found: 404, forbidden: 403, crowded: 409, unauthenticated: 401 };
// The time between the parts of a response that trickles.
const PART_MS = 500;
export const PIN = `sha256:${'0'.repeat(64)}`;
const KEYSPACES = {
  app: { conflict: 'lww' },
  carts: { conflict: 'siblings' },
  core: { consistent: true },
  brief: { conflict: 'lww', ttl_max: 3600 },
  confined: { conflict: 'lww', confined: true, regions: ['us'] },
};

// Replaces the timers and the monotonic clock until the test ends.
export class VirtualClock {
  now = 0;
  #timers = new Set();

  constructor(t) {
    const real = { setTimeout, clearTimeout };
    // The mocks of `node:test` would record each of the many calls.
    globalThis.setTimeout = (callback, ms) => {
      const timer = { callback, at: this.now + ms };
      this.#timers.add(timer);
      return timer;
    };
    globalThis.clearTimeout = (timer) => this.#timers.delete(timer);
    performance.now = () => this.now;
    t.after(() => {
      Object.assign(globalThis, real);
      delete performance.now;
    });
  }

  sleep(ms) {
    return new Promise((resolve) => setTimeout(resolve, ms));
  }

  // Lets time pass until the promise is settled, and returns its result.
  async run(promise) {
    let isOver = false;
    Promise.allSettled([promise]).then(() => (isOver = true));
    for (;;) {
      // After a timer, a hedge begins at the end of one turn, and its batch leaves after the next.
      for (let turn = 0; turn < 3; turn++) await new Promise(setImmediate);
      if (isOver) return promise;
      this.#advance();
    }
  }

  #advance() {
    if (this.#timers.size === 0) throw new Error('the test waits for nothing');
    const timers = [...this.#timers];
    this.now = Math.min(...timers.map(({ at }) => at));
    for (const timer of timers) {
      if (timer.at <= this.now && this.#timers.delete(timer)) timer.callback();
    }
  }
}

export class ScriptedCluster {
  keys = {};
  // The requests with data. Each has its `node`, its `url`, `isBatch`, and its `attempts`.
  requests = [];
  // The hosts that were sent a token.
  hostsWithToken = new Set();
  #clock;

  constructor(clock, nodes) {
    this.#clock = clock;
    this.nodes = { ...nodes };
  }

  fetch = async (url, options) => {
    const [name, alias] = url.hostname.split('.');
    const node = this.nodes[name];
    const request = { node: name, url, isBatch: url.pathname === '/v1/batch' };
    request.attempts = attemptsOf(url, options);
    if (request.attempts.length > 0) this.requests.push(request);

    if (!node || node.down || alias === 'unreachable') return this.#fail({ syscall: 'connect' });
    if (node.untrusted) return this.#fail({ code: 'UNABLE_TO_VERIFY_LEAF_SIGNATURE' });
    if (options.headers?.authorization) this.hostsWithToken.add(url.hostname);

    if (request.isBatch && node.batch_code) {
      await this.#delay(node);
      return respond(node, problem(node.batch_code));
    }
    if (request.isBatch) return this.#stream(request);
    if (request.attempts.length > 0) return this.#single(request);

    const checkMs = url.pathname === '/readyz' && node.checks_ms?.shift();
    await this.#delay(checkMs ? { delay_ms: checkMs } : node);
    return respond(node, this.#describe(name, url));
  };

  async #fail(cause) {
    await this.#clock.sleep(1);
    throw new TypeError('fetch failed', { cause });
  }

  #delay({ hang, delay_ms = 1 }) {
    return hang ? new Promise(() => {}) : this.#clock.sleep(delay_ms);
  }

  // Returns the body for a path without data.
  #describe(name, { pathname, host }) {
    const { code } = this.nodes[name];
    if (pathname === '/healthz') return {};
    if (pathname === '/shoal.json')
      return { cluster: 'c1', pins: [PIN], nodes: this.#members(name, host) };
    if (code) return problem(code);
    if (pathname === '/readyz') return {};
    if (pathname === '/v1/sessions') return { session: 's' };

    const regions = [...new Set(Object.values(this.nodes).flatMap(({ region }) => region ?? []))];
    return { layout: 'collection', n: 3, regions, ...KEYSPACES[pathname.split('/').at(-1)] };
  }

  #members(responding, askedHost) {
    const names = new Set([responding, ...Object.keys(this.nodes)]);
    return [...names].map((name) => {
      const { region, down, hosts = [name] } = this.nodes[name];
      const addresses = hosts.map((host) => `${host}:7400`);
      if (name === responding) addresses.unshift(askedHost);
      const websocket = addresses.map((address) => `wss://${address}/shoal/ws`);
      return { name, region, alive: !down, websocket };
    });
  }

  #behaviourOf({ node, url }, { at }) {
    const key = at.split('/').at(-1);
    const ofKey = this.keys[key]?.first?.shift() ?? this.keys[key];
    const behaviour = { ...this.nodes[node], ...ofKey };
    if (!behaviour.work_ms) return behaviour;
    const timeoutMs = Number(url.searchParams.get('timeout_ms'));
    if (timeoutMs < behaviour.work_ms) return { delay_ms: timeoutMs, code: 'unknown' };
    return { delay_ms: behaviour.work_ms };
  }

  async #single(request) {
    const node = this.nodes[request.node];
    const [attempt] = request.attempts;
    const behaviour = this.#behaviourOf(request, attempt);
    const body = await this.#perform(request, attempt, behaviour);
    if (!behaviour.trickle_ms) return respond(node, body);

    const start = (queue) => {
      this.#write(queue, JSON.stringify(body), behaviour).then(() => queue.close());
    };
    return { ...respond(node, body), body: new ReadableStream({ start }) };
  }

  // Writes a result into a stream, after spaces if it trickles.
  async #write(queue, text, { trickle_ms = 0, stall }) {
    const encoder = new TextEncoder();
    for (let ms = 0; ms < trickle_ms; ms += PART_MS) {
      queue.enqueue(encoder.encode(' '));
      await this.#clock.sleep(PART_MS);
    }
    if (stall) {
      queue.enqueue(encoder.encode(' '));
      await this.#delay({ hang: true });
    }
    queue.enqueue(encoder.encode(text));
  }

  // Resolves to the body of the response to one attempt.
  async #perform({ url }, { at, get }, behaviour) {
    const key = at.split('/').at(-1);
    await this.#delay(behaviour);

    if (behaviour.reset) throw new TypeError('terminated');
    if (behaviour.code === 'not_found') return { ...problem('not_found'), context: 'seen' };
    if (behaviour.code) return problem(behaviour.code);
    if (at.endsWith('/')) return { rows: [], complete: true };
    if (get) return { key, type: 'register', values: [{ json: 1 }], context: 'seen' };
    if (url.pathname === '/v1/transaction') return { results: [{ version: 1, value: 1 }] };
    if (at.startsWith('core/')) return { version: 1, value: 1, fence: 1 };

    const { crowded, acks = 2, fallbacks = 0 } = behaviour;
    if (crowded && url.searchParams.get('fallback') === 'false') return problem('crowded');
    const weak = url.searchParams.get('w') === '1';
    return { acks: weak ? 1 : acks, fallbacks, weak, at_least_once: crowded, context: 'seen' };
  }

  async #stream(request) {
    const node = this.nodes[request.node];
    const behaviours = request.attempts.map((attempt) => this.#behaviourOf(request, attempt));
    const results = request.attempts.map(async (attempt, index) => {
      const body = await this.#perform(request, attempt, behaviours[index]);
      return attempt.get && !body.code ? { status: 200, record: body } : { status: 200, ...body };
    });
    if (!request.attempts[0].isStreamed) return respond(node, await Promise.all(results));

    const start = (queue) => {
      const lines = results.map(async (result, index) => {
        const line = JSON.stringify({ index, ...(await result) });
        await this.#write(queue, `${line}\n`, behaviours[index]);
      });
      Promise.all(lines).then(
        () => queue.close(),
        (error) => queue.error(error),
      );
    };
    const headers = headersOf(node, 'application/x-ndjson');
    return { ok: true, status: 200, headers, body: new ReadableStream({ start }) };
  }
}

// Returns the attempts of a request, as items of a batch.
function attemptsOf({ pathname }, { method, headers, body }) {
  if (pathname === '/v1/transaction') return [JSON.parse(body).actions[0]];
  if (pathname === '/v1/batch') {
    const isStreamed = headers.accept === 'application/x-ndjson';
    return JSON.parse(body).map((item) => ({ ...item, isStreamed }));
  }
  if (!pathname.startsWith('/v1/data/')) return [];
  const at = pathname.slice('/v1/data/'.length);
  return [{ at, get: method === 'GET', session: headers['shoal-session'] }];
}

const problem = (code) => ({ code, detail: code, status: STATUSES[code] ?? 503 });

function respond(node, body) {
  const status = body.code ? body.status : 200;
  const headers = headersOf(node, 'application/json');
  return { ok: status === 200, status, headers, text: async () => JSON.stringify(body) };
}

function headersOf({ region }, type) {
  const headers = new Headers({ 'content-type': type });
  if (region) headers.set('shoal-region', region);
  return headers;
}
