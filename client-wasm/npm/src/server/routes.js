// The routes of a server: which node gets an attempt.
//
// Shape: `Regions` names the nodes that are best by their region. Among those, a key with a weak
// write and a watch stay at their node, and other requests with data go round robin. Requests
// without data go to one node, so that a client sees its own changes of keyspaces and indexes.
// Source: docs/design/requests.md#retries; docs/design/requests.md#python-and-javascript.

import { Call } from '../http/call.js';
import { Affinity } from './transport/affinity.js';
import { Balancer } from './transport/balancer.js';
import { mayShare } from './transport/batch.js';
import { Health } from './transport/health.js';
import { Members } from './transport/members.js';
import { Regions } from './transport/regions.js';

// The time of a request in the background.
const ASK_MS = 1500;

export class ServerRoutes {
  affinity = new Affinity();
  health = new Health((node) => this.#regions.regionOf(node));
  #transport;
  #regions;
  #balancer;
  #members;

  constructor(transport, urls, { region, failover, learnsMembers }) {
    this.#transport = transport;
    this.#balancer = new Balancer(this.health, urls.length);
    if (learnsMembers) this.#members = new Members(urls, this.#ask, (all) => this.#use(all));
    const sources = { transport, members: this.#members, ask: this.#ask };
    this.#regions = new Regions(urls, { region, failover }, sources);
  }

  get urls() {
    return this.#regions.urls;
  }

  // Returns the region that serves a URL now. A load balancer can change it.
  serving(node) {
    return this.#regions.serving(node);
  }

  async locate(request, call) {
    const { keyspaces = [], isUrgent } = request;
    this.#members?.refreshIfDue();
    if (!isUrgent && this.#regions.mustLearn) await this.#regions.learn(keyspaces, call);
    return {
      count: this.urls.length,
      // `sent` is the request as this attempt sends it. If it cannot join a batch, it takes a place
      // of its own in the rotation.
      choose: (failed, sent = request) => this.#choose(sent, failed),
      chooseProbe: (failed, options) => this.#chooseProbe(request, failed, options),
      chooseSecond: (first) => this.#chooseSecond(request, first),
    };
  }

  endTurn() {
    this.#balancer.endTurn();
  }

  heard(node, headers) {
    this.#regions.heard(node, headers);
  }

  failed(node, error, { keyspaces = [] }) {
    this.health.failed(node, error);
    if (error.code === 'wrong_region') this.#regions.moved(keyspaces, error.problem.regions);
  }

  served(node, failed) {
    for (const other of failed) {
      if (other === node) continue;
      this.health.wasReplaced(other);
      this.#regions.wasReplaced(other, node);
    }
  }

  #choose(request, failed) {
    const nodes = this.#regions.best(request.keyspaces, failed);
    const held = this.#heldAt(request);
    if (nodes.includes(held)) return held;
    if (!isSpread(request)) return this.#balancer.steady(nodes);
    return this.#balancer.next(nodes, { mayShare: mayShare(request) });
  }

  // Returns a node with an open circuit breaker, if this request is to probe it.
  #chooseProbe(request, failed, { mayHedge }) {
    const isOpen = (node) => this.health.breakerOf(node).isOpen;
    if (!this.urls.some(isOpen) || !isSpread(request) || this.#heldAt(request)) return undefined;

    // If all are open, they get requests anyway.
    const nodes = this.#regions.best(request.keyspaces, failed);
    if (nodes.every(isOpen)) return undefined;

    const now = performance.now();
    for (const node of nodes.filter(isOpen)) {
      const breaker = this.health.breakerOf(node);
      if (breaker.takeProbe(now, { mayHedge })) return node;
      if (breaker.takeCheck(now)) this.#check(node, breaker);
    }
    return undefined;
  }

  async #check(node, breaker) {
    const answer = await this.#ask(node, 'readyz');
    if (answer?.response.ok) breaker.passedCheck();
  }

  // Returns the node for a hedge: a healthy one in the region of the first.
  #chooseSecond(request, first) {
    if (this.#heldAt(request) === first) return undefined;
    const nodes = this.#balancer.closed(this.#regions.beside(first));
    if (nodes.length === 0) return undefined;
    return this.#balancer.second(nodes);
  }

  // Returns the node at which a request stays. Slowness is no reason to leave it, but a failure is.
  #heldAt({ stayAt, addresses }) {
    const node = stayAt ?? this.affinity.nodeOf(addresses);
    return node && !this.health.breakerOf(node).hasFailed ? node : undefined;
  }

  #use(urls) {
    for (const node of this.urls) if (!urls.includes(node)) this.health.forget(node);
    this.#regions.use(urls);
  }

  // Resolves to `{ response, text }` for a path that needs no token; to nothing after a failure.
  // The request keeps no process alive. A call that waits for it does so with a timer of its own.
  #ask = async (node, path) => {
    const call = new Call(ASK_MS, this.#transport.closed);
    call.isBackground = true;
    const url = new URL(`${node}/${path}`);
    return this.#transport.exchange(url, { isBackground: true }, call).catch(() => undefined);
  };
}

// The renewal of a lock asks the nodes in a fixed order, so that each hedge has a new one.
const isSpread = ({ keyspaces = [], isUrgent }) => keyspaces.length > 0 && !isUrgent;
