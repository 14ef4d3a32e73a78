// The base of all objects that change: listeners, and waiting for a condition. Listeners are called at the end of a
// iteration of the event loop, once for all its changes.

import { ShoalError } from './errors.js';

export const closed = () => new ShoalError('closed', 'this client was closed');

export class Observable {
  #listeners = new Set();
  #isTelling = false;
  // The object of which this one is a part. Both end together.
  source;
  #isOver = false;

  // Whether it has ended, so that it will not change any more.
  get isOver() {
    return this.source?.isOver ?? this.#isOver;
  }

  end() {
    this.#isOver = true;
    this.changed();
  }

  subscribe = (listener) => {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  };

  changed() {
    if (this.#isTelling) return;
    this.#isTelling = true;
    queueMicrotask(() => {
      this.#isTelling = false;
      for (const listener of [...this.#listeners]) listener();
    });
  }

  until(isSo, signal) {
    return new Promise((resolve, reject) => {
      if (signal?.aborted) return reject(signal.reason);
      const look = () => {
        if (!isSo() && !this.isOver) return;
        stop();
        isSo() ? resolve() : reject(closed());
      };
      const stop = this.subscribe(look);
      signal?.addEventListener('abort', () => (stop(), reject(signal.reason)));
      look();
    });
  }

  // Yields the current state, and then each new one. If several changes come quickly, only the last state is
  // yielded.
  async *watch({ signal } = {}) {
    for (;;) {
      const seen = this.getSnapshot();
      yield seen;
      try {
        await this.until(() => this.getSnapshot() !== seen, signal);
      } catch (error) {
        if (signal?.aborted || this.isOver) return;
        throw error;
      }
    }
  }

  [Symbol.asyncIterator]() {
    return this.watch();
  }
}
