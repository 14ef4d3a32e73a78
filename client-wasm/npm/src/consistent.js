// The keys, locks and transactions of consistent keyspaces. They are not part of the replica: each call asks the nodes, by the JSON API.
//
// Invariants: all attempts of a write have one idempotency key, so it counts once. A holder counts its lease from before it asked for it.
// Source: docs/consistent.md, docs/formats/http.md#consistent-keyspaces. Types and their documentation: consistent.d.ts.

import { noteDigits, parseWithDigits, withDigits } from './digits.js';
import { ShoalError } from './errors.js';
import { checkJson, parseExact, stringify } from './json.js';
import { Query } from './query.js';
import { exactValues } from './terms.js';
import * as transactions from './transaction.js';

const CALL_MS = 10_000;
const ATTEMPT_MS = 3000;
const PAUSE_MS = 100;
const LOOK_EVERY_MS_MAX = 1000;
const CHANGED = ['changed', 'exists', 'absent'];
// The refusals that hold for all attempts of a write.
const UNMET = [...CHANGED, 'too_little', 'too_much', 'not_a_number', 'held', 'not_held', 'fenced', 'unmatched', 'not_json', 'too_large', 'refused', 'conflict'];

// The result of an attempt for which there was no token. An earlier attempt may have been stored all the same.
const unsent = ({ code, message }) => ({ code: code ?? 'bad_request', detail: message, retry_after_ms: 1000 });

const newSlot = () => crypto.getRandomValues(new BigUint64Array(1))[0].toString(16);

const clients = new WeakMap();

export const versioned = (db, address) => new Versioned(nodesOf(db), address);
export const lock = (db, address, options) => acquire(versioned(db, address), options, db.http.closed);
export const commit = async (db, actions, options) => transactions.commit(nodesOf(db).transact, actions, options);
export const snapshot = async (db, addresses) => transactions.snapshot(nodesOf(db).transact, addresses);
export const transaction = async (db, work, options) => transactions.transaction(nodesOf(db).transact, work, options);

function nodesOf(db) {
  const { urls, token, check, routeOf } = db.http;
  if (urls.length === 0) throw new ShoalError('bad_request', 'the sandbox has no consistent keyspaces');
  if (!clients.has(db)) clients.set(db, new Nodes(urls, token, check, routeOf));
  return clients.get(db);
}

export class Nodes {
  #routeOf;
  #token;
  #check;
  #node = 0;
  #slots = [];
  #stamp = 0;
  // By address: the exact value of the last read, if it has long numbers.
  #digits = new Map();

  // `check` throws if no call may begin now. `routeOf(keyspace)` resolves to the URLs that may get its data.
  constructor(urls, token, check, routeOf = () => urls) {
    this.#routeOf = routeOf;
    this.#token = token;
    this.#check = check;
  }

  async write(operation, hedge) {
    checkJson('value', operation);
    this.#restoreDigits(operation);

    const slot = this.#slots.pop() ?? newSlot();
    this.#stamp = Math.max(this.#stamp + 1, Date.now() * 1000);
    try {
      return await this.request({ ...operation, idempotency_key: `${slot}:${this.#stamp}` }, hedge);
    } finally {
      this.#slots.push(slot);
    }
  }

  // The `send` of transaction.js.
  transact = ({ actions, idempotency_key }) => {
    if (actions.every((action) => action.get || action.check)) return this.request({ actions });
    for (const action of actions) this.#restoreDigits(action);
    return this.request({ actions, idempotency_key: idempotency_key ?? `${newSlot()}:${Date.now() * 1000}` }, { isCallersKey: !!idempotency_key });
  };

