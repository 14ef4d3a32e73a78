// Batching: the attempts that wait at the end of a *turn* of the event loop leave as one request.
//
// Shape: a request can join a batch if it has an `item`, the members that name its key there. The
// node sends one line for each item as soon as that is ready. This lies below the retries, so each
// call keeps its deadline, its signal and its error.
// Invariant: a call that stops waiting does not end the batch of the others.
// Source: docs/reference/http.md; docs/design/requests.md#python-and-javascript.

import { ShoalError } from '../../errors.js';
import { Progress, SMALL_LENGTH_MAX } from '../../http/progress.js';
import { errorOf, foreign, readResponse, unreachable } from '../../http/transport.js';
import { parseWithDigits } from '../../values/digits.js';
import { exactValues } from '../../values/terms.js';
import { Lines } from '../lines.js';
import { CancellableCall } from './cancellable.js';
import { atEndOfTurn } from './runtime.js';

// A node runs this many items of a batch at once.
const ITEMS_MAX = 64;
// A character takes up to three bytes, and nginx accepts 1 MiB by default.
const BATCH_CHARS_MAX = 256 * 1024;
const LINES = 'application/x-ndjson';

// The result of an attempt that must be sent as a request of its own.
export const ALONE = Symbol('alone');
const ABANDONED = new Error('no call waits for the batch');

// A large item goes alone, because the others would wait for its upload.
export const mayShare = (request) =>
  request.item !== undefined && charsOf(request) <= SMALL_LENGTH_MAX;

export class Batching {
  #transport;
  #onTurnEnd;
  // The batches that leave at the end of this turn, and by key the one that still takes items.
  #waiting = [];
  #open = new Map();

  constructor(transport, onTurnEnd) {
    this.#transport = transport;
    this.#onTurnEnd = onTurnEnd;
  }

  // Resolves to the result of a delivery (see http/transport.js), or to `ALONE`.
  async send(delivery, call) {
    const batch = this.#batchFor(delivery);
    try {
      const waitMs = () => delivery.progress?.waitMs(delivery.ms) ?? delivery.ms;
      return await call.race(delivery.node, () => batch.add(delivery, call), waitMs);
    } finally {
      batch.remove(delivery);
    }
  }

  #batchFor(delivery) {
    const key = keyOf(delivery);
    const open = this.#open.get(key);
    if (open?.hasRoomFor(delivery)) return open;

    if (this.#waiting.length === 0) atEndOfTurn(() => this.#sendAll());
    const batch = new Batch(this.#transport);
    this.#open.set(key, batch);
    this.#waiting.push(batch);
    return batch;
  }

  #sendAll() {
    this.#onTurnEnd();
    this.#open.clear();
    for (const batch of this.#waiting.splice(0)) batch.send();
  }
}

class Batch {
  #transport;
  // By delivery: the `resolve` and `reject` of each that has no result yet.
  #waiting = new Map();
  #charsCount = 0;
  // The latest deadline of its calls.
  #deadline = 0;
  #call;

  constructor(transport) {
    this.#transport = transport;
  }

  hasRoomFor({ request }) {
    return this.#waiting.size < ITEMS_MAX && this.#charsCount + charsOf(request) <= BATCH_CHARS_MAX;
  }

