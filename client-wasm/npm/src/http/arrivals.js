// The timeout of the calls that have begun to wait for admission in one run of code.
//
// It counts from the end of that code. Starting a large burst takes seconds, in which nothing can
// be sent. If those counted, the process would next be busy with failing the first calls, until the
// last ones were late, too.
// Invariant: the timer ends with the last wait, so an idle client lets its process end.

import { onAbort } from './call.js';

/** @import { Call } from './call.js' */
/** @typedef {{ call: Call, wake?: () => void }} Waiter */

// The waiters with one timeout. They share a timer, because one for each slows a burst down.
export class Arrivals {
  /** @type {Set<Waiter>} */
  #waiters = new Set();
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #timer;

  /**
   * Resolves when the waiter's `wake` is called, its call is aborted, or its time is up.
   * @param {Waiter} waiter
   * @returns {Promise<void>}
   */
  wait(waiter) {
    return new Promise((resolve) => {
      const { signal } = waiter.call;
      signal?.throwIfAborted();
      const wake = () => {
        forget?.();
        this.#waiters.delete(waiter);
        if (this.#waiters.size === 0) clearTimeout(this.#timer);
        resolve();
      };
      const forget = signal && onAbort(signal, wake);
      waiter.wake = wake;
      this.#waiters.add(waiter);
    });
  }

  /**
   * Begins the timeout of all waiters.
   * @param {number} ms
   */
  begin(ms) {
    if (this.#waiters.size === 0) return;
    const deadline = performance.now() + ms;
    for (const { call } of this.#waiters) call.deadline = deadline;
    this.#timer = setTimeout(() => {
      for (const waiter of this.#waiters) waiter.wake?.();
    }, ms);
  }
}
