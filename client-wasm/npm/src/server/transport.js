// The transport of a server. It adds hedging and batching to the retries that pages have, too.
//
// Shape: a call is a series of *attempts*. `attempt` sends one to a node of the routes, and if that
// is late also to a second one (a *hedge*). `deliver` puts each into a batch or a request, and
// tells `Health` how it went. Requests can have further members: `mayHedge`, a `kind` for their
// latency, an `item` for a batch, the `addresses` of their keys, and a node to `stayAt`.
// Source: docs/design/requests.md#retries, #transports and #python-and-javascript.

import { ShoalError } from '../errors.js';
import { pinnedFetch } from '../http/pin.js';
import { Transport, VERDICTS } from '../http/transport.js';
import { ServerRoutes } from './routes.js';
import { checkBody } from './sizes.js';
import { ALONE, Batching, mayShare } from './transport/batch.js';
import { BINARY, deliverForBytes } from './transport/bytes.js';
import { CancellableCall } from './transport/cancellable.js';
import { parseNodes } from './transport/cluster-url.js';
import { Hedging, OVERTAKEN } from './transport/hedge.js';
import { kindOf } from './transport/latency.js';
import { nodeFetch } from './transport/node-fetch.js';
import { isNode, plainFetch } from './transport/runtime.js';

// Many medium bodies fill a slow link as a large one does. This length of all that are in flight
// takes three seconds at 350 kbit/s. A lower limit would delay the hedges of more services.
const BACKLOG_LENGTH = 128 * 1024;
// All calls in flight together cannot make a backlog with bodies up to this length.
const TINY_LENGTH_MAX = 1024;

export class ServerTransport extends Transport {
  // Waiting requests for turns (http/contention.js). Each takes a connection.
  turnRequestsMax = 64;
  // Of the bodies in flight that are not tiny.
  #uploadsLength = 0;
  #hedging = new Hedging(this.routes.health, (node) => this.readinessOf(node));
  // A get with this header `accept` can have a value with `bytes` (transport/bytes.js).
  bytesType = BINARY;
  #batching = new Batching(this, () => this.routes.endTurn());

  constructor(nodes, { region, failover, fetch: ownFetch, ...options }) {
    const usesNodeHttp = isNode && !ownFetch;
    const { urls, pin } = parseNodes(nodes, { checksPin: usesNodeHttp });
    const fetch = usesNodeHttp ? nodeFetch(pin) : platformFetch(pin, ownFetch);
    // Other URLs than shoal:// may be proxies, which the client must not pass.
    const routing = { region, failover, learnsMembers: pin !== undefined };
    super({ ...options, fetch }, (transport) => new ServerRoutes(transport, urls, routing));
  }

  async request(request, call) {
    checkBody(request);
    return super.request(request, call);
  }

  async attempt(request, state, call) {
    const { route, failed } = state;
    const avoided = [...state.skipped, ...failed];
    const mayHedge = request.mayHedge && route.count > 1;

    // Large values that were too slow together would time out together again.
    const sent = state.hasTimedOut ? alone(request) : request;
    const node = route.chooseProbe(avoided, { mayHedge }) ?? route.choose(avoided, sent);

    const length = uploadLengthOf(request);
    this.#uploadsLength += length;
    try {
      const outcome = mayHedge
        ? await this.#hedge(sent, node, state, call)
        : await this.attemptAt(sent, node, state, call);
      state.hasTimedOut ||= outcome.error?.code === 'timeout';
      return outcome;
    } finally {
      this.#uploadsLength -= length;
    }
  }

  isLarge(request) {
    const isInBacklog = uploadLengthOf(request) > 0 && this.#uploadsLength > BACKLOG_LENGTH;
    return isInBacklog || super.isLarge(request);
  }

  async deliver(delivery, call) {
    if (call instanceof CancellableCall) call.delivery = delivery;
    if (delivery.request.isUnmeasured) return super.deliver(delivery, call);

    const { health } = this.routes;
    const sample = health.begin(delivery.node, kindOf(delivery.request));
    try {
      let result = mayShare(delivery.request) ? await this.#batching.send(delivery, call) : ALONE;
      if (result === ALONE) {
        // A batch that was refused has taken some of the time.
        delivery.ms = Math.min(delivery.ms, call.leftMs);
        result = await (delivery.headers.accept === BINARY
          ? deliverForBytes(this, delivery, call)
          : super.deliver(delivery, call));
      }
      health.served(sample);
      return result;
    } catch (error) {
      if (error === OVERTAKEN) health.lostHedge(sample);
      else if (error?.problem?.code && !error.retryable) health.served(sample);
      throw error;
    }
  }

  // Makes an attempt at a node, and at a second one if that is late. Resolves to one outcome.
  async #hedge(request, node, state, call) {
    const isWrite = request.repeat !== undefined;
    const plan = {
      node,
      kind: kindOf(request),
      isWrite,
      attemptAt: (target, part) => this.attemptAt(request, target, state, part),
      secondNode: () => state.route.chooseSecond(node),
      // The other attempt of a write may be stored, unless the refusal holds for both.
      isDecisive: (error) => (isWrite ? VERDICTS.includes(error?.code) : isFinal(error)),
    };
    const outcomes = await this.#hedging.run(plan, call);
    if (outcomes.length === 1) return outcomes[0];

    // A result counts before a final error, and that before any other.
    const [earlier, later] = outcomes;
    const prefersEarlier = later.error !== undefined && isFinal(earlier.error);
    const [chosen, other] = prefersEarlier ? [earlier, later] : [later, earlier];
    if (!isFinal(other.error)) {
      state.failed.push(other.node);
      this.routes.failed(other.node, other.error, request);
    }
    return chosen;
  }
}

// Returns a `fetch` that uses the application's own, or else the global one.
function platformFetch(pin, ownFetch) {
  const send = (url, request) => plainFetch(url, request, ownFetch ?? undefined);
  return pin ? pinnedFetch(pin, send) : send;
}

// Whether any other node would give the same error.
function isFinal(error) {
  if (!(error instanceof ShoalError) || error.code === 'stale') return true;
  return !error.retryable && error.code !== 'untrusted';
}

const uploadLengthOf = ({ body }) => (body?.length > TINY_LENGTH_MAX ? body.length : 0);
const alone = (request) => ({ ...request, item: undefined });
