// The budget for hedges: a token bucket, so that slow nodes do not get twice the requests.
//
// Units: one token is one hedge. Source: Dean and Barroso, "The Tail at Scale" (2013).

const TOKENS_PER_CALL = 0.1;
const TOKENS_MAX = 10;
// If all callers wait for a hung node, no new call adds a token. So time adds some, too.
const TOKENS_PER_MS = 10 / 1000;

export class HedgeBudget {
  #tokens = TOKENS_MAX;
  #refilledAt = performance.now();

  deposit() {
    this.#add(TOKENS_PER_CALL);
  }

  // Returns whether a hedge may be sent.
  withdraw() {
    const now = performance.now();
    this.#add((now - this.#refilledAt) * TOKENS_PER_MS);
    this.#refilledAt = now;

    if (this.#tokens < 1) return false;
    this.#tokens--;
    return true;
  }

  #add(tokens) {
    this.#tokens = Math.min(this.#tokens + tokens, TOKENS_MAX);
  }
}
