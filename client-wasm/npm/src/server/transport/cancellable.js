// A call that the client itself can end. An `AbortController` would do, but each one costs as much
// as all else that a get in a batch needs.

import { Call } from '../../http/call.js';

// Its waits must follow each other.
export class CancellableCall extends Call {
  // The latest one of its attempt (see http/transport.js).
  delivery;
  #reason;
  #endWait;

  // Returns a call with the time and the signal of another one.
  static within({ ms, signal, deadline }) {
    const call = new CancellableCall(ms, signal);
    call.deadline = deadline;
    return call;
  }

  // Lets the present wait and all later ones fail with `reason`.
  cancel(reason) {
    this.#reason = reason;
    this.#endWait?.(reason);
  }

  race(what, work, ms) {
    const cancellable = () =>
      new Promise((resolve, reject) => {
        if (this.#reason) throw this.#reason;
        this.#endWait = reject;
        Promise.resolve(work()).then(resolve, reject);
      });
    return super.race(what, cancellable, ms);
  }
}
