// Judges the nodes by their attempts, and opens the circuit breakers of the bad ones.
//
// Shape: a breaker opens if its node gives no response, refuses what another one serves, is
// overtaken by hedges without responding in between, or is much slower than another node of its
// region several times in a row.
// Invariant: a node is slow only in comparison with others, so an overload of all is no fault.
// Units: milliseconds of `performance.now()`. Source:
// docs/design/requests.md#python-and-javascript.

import { CircuitBreaker } from './circuit-breaker.js';
import { Latencies } from './latency.js';

// An attempt is slow if it takes this long, and this many usual latencies of another node.
const SLOW_MS_MIN = 30;
const SLOW_FACTOR = 4;
// Slow attempts in a row that open a breaker.
const SLOW_COUNT_MAX = 3;
// One lost hedge can be chance. This many, with no response in between, open a breaker.
const LOST_HEDGES_MAX = 2;
// The errors without a response of the node.
const UNANSWERED = ['offline', 'timeout', 'untrusted', 'protocol'];
// These errors say nothing against a node. Leaving a busy one would only overload the others.
const BLAMELESS = ['overloaded', 'quota_exceeded', 'limit', 'wrong_region', 'no_token'];

export class Health {
  #nodes = new Map();
  #regionOf;

  constructor(regionOf) {
    this.#regionOf = regionOf;
  }

  breakerOf(node) {
    return this.#of(node).breaker;
  }

  // Returns the *sample* of an attempt that begins now.
  begin(node, kind) {
    return { node, kind, beganAt: performance.now() };
  }

  // Notes a result, or a refusal that every node would give.
  served(sample) {
    const state = this.#of(sample.node);
    const ms = performance.now() - sample.beganAt;
    state.lostHedgesCount = 0;
    state.errorCode = undefined;
    state.latencies.add(sample.kind, ms);

    if (this.#isSlow(sample, ms)) return this.#countSlow(sample);
    state.slowCount = 0;
    state.breaker.succeeded(sample.beganAt);
  }

  // Notes that a later attempt at another node has overtaken this one.
  lostHedge(sample) {
    const state = this.#of(sample.node);
    state.lostHedgesCount++;
    if (state.lostHedgesCount >= LOST_HEDGES_MAX)
      state.breaker.open(performance.now(), { hasFailed: false });
    // A late node still responds in between, to earlier attempts.
    this.#countSlow(sample);
  }

  // Notes an error after which the call goes on.
  failed(node, { code, problem }) {
    const state = this.#of(node);
    state.errorCode = code;
    const isUnanswered = !problem?.code && UNANSWERED.includes(code);
    if (isUnanswered) state.breaker.open(performance.now(), { hasFailed: true });
  }

  // Notes that another node has served a request which this one had failed.
  wasReplaced(node) {
    const state = this.#of(node);
    if (BLAMELESS.includes(state.errorCode)) return;
    state.breaker.open(performance.now(), { hasFailed: true });
  }

  forget(node) {
    this.#nodes.delete(node);
  }

  #isSlow({ node, kind }, ms) {
    if (ms < SLOW_MS_MIN) return false;
    for (const [other, { breaker, latencies }] of this.#nodes) {
      const isPeer =
        other !== node && !breaker.isOpen && this.#regionOf(other) === this.#regionOf(node);
      if (isPeer && ms > SLOW_FACTOR * (latencies.usualMs(kind) ?? Infinity)) return true;
    }
    return false;
  }

  #countSlow({ node, beganAt }) {
    const state = this.#of(node);
    // One pause, also of this process, delays all attempts in flight. They count as one.
    if (beganAt < state.slowAt) return;
    state.slowAt = performance.now();
    state.slowCount++;
    if (state.slowCount >= SLOW_COUNT_MAX) state.breaker.open(state.slowAt, { hasFailed: false });
  }

  #of(node) {
    if (!this.#nodes.has(node)) this.#nodes.set(node, new NodeState());
    return this.#nodes.get(node);
  }
}

class NodeState {
  breaker = new CircuitBreaker();
  latencies = new Latencies();
  lostHedgesCount = 0;
  // The slow attempts in a row, and when the last one has ended.
  slowCount = 0;
  slowAt = 0;
  // Of the latest attempt, if it has failed.
  errorCode;
}
