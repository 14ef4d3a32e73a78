// The circuit breaker of one node. While it is open, the node gets only probes.
//
// Shape: a probe is a real request. It is due after a pause, which doubles with each probe. Any
// attempt that the node serves in its usual time closes the breaker.
// Units: milliseconds of `performance.now()`. Source: Nygard, "Release It!";
// docs/design/requests.md#python-and-javascript.

const PAUSE_FIRST_MS = 1000;
// This is shorter than the life of an idle connection. Otherwise each probe would need a handshake,
// and seem slow.
const PAUSE_MS_MAX = 7000;
// A request that can be hedged is the better probe, so a check waits this long for one.
const CHECK_DELAY_MS = 1000;

export class CircuitBreaker {
  isOpen = false;
  // Whether the node has failed, and was not only slow.
  hasFailed = false;
  // Whether the node has said that it is ready, so that a request without a hedge may probe it.
  #isChecked = false;
  #openedAt = 0;
  #probeAt = 0;
  #pauseMs = PAUSE_FIRST_MS;

  // All attempts in flight can fail together, so only the first failure begins a pause.
  open(now, { hasFailed }) {
    this.hasFailed ||= hasFailed;
    if (this.isOpen) return;
    this.isOpen = true;
    this.#isChecked = false;
    this.#openedAt = now;
    this.#pauseMs = PAUSE_FIRST_MS;
    this.#probeAt = now + PAUSE_FIRST_MS;
  }

  // Notes the success of an attempt. One from before the fault proves nothing.
  succeeded(beganAt) {
    if (beganAt < this.#openedAt) return;
    this.isOpen = false;
    this.hasFailed = false;
  }

  // Returns whether a request becomes the probe.
  takeProbe(now, { mayHedge }) {
    const isDue = this.#isChecked || (mayHedge && now >= this.#probeAt);
    if (isDue) this.#pause(now);
    return isDue;
  }

  // Returns whether the node should now be asked if it is ready.
  takeCheck(now) {
    const isDue = now >= this.#probeAt + CHECK_DELAY_MS;
    if (isDue) this.#pause(now);
    return isDue;
  }

  passedCheck() {
    this.#isChecked = true;
  }

  #pause(now) {
    this.#isChecked = false;
    this.#pauseMs = Math.min(2 * this.#pauseMs, PAUSE_MS_MAX);
    this.#probeAt = now + this.#pauseMs;
  }
}