  // Sends an operation or a transaction to one node after the other, until there is a verdict or `signal` is aborted. It begins `skip`
  // nodes after the one that has responded last. An idempotency key of the caller may have been used before, so it is never replaced.
  async request(operation, { skip = 0, signal, isCallersKey } = {}) {
    // A lease does not depend on the connection of the replica, which has only one node.
    if (!operation.renew && !operation.release) this.#check();
    const urls = await this.#commonRoute(operation.actions ?? [operation], signal);
    const deadline = performance.now() + CALL_MS;
    let mayBeStored = false;
    for (let failures = 1, node = this.#node + skip; ; failures++, node++) {
      signal?.throwIfAborted();
      const result = await this.#send(operation, urls[node % urls.length]).catch(unsent);
      if (!result.code || result.code === 'not_found' || UNMET.includes(result.code)) this.#node = node;
      if (!result.code || (result.code === 'not_found' && !operation.actions)) return result;

      const error = new ShoalError(result.code, result.detail, result);
      if (UNMET.includes(error.code)) throw error;
      const { idempotency_key } = operation;
      mayBeStored ||= idempotency_key && ['unknown', 'offline'].includes(error.code);
      mayBeStored ||= isCallersKey && error.code === 'idempotency_key_refused';
      const isRestamped = result.idempotency_key && !mayBeStored;
      if (!(error.retryable || isRestamped) || performance.now() > deadline) {
        throw mayBeStored ? new ShoalError('unknown', error.message, { idempotency_key }) : error;
      }

      if (isRestamped) operation.idempotency_key = result.idempotency_key;
      if (this.#node === node) this.#node++;
      if (failures >= urls.length || result.quota === 'rate') await sleep(result.retry_after_ms ?? PAUSE_MS);
    }
  }

  // Returns the URLs that may get the data of all these operations.
  async #commonRoute(operations, signal) {
    const keyspaces = [...new Set(operations.map(({ at }) => decodeURIComponent(at.split('/')[0])))];
    const routes = await Promise.all(keyspaces.map((keyspace) => this.#routeOf(keyspace, signal)));
    const urls = routes[0].filter((url) => routes.every((route) => route.includes(url)));
    if (urls.length === 0) throw new ShoalError('wrong_region', `none of the client's \`nodes\` may serve ${keyspaces.join(' and ')}`);
    return urls;
  }

  #restoreDigits(operation) {
    const read = this.#digits.get(operation.at);
    for (const name of ['put', 'patch']) {
      if (read && operation[name] !== undefined) operation[name] = parseExact(withDigits(stringify(operation[name]), read));
    }
  }

  // One operation is sent as a batch, which has the address in its body, because a URL cannot have the parts `.` and `..`.
  async #send({ expires_in, expires_at, ...operation }, node) {
    const { actions } = operation;
    const token = typeof this.#token === 'function' ? await this.#token() : this.#token;
    const parameters = Object.entries({ timeout_ms: ATTEMPT_MS * 0.9, expires_in, expires_at }).filter(([, value]) => value != null);
    const url = new URL(`/v1/${actions ? 'transaction' : 'batch'}?${new URLSearchParams(parameters)}`, node);
    const headers = token ? { authorization: `Bearer ${token}` } : {};
    const request = { method: 'POST', headers, body: stringify(actions ? operation : [operation]), signal: AbortSignal.timeout(ATTEMPT_MS) };
    try {
      const response = await fetch(url, request);
      const body = parseWithDigits(await response.text());
      if (!response.ok && body.code) return body;

      const [results, exact] = [body, exactValues.get(body)].map((one) => (actions ? one?.results : one));
      for (const [index, { at, get }] of (actions ?? [operation]).entries()) {
        const isRead = [undefined, 'not_found'].includes(results[index].code) && get;
        if (isRead) noteDigits(this.#digits, at, (exact?.[index].record ?? exact?.[index])?.values?.[0].json);
      }
      if (response.ok) return actions ? body : results[0];
    } catch {
      // The response is lost, or does not come from a node.
    }
    return { code: 'offline', detail: `no response from ${url.origin}` };
  }
}

export class Versioned {
  #nodes;
  #terms;

  constructor(nodes, address, fence) {
    const parts = typeof address === 'string' ? address.split('/') : address;
    this.address = parts;
    this.#nodes = nodes;
    this.#terms = { at: transactions.encodeAddress(parts), fence };
  }

