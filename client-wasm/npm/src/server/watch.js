// Reads the server-sent events of a watch, and continues after the last one at any node.
//
// Invariant: the stream is read only while the application waits for a change. So slow work needs
// no memory, and is no silence of the node.
// Source: docs/reference/http.md. Types and their documentation: server.d.ts.

import { ShoalError } from '../errors.js';
import { Call, onAbort, sleep } from '../http/call.js';
import {
  errorOf,
  keyspaceOf,
  mayGoOn,
  pauseAfter,
  readResponse,
  unreachable,
  urlOf,
} from '../http/transport.js';
import { parseWithDigits } from '../values/digits.js';
import { isText } from '../values/json.js';
import { exactValues } from '../values/terms.js';
import { documentChangeOf, entryChangeOf, inPath } from './data.js';
import { Lines } from './lines.js';

// A node sends something every three seconds, so a longer silence means that the node is lost.
const SILENCE_MS = 10_000;
// A node that cannot serve a stream says so within this time. So an older stream has worked.
const PROVEN_MS = 40_000;

// With `as: 'document'`, the changes have documents in the place of entries.
export async function* watch(transport, at, { position, below, initial, as, signal, timeoutMs }) {
  position ??= '';
  if (!isText(position) || /[^!-~]/.test(position.trim()))
    throw new ShoalError('config', 'invalid position: it must be the `position` of a change');
  const { ms } = transport.begin({ signal, timeoutMs });
  const request = {
    path: `data/${inPath(at)}/`,
    parameters: { below: below || null, initial: initial ? null : initial, as },
    keyspaces: [keyspaceOf(at)],
  };

  const stop = new AbortController();
  const forgets = [signal, transport.closed].map((one) => onAbort(one, () => stop.abort()));
  try {
    yield* follow(transport, request, position.trim(), () => new Call(ms, stop.signal));
  } catch (error) {
    signal?.throwIfAborted();
    if (!stop.signal.aborted) throw error;
  } finally {
    for (const forget of forgets) forget();
  }
}

// Throws an error that is final, or the last one when every node has failed and the timeout has
// passed.
async function* follow(transport, request, position, begin) {
  const { routes } = transport;
  const route = await routes.locate(request, begin());
  const failed = [];
  let retryTime;
  for (;;) {
    const node = route.choose(failed);
    const stream = new Stream(position, request.parameters.as ? documentChangeOf : entryChangeOf);
    let error;
    try {
      yield* stream.changes(transport, urlOf(node, request), begin());
    } catch (thrown) {
      if (!(thrown instanceof ShoalError)) throw thrown;
      error = thrown;
    }
    position = stream.position;
    // A stream can outlive its token. The next one has a new token, or is refused.
    if (stream.hasOpened && error?.code === 'unauthenticated') error = undefined;

    // Every stream ends after a while, so that is no failure yet.
    const hasWorked = error?.problem
      ? stream.ageMs > PROVEN_MS
      : stream.hasDelivered || stream.ageMs > SILENCE_MS;
    if (hasWorked) routes.served(node, failed.splice(0));
    request.stayAt = hasWorked && !error ? node : undefined;
    if (request.stayAt) continue;

    error ??= new ShoalError('offline', 'the stream has ended');
    if (failed.push(node) === 1) retryTime = begin();
    // The limit on watches is one of each node.
    const mayFitElsewhere = error.code === 'limit' && failed.length < route.count;
    if (
      !(mayFitElsewhere || mayGoOn(error, failed, route)) ||
      (failed.length > route.count && retryTime.leftMs <= 0)
    )
      throw error;
    routes.failed(node, error, request);
    await sleep(pauseAfter(error, failed, route), retryTime.signal);
  }
}

// One connection.
class Stream {
  hasOpened = false;
  hasDelivered = false;
  // The time from the response to its latest bytes.
  ageMs = 0;
  // The fields of the event that has not ended yet.
  #fields = {};
  #changeOf;

  constructor(position, changeOf) {
    this.position = position;
    this.#changeOf = changeOf;
  }

  async *changes(transport, url, call) {
    const headers = await transport.headersOf(
      { headers: { accept: 'text/event-stream', 'last-event-id': this.position || null } },
      call,
    );
    const receive = (work) =>
      call.wait(
        url.host,
        () => work().catch((cause) => Promise.reject(unreachable(url, cause))),
        SILENCE_MS,
      );
    const stop = new AbortController();
    const forget = onAbort(call.signal, () => stop.abort());
    try {
      const response = await receive(async () =>
        transport.fetch(url, { headers, signal: stop.signal }),
      );
      if (!response.headers.get('content-type')?.startsWith('text/event-stream')) {
        readResponse(url, response, await receive(() => response.text()), { read() {} });
        throw new ShoalError(
          'bad_request',
          `${url.pathname} is neither a collection nor a keyspace`,
        );
      }

      this.hasOpened = true;
      const reader = response.body.getReader();
      const lines = new Lines();
      const openedAt = performance.now();
      for (let chunk; !(chunk = await receive(() => reader.read())).done;) {
        this.ageMs = performance.now() - openedAt;
        for (const change of this.#read(lines.push(chunk.value))) {
          call.signal.throwIfAborted();
          this.hasDelivered = true;
          yield change;
        }
      }
    } finally {
      forget();
      stop.abort();
    }
  }

  // Yields the changes that end in these lines.
  *#read(lines) {
    for (const line of lines) {
      if (line) {
        const [, name, value] = /^([^:]*):? ?(.*)$/s.exec(line);
        this.#fields[name] = value;
        continue;
      }

      // An empty line ends an event.
      const { event, data } = this.#fields;
      const position = positionAfter(this.position, this.#fields);
      this.#fields = {};
      if (event) yield { kind: event, ...contentOf(event, data, this.#changeOf), position };
      this.position = position;
    }
  }
}

// Returns the position after an event. `id` has all of it. `position: N TEXT` keeps the first N
// characters of the previous one, and appends the text.
function positionAfter(previous, { id, position }) {
  if (position === undefined) return id ?? previous;

  const parts = /^(\d+)(?: ([!-~]*))?$/.exec(position);
  if (!parts || Number(parts[1]) > previous.length)
    throw new ShoalError('protocol', `the stream has a malformed position: ${position}`);
  const [, keptCount, appended = ''] = parts;
  return previous.slice(0, Number(keptCount)) + appended;
}

function contentOf(event, data, changeOf) {
  try {
    const record = parseWithDigits(data);
    if (event === 'error') throw errorOf(record);
    return changeOf(event, record, exactValues.get(record));
  } catch (error) {
    throw error instanceof ShoalError
      ? error
      : new ShoalError('protocol', `the stream has a malformed event: ${error.message}`);
  }
}
