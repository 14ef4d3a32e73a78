// The base of all objects that change: listeners, and waiting for a condition. Listeners are called
// at the end of an iteration of the event loop, once for all its changes, or earlier by
// `notifyNow`.

import { ShoalError } from './errors.js';

export const closed = () => new ShoalError('closed', 'this client was closed');

// Most calls of `notifyNow` that take effect in one iteration. A loop of writes must not render
// after each one.
const EARLY_MAX = 8;
// The listeners of each object that has changed since they were called.
const due = new Set();
let earlyCount = 0;
let isNotifying = false;

// Calls the listeners before the current event handler returns. After that, React resets a
// controlled input to the old value, which moves the caret.
export function notifyNow() {
  if (earlyCount++ === 0) queueMicrotask(() => (earlyCount = 0));
  if (earlyCount <= EARLY_MAX) notify();
}

function notify() {
  if (isNotifying) return;
  isNotifying = true;
  // A listener can change further objects. The loop reaches those, too.
  for (const listeners of due) {
    due.delete(listeners);
    for (const listener of [...listeners]) {
      try {
        listener();
      } catch (error) {
        (globalThis.reportError ?? console.error)(error);
      }
    }
  }
  isNotifying = false;
}

// Resolves in a later task. A timer would be slowed down in a hidden tab.
export const nextTask = () =>
  new Promise((resolve) => {
    const { port1, port2 } = new MessageChannel();
    port1.onmessage = () => resolve(port1.close());
    port2.postMessage(0);
  });

export class Observable {
  #listeners = new Set();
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
    if (due.size === 0) queueMicrotask(notify);
    due.add(this.#listeners);
  }

  // Resolves when `isSo()` holds. Fails if this object ends first, or with the reason of `signal`.
  until(isSo, signal) {
    return new Promise((resolve, reject) => {
      if (signal?.aborted) return reject(signal.reason);
      const check = () => {
        if (!isSo() && !this.isOver) return;
        stop();
        if (isSo()) resolve();
        else reject(closed());
      };
      const stop = this.subscribe(check);
      signal?.addEventListener('abort', () => {
        stop();
        reject(signal.reason);
      });
      check();
    });
  }

  // Yields the current state, and then each new one. If several changes come quickly, only the last
  // state is yielded.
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

// A value that is computed from `source`. `compute` must return the same object as long as nothing
// changes.
export class Derived extends Observable {
  constructor(source, compute) {
    super();
    this.source = source;
    this.getSnapshot = compute;
    this.subscribe = (listener) => {
      let seen = compute();
      return source.subscribe(() => (seen !== (seen = compute()) || source.isOver) && listener());
    };
  }

  get value() {
    return this.getSnapshot();
  }
}

// A value that its owner sets, and that ends with `source`.
export class Variable extends Derived {
  constructor(source, value) {
    super(source, () => value);
    this.set = (next) => ((value = next), source.changed());
  }
}