  add(delivery, call) {
    this.#deadline = Math.max(this.#deadline, call.deadline);
    this.#charsCount += charsOf(delivery.request);
    return new Promise((resolve, reject) => this.#waiting.set(delivery, { resolve, reject }));
  }

  // After the last result, the response is still read to its end, so that its connection is kept.
  remove(delivery) {
    const hasGivenUp = this.#waiting.delete(delivery);
    if (hasGivenUp && this.#waiting.size === 0) this.#call?.cancel(ABANDONED);
  }

  async send() {
    const deliveries = [...this.#waiting.keys()];
    if (deliveries.length <= 1) return this.#sendSeparately();

    const [{ node }] = deliveries;
    const isLarge = deliveries.some(({ isLarge }) => isLarge);
    const progress = new Progress(isLarge ? this.#transport.readinessOf(node) : undefined);
    for (const delivery of deliveries) delivery.progress = progress;

    // The node gets the longest time of all calls. The others stop waiting by themselves.
    const ms = Math.max(...deliveries.map((delivery) => delivery.ms));
    this.#call = new CancellableCall(this.#deadline - performance.now());
    const url = this.#transport.urlFor(node, requestOf(deliveries), isLarge ? this.#call.ms : ms);
    const exchange = (signal) => this.#exchange(url, deliveries, signal);
    try {
      await this.#call.wait(url.host, exchange, () => progress.waitMs(ms));
    } catch (cause) {
      const error = unreachable(url, cause);
      for (const { reject } of this.#waiting.values()) reject(error);
    }
  }

  async #exchange(url, deliveries, signal) {
    const { authorization } = deliveries[0].headers;
    const { progress } = deliveries[0];
    const headers = { accept: LINES, 'content-type': 'application/json' };
    if (authorization) headers.authorization = authorization;
    const body = `[${deliveries.map(({ request }) => textOf(request)).join(',')}]`;

    for (const delivery of deliveries) delivery.isSent = true;
    const response = await this.#transport.fetch(url, { method: 'POST', headers, body, signal });
    const hasLines = response.ok && response.headers.get('content-type')?.startsWith(LINES);
    if (!hasLines) return this.#refuse(url, response, await response.text());

    const reader = response.body.getReader();
    const lines = new Lines();
    for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
      for (const line of lines.push(chunk.value)) {
        const result = parseWithDigits(line);
        this.#complete(deliveries[result.index], result, url, response);
      }
      progress.noteReceived();
      // A node writes whole lines, so only the rest of an incomplete one waits for the link.
      progress.isReceiving = lines.isInLine;
    }
    if (this.#waiting.size > 0) throw new Error('the response has ended before its last result');
  }

  #complete(delivery, result, url, response) {
    const waiting = this.#waiting.get(delivery);
    if (!waiting) return;
    this.#waiting.delete(delivery);

    const { read, mayBeAbsent } = this.#transport.readerOf(delivery);
    try {
      const body = bodyOf(result);
      if (body.code && !(mayBeAbsent && body.code === 'not_found')) throw errorOf(body);
      waiting.resolve(read(body, response.headers));
    } catch (error) {
      waiting.reject(error instanceof ShoalError ? error : foreign(url, response));
    }
  }

  // Handles the refusal of the whole batch.
  #refuse(url, response, text) {
    // The cause may be the batch itself, such as its size at a proxy. Alone, each call gets the
    // response that it would have got anyway.
    const isClientError = response.status >= 400 && response.status < 500;
    if (isClientError && response.status !== 429) return this.#sendSeparately();

    readResponse(url, response, text, { read() {} });
    throw foreign(url, response);
  }

  #sendSeparately() {
    for (const [delivery, { resolve }] of this.#waiting) {
      delivery.isSent = false;
      resolve(ALONE);
    }
    this.#waiting.clear();
  }
}

// Returns a text that is equal for deliveries that can share a request. `fallback` is left out,
// because gets ignore it, and every write in a batch has it.
function keyOf({ node, headers, request: { parameters } }) {
  let key = `${node} ${headers.authorization}`;
  for (const name in parameters) {
    if (name !== 'fallback' && parameters[name] != null) key += ` ${name}=${parameters[name]}`;
  }
  return key;
}

function requestOf(deliveries) {
  const strictest = deliveries.find(({ request }) => request.parameters?.fallback === false);
  const { parameters } = (strictest ?? deliveries[0]).request;
  return { path: 'batch', parameters };
}

const charsOf = ({ item, body = '' }) => item.at.length + (item.context?.length ?? 0) + body.length;

// Returns the JSON of an item. The body of a write is an object with at least one member.
function textOf({ item, body }) {
  const text = JSON.stringify(item);
  return body === undefined ? text : `${text.slice(0, -1)},${body.slice(1)}`;
}

// Returns the body that a request of its own would have got.
function bodyOf(result) {
  const { record } = result;
  if (!record) {
    const { index, ...body } = result;
    return body;
  }

  const exact = exactValues.get(result);
  if (exact) exactValues.set(record, exact.record);
  return record;
}
