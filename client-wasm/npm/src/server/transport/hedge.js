// Hedging: an attempt that takes a few usual latencies is also sent to a second node.
//
// Shape: a *plan* has the `node` of the first attempt, the `kind` of the request, `isWrite`, and
// - `attemptAt(node, call)`, which resolves to an *outcome*: the `node`, and a `result` or `error`;
// - `secondNode()`, which returns the node for a hedge, or nothing;
// - `isDecisive(error)`: whether an error makes the other attempt needless.
// Invariants: the attempt that loses is cancelled, so it keeps no process alive. An attempt that
// only waits for a slow link is not hedged, because a second copy would share that link.
// Source: Dean and Barroso, "The Tail at Scale" (2013);
// docs/design/requests.md#python-and-javascript.

import { HedgeBudget } from './budget.js';
import { CancellableCall } from './cancellable.js';
import { Latencies } from './latency.js';
import { atEndOfTurn } from './runtime.js';

// The delay is this many usual latencies, and no shorter than the jitter of a busy machine.
const DELAY_FACTOR = 3;
const DELAY_MS_MIN = 20;
// The delay if the usual latency is unknown, and the least one of a probe. Both need a new
// connection, which a hedge would end.
const DELAY_FIRST_MS = 100;
// A node is silent if a check takes `DELAY_FIRST_MS` longer than this many checks of another node.
// That one may have had a connection, which saves up to three round trips.
const SILENCE_FACTOR = 4;
// It gets this time instead if it has passed a check during the attempt. A full link drops packets,
// and TCP repeats the first one of a connection after a second.
const LOSS_MS = 1500;

// Why an attempt is cancelled: the first one by its hedge, or the hedge by the first one.
export const OVERTAKEN = new Error('a hedge was faster');
const NEEDLESS = new Error('the other attempt has ended the call');

export class Hedging {
  #health;
  #readinessOf;
  #budget = new HedgeBudget();
  #latencies = new Latencies();

  constructor(health, readinessOf) {
    this.#health = health;
    this.#readinessOf = readinessOf;
  }

  // Resolves to the outcomes in the order of their arrival. Only the last one can be a result.
  run(plan, call) {
    this.#budget.deposit();
    const attempts = new Attempts(plan, call, this.#latencies);
    attempts.start(plan.node);
    this.#hedgeAfter(this.#delayMs(plan), attempts, plan);
    return attempts.outcomes;
  }

  #hedgeAfter(delayMs, attempts, plan) {
    // If this process was busy, the response has arrived long ago. It is read before the turn ends.
    const hedgeSoon = () => atEndOfTurn(() => this.#hedge(attempts, plan));
    attempts.timer = setTimeout(hedgeSoon, delayMs);
  }

  #delayMs({ node, kind }) {
    const usualMs = this.#latencies.usualMs(kind);
    if (usualMs === undefined) return DELAY_FIRST_MS;
    const isProbe = this.#health.breakerOf(node).isOpen;
    return Math.max(Math.ceil(DELAY_FACTOR * usualMs), isProbe ? DELAY_FIRST_MS : DELAY_MS_MIN);
  }

  #hedge(attempts, plan) {
    if (attempts.areOver) return;

    // A hedge from a node whose breaker is open needs no budget. Otherwise most of a batch would
    // wait for its timeout.
    const isFree = this.#health.breakerOf(plan.node).isOpen;
    const second = plan.secondNode();
    const mayHelp = second && this.#mayHelp(attempts.deliveryAt(plan.node), second);
    if (mayHelp && (isFree || this.#budget.withdraw())) {
      attempts.start(second);
      if (!plan.isWrite) attempts.keepReceiver();
    } else {
      // The call is late already, and the hedges of others may open the breaker at any moment.
      this.#hedgeAfter(DELAY_MS_MIN, attempts, plan);
    }
  }

  // Returns false if a delivery may only be waiting for a slow link.
  #mayHelp(delivery, second) {
    const { isReceiving, beganAt, readiness: own } = delivery?.progress ?? {};
    if (isReceiving) return false;
    if (!own) return true;

    // The node of a large request must respond much later than the other one. A full link delays
    // the checks of both.
    delivery.progress.keepChecking(delivery.ms);
    const graceMs = own.provenAt > beganAt ? LOSS_MS : DELAY_FIRST_MS;
    const silentMs = performance.now() - own.askedAt - graceMs;
    if (own.readyAt >= own.askedAt || silentMs <= 0) return false;
    const other = this.#readinessOf(second);
    other.check(own.askedAt, delivery.ms);
    const otherMs = other.readyAt - other.askedAt;
    return otherMs >= 0 && silentMs > SILENCE_FACTOR * otherMs;
  }
}

// The first attempt and its hedge.
class Attempts {
  areOver = false;
  timer;
  #plan;
  #call;
  #latencies;
  // By node: the call of its attempt.
  #running = new Map();
  #ended = [];
  #resolve;
  outcomes = new Promise((resolve) => (this.#resolve = resolve));

  constructor(plan, call, latencies) {
    this.#plan = plan;
    this.#call = call;
    this.#latencies = latencies;
  }

  start(node) {
    const call = CancellableCall.within(this.#call);
    const beganAt = performance.now();
    this.#running.set(node, call);
    this.#plan.attemptAt(node, call).then((outcome) => this.#end(outcome, beganAt));
  }

  deliveryAt(node) {
    return this.#running.get(node).delivery;
  }

  // Cancels one attempt once the other one is getting a long response.
  keepReceiver() {
    if (this.#running.size < 2) return;
    const nodes = [...this.#running.keys()];
    const receiver = nodes.find((node) => this.deliveryAt(node)?.progress?.isReceiving);
    if (receiver) this.#cancel(nodes.find((node) => node !== receiver));
    else this.timer = setTimeout(() => this.keepReceiver(), DELAY_MS_MIN);
  }

  #cancel(node) {
    this.#running.get(node).cancel(node === this.#plan.node ? OVERTAKEN : NEEDLESS);
    this.#running.delete(node);
  }

  #end(outcome, beganAt) {
    const wasCancelled = !this.#running.delete(outcome.node);
    if (wasCancelled) return;
    this.#ended.push(outcome);

    const hasResult = outcome.error === undefined;
    if (hasResult) this.#latencies.add(this.#plan.kind, performance.now() - beganAt);
    const otherMayHelp = this.#running.size > 0 && !hasResult;
    if (otherMayHelp && !this.#plan.isDecisive(outcome.error)) return;

    this.areOver = true;
    clearTimeout(this.timer);
    for (const node of this.#running.keys()) this.#cancel(node);
    this.#resolve(this.#ended);
  }
}
