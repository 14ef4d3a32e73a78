// The transport of a server. It adds hedging and batching to the retries that pages have, too.
//
// Shape: a call is a series of *attempts*. `attempt` sends one to a node of the routes, and if that
// is late also to a second one (a *hedge*). `deliver` puts each into a batch or a request, and
// tells `Health` how it went. Requests can have further members: `mayHedge` and the callback
// `onHedge`, a `kind` for their latency, an `item` for a batch, the `addresses` of their keys, and
// a node to `stayAt`.
// Invariant: a numbered write that was hedged is never made without its session, because it could
// then count twice (`keys.js` explains both).
// Source: docs/design/requests.md#retries; docs/design/requests.md#transports and
// docs/design/requests.md#python-and-javascript.

import { ShoalError } from '../errors.js';
import { Transport, VERDICTS } from '../http/transport.js';
import { ServerRoutes } from './routes.js';
import { ALONE, Batching, mayShare } from './transport/batch.js';
import { parseNodes } from './transport/cluster-url.js';
import { Hedging, OVERTAKEN } from './transport/hedge.js';
import { kindOf } from './transport/latency.js';
import { nodeFetch } from './transport/node-fetch.js';
import { isNode, plainFetch } from './transport/runtime.js';

export class ServerTransport extends Transport {
  // Waiting requests for turns (http/contention.js). Each takes a connection.
  turnRequestsMax = 64;
  #hedging = new Hedging(this.routes.health);
  #batching = new Batching(this, () => this.routes.endTurn());

  constructor(nodes, { region, failover, fetch: ownFetch, ...options }) {
    const usesNodeHttp = isNode && !ownFetch;
    const { urls, pin } = parseNodes(nodes, { checksPin: usesNodeHttp });
    const fetch = usesNodeHttp
      ? nodeFetch(pin)
      : (url, request) => plainFetch(url, request, ownFetch ?? undefined);
    // Other URLs than shoal:// may be proxies, which the client must not pass.
    const routing = { region, failover, learnsMembers: pin !== undefined };
    super({ ...options, fetch }, (transport) => new ServerRoutes(transport, urls, routing));
  }

  async attempt(request, state, call) {
    const { route, failed } = state;
    const avoided = [...state.skipped, ...failed];
    // With one URL there is no hedge, so the node may at once make the write without its session if
    // the key is crowded.
    const mayHedge = request.mayHedge && route.count > 1 && !state.isCrowded;

    // In a batch, another write could forbid the fallback that a crowded key needs. And large
    // values that were too slow together would time out together again.
    const sent = state.isCrowded || state.hasTimedOut ? alone(request) : request;
    const node = route.chooseProbe(avoided, { mayHedge }) ?? route.choose(avoided, sent);

    const outcome = mayHedge
      ? await this.#hedge(sent, node, state, call)
      : await this.attemptAt(sent, node, state, call);
    state.hasTimedOut ||= outcome.error?.code === 'timeout';
    if (outcome.error?.code !== 'crowded' || state.isCrowded) return outcome;

    // The key takes the write only without its session. If the other attempt of a hedge may be
    // stored, that could count twice, so the outcome stays unknown.
    const repeatsHedgedWrite = request.parameters?.fallback === false;
    if (repeatsHedgedWrite || (state.wasHedged && state.mayBeStored)) return outcome;
    state.isCrowded = true;
    return this.attempt(request, state, call);
  }

  async deliver(delivery, call) {
    if (delivery.request.isUnmeasured) return super.deliver(delivery, call);

    const { health } = this.routes;
    const sample = health.begin(delivery.node, kindOf(delivery.request));
    try {
      let result = mayShare(delivery.request) ? await this.#batching.send(delivery, call) : ALONE;
      if (result === ALONE) {
        // A batch that was refused has taken some of the time.
        delivery.ms = Math.min(delivery.ms, call.leftMs);
        result = await super.deliver(delivery, call);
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
    const isNumbered = request.headers?.['shoal-session'] !== undefined;
    const sent = isNumbered ? withoutFallback(request) : request;
    const plan = {
      node,
      kind: kindOf(request),
      attemptAt: (target, part) => {
        if (target !== node) {
          state.wasHedged = true;
          request.onHedge?.();
        }
        return this.attemptAt(sent, target, state, part);
      },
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

// Whether any other node would give the same error.
function isFinal(error) {
  if (!(error instanceof ShoalError) || error.code === 'stale') return true;
  return !error.retryable && error.code !== 'untrusted';
}

const withoutFallback = (request) => ({
  ...request,
  parameters: { ...request.parameters, fallback: false },
});
const alone = (request) => ({ ...request, item: undefined });