  fenced = (fence) => new Versioned(this.#nodes, this.address, fence);
  create = (value, lifetime) => this.#put(value, lifetime, { if_absent: true });
  replace = (version, value, lifetime) => this.#put(value, lifetime, { if_version: version ?? undefined, if_absent: version == null || undefined });
  put = (value, lifetime) => this.#put(value, lifetime);
  delete = async (version) => void (await this.apply({ delete: true, if_version: version }));
  add = async (by, { least, most } = {}) => (await this.apply({ add: by, least, most })).value;
  next = async (count = 1) => (await this.apply({ next: count })).value;
  apply = (operation, hedge) => this.#nodes.write({ ...this.#terms, ...operation }, hedge);

  async read() {
    const result = await this.#nodes.request({ at: this.#terms.at, get: true });
    const record = result.code ? undefined : (result.record ?? result);
    if (record && !record.version) throw new ShoalError('bad_request', `keyspace \`${this.address[0]}\` is not consistent`);
    return { ...transactions.stateOf(record), fence: record?.lease?.fence ?? null };
  }

  async patch(patch, { where, version, expires_in, expires_at } = {}) {
    // A condition on `undefined` would be lost in JSON.
    new Query({ where });
    return (await this.apply({ patch, where, expires_in, expires_at, if_version: version ?? undefined, if_absent: version === null || undefined })).version;
  }

  async update(change, lifetime) {
    const deadline = performance.now() + CALL_MS;
    for (let failures = 1; ; failures++) {
      const { value, version, expiresAt } = await this.read();
      const changed = await change(value);
      try {
        await this.replace(version, changed, (lifetime?.expires_in ?? lifetime?.expires_at) == null ? { expires_at: expiresAt } : lifetime);
        return changed;
      } catch (error) {
        if (!CHANGED.includes(error.code) || performance.now() > deadline) throw error;
      }
      await sleep(Math.random() * Math.min(2 ** failures, PAUSE_MS));
    }
  }

  // The JSON API has no watches, and a subscription would copy the whole collection into the replica. So this reads.
  async *watch({ seconds = 1, signal, onError } = {}) {
    for (let shown; !signal?.aborted; await sleep(seconds * 1000, signal)) {
      try {
        const state = await this.read();
        if (state.version !== shown && !signal?.aborted) {
          shown = state.version;
          yield state;
        }
      } catch (error) {
        if (error.code === 'closed') return;
        if (!error.retryable) throw error;
        onError?.(error);
      }
    }
  }

  async #put(value, { expires_in, expires_at } = {}, condition) {
    if (value === undefined) throw new ShoalError('value', 'a versioned key takes JSON values');
    return (await this.apply({ put: value, expires_in, expires_at, ...condition })).version;
  }
}

// Waits for a lock, and returns its lease. `closed` ends the renewals.
export function acquire(key, options = {}, closed) {
  const { signal } = options;
  return new Promise((resolve, reject) => {
    const abort = () => reject(signal.reason);
    signal?.addEventListener('abort', abort);
    // A request in flight goes on, because only its response has the token that releases the lock.
    contend(key, options, closed)
      .then((lease) => {
        if (!signal?.aborted && !closed.aborted) return resolve(lease);
        reject(new ShoalError('closed', 'the client is closed'));
        return lease.release();
      })
      .catch(reject)
      .finally(() => signal?.removeEventListener('abort', abort));
  });
}

async function contend(key, { seconds = 10, holder = null, wait = true, signal }, closed) {
  for (;;) {
    signal?.throwIfAborted();
    try {
      let requestedAt = performance.now();
      const { fence } = await key.apply({ acquire: holder, for_s: seconds });
      // A slow response has used up much of the lease.
      if (performance.now() - requestedAt > seconds * 500) {
        requestedAt = performance.now();
        await key.apply({ renew: fence });
      }
      return new Lease(key, fence, seconds * 1000, requestedAt, closed);
    } catch (error) {
      if (!wait || !(error.retryable || ['held', 'not_held'].includes(error.code))) throw error;
    }
    // A read costs the nodes less than a refused write.
    do await sleep(Math.min(seconds * 100, LOOK_EVERY_MS_MAX) * (0.5 + Math.random()), signal);
    while (!signal?.aborted && (await key.read().then(({ fence }) => fence, () => null)));
  }
}

class Lease {
  #key;
  #length;
  // When the last successful request began. The monotonic clock may stand still while a device sleeps, so both clocks count.
  #requested;
  #lost = new AbortController();
  signal = this.#lost.signal;

  constructor(key, fence, length, requestedAt, closed) {
    this.fence = fence;
    this.#key = key;
    this.#length = length;
    this.#requested = [requestedAt, Date.now() - (performance.now() - requestedAt)];
    closed.addEventListener('abort', () => this.#lose(), { signal: this.signal });
    this.#renew();
    this.#expire();
  }

  get isHeld() {
    return !this.signal.aborted && this.#left() > 0;
  }

  async release() {
    this.#lose();
    await this.#key.apply({ release: this.fence });
  }

  [Symbol.asyncDispose ?? Symbol.for('asyncDispose')]() {
    return this.release();
  }

  #left = () => this.#length - Math.max(performance.now() - this.#requested[0], Date.now() - this.#requested[1]);
  #lose = () => this.#lost.abort(new ShoalError('not_held', 'the lease has ended'));

  // Renews after a quarter of the lease. After each further eighth without a response, the next node is asked as well.
  async #renew() {
    while (this.isHeld) {
      await sleep(this.#left() - this.#length * 0.75, this.signal);
      const round = new AbortController();
      const { signal } = round;
      this.signal.addEventListener('abort', () => round.abort(), { signal });

      for (let skip = 0; this.isHeld && !signal.aborted; skip++) {
        const requested = [performance.now(), Date.now()];
        this.#key.apply({ renew: this.fence }, { skip, signal }).then(
          () => {
            if (this.isHeld && !signal.aborted) this.#requested = requested;
            round.abort();
          },
          (error) => error.retryable || signal.aborted || this.#lose(),
        );
        await sleep(Math.min(this.#length / 8, ATTEMPT_MS), signal);
      }
    }
  }

  async #expire() {
    while (this.isHeld) await sleep(this.#left(), this.signal);
    this.#lose();
  }
}

// Resolves after a time, or when `signal` is aborted.
function sleep(ms, signal) {
  return new Promise((resolve) => {
    const end = () => (clearTimeout(timer), signal?.removeEventListener('abort', end), resolve());
    const timer = setTimeout(end, Math.max(ms, 0));
    if (signal?.aborted) end();
    else signal?.addEventListener('abort', end);
  });
}
