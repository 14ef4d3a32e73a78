// The time and the signal of one call to the JSON API, and the queues in which calls wait.
//
// Units: milliseconds of `performance.now()`. Invariant: no timer outlasts its wait, so an idle
// client lets its process end.

import { ShoalError } from '../errors.js';
import { isObject } from '../values/json.js';

const TIMEOUT_MS_MAX = 24 * 3600 * 1000;
const EARLIER_CALLS = 'earlier calls; raise `timeoutMs`, or make fewer calls at once';

// Returns the error of a call whose time has ended before it could begin.
export const neverSent = () =>
  new ShoalError('timeout', `the call was never sent: timed out waiting for ${EARLIER_CALLS}`);

export class UnknownOutcome extends ShoalError {
  write = null;

  constructor(message, problem = {}) {
    super('unknown', message, problem);
    this.name = 'UnknownOutcome';
  }
}

const ignore = () => {};

export class Call {
  // Whether the process may end while this call waits.
  isBackground = false;
  // Lets another call begin in the place of this one (`admission.js`).
  leavePlace = ignore;

  constructor(ms, signal) {
    // One attempt may take a share of this. It does not shrink with the time that is left.
    this.ms = ms;
    this.signal = signal;
    this.deadline = performance.now() + ms;
  }

  get leftMs() {
    return this.deadline - performance.now();
  }

  // Returns a call that has this part of the time that is left.
  part(share) {
    const { ms, leavePlace } = this;
    return Object.assign(new Call(this.leftMs * share, this.signal), { ms, leavePlace });
  }

  // Returns the result of `work(signal)`. Fails as `race` does, and then aborts the work.
  async wait(what, work, ms) {
    const stop = new AbortController();
    try {
      return await this.race(what, () => work(stop.signal), ms);
    } catch (error) {
      stop.abort();
      throw error;
    }
  }

  // Returns the result of `work()`. Fails with the reason of the call's signal, or after `ms` with
  // `timeout`. `ms` can be a function, which is asked again each time that its result has passed.
  async race(what, work, ms = this.leftMs) {
    const timeout = () => new ShoalError('timeout', `timed out waiting for ${what}`);
    this.signal?.throwIfAborted();
    const isOpenEnded = typeof ms === 'function';
    const nextMs = () => (isOpenEnded ? Math.min(ms(), this.leftMs) : 0);
    const firstMs = isOpenEnded ? nextMs() : ms;
    if (firstMs <= 0) throw timeout();

    let timer;
    let forget;
    try {
      return await new Promise((resolve, reject) => {
        const waitFor = (waitMs) => {
          if (waitMs <= 0) return reject(timeout());
          timer = setTimeout(() => waitFor(nextMs()), waitMs);
          if (this.isBackground) timer.unref?.();
        };
        waitFor(firstMs);
        forget = this.signal && onAbort(this.signal, () => reject(this.signal.reason));
        Promise.resolve(work()).then(resolve, reject);
      });
    } finally {
      clearTimeout(timer);
      forget?.();
    }
  }
}

// Semaphores by name. Calls get their turns in order.
export class Turns {
  #queues = new Map();

  // Returns the result of `work()`, which begins when fewer than `count` others run under this
  // name.
  async take(name, call, work, count = 1) {
    const queue = this.#queues.get(name) ?? { running: 0, waiting: new Set() };
    this.#queues.set(name, queue);
    let wake;
    try {
      if (queue.running < count) queue.running++;
      else {
        const turn = new Promise((resolve) => queue.waiting.add((wake = resolve)));
        await call.race(EARLIER_CALLS, () => turn);
      }
      return await work();
    } finally {
      if (!queue.waiting.delete(wake)) this.#pass(name, queue);
    }
  }

  #pass(name, queue) {
    const [next] = queue.waiting;
    if (queue.waiting.delete(next)) next();
    else if (--queue.running === 0) this.#queues.delete(name);
  }
}

const listeners = new WeakMap();

// Calls `listener` when `signal` is aborted, and returns a function that ends this. Node.js warns
// of a signal with eleven listeners of its own.
export function onAbort(signal, listener) {
  if (signal?.aborted) listener();
  else if (signal && !listeners.has(signal)) {
    listeners.set(signal, new Set());
    signal.addEventListener('abort', notify);
  }
  listeners.get(signal)?.add(listener);
  return () => listeners.get(signal)?.delete(listener);
}

function notify({ target }) {
  for (const listener of [...listeners.get(target)]) listener();
}

// Resolves after a time, or when `signal` is aborted.
export async function sleep(ms, signal) {
  let timer;
  let forget;
  await new Promise((resolve) => {
    timer = setTimeout(resolve, Math.max(ms, 0));
    forget = onAbort(signal, resolve);
  });
  clearTimeout(timer);
  forget();
}

export function checkTimeout(ms) {
  if (typeof ms === 'number' && ms > 0 && ms <= TIMEOUT_MS_MAX) return ms;
  throw new ShoalError(
    'config',
    `invalid timeoutMs ${ms}: it must be positive, and at most ${TIMEOUT_MS_MAX}`,
  );
}

// Returns the options of a method, which may have these names. A misspelled condition or lifetime
// must not pass unnoticed.
export function only(options, names = '', common = 'signal timeoutMs') {
  if (options === undefined) return {};

  const known = `${names} ${common}`.trim().split(' ');
  if (!isObject(options))
    throw new ShoalError(
      'config',
      `the options must be an object with some of: ${known.join(', ')}`,
    );
  const unknown = Object.keys(options).find((name) => !known.includes(name));
  if (unknown)
    throw new ShoalError('config', `unknown option \`${unknown}\`; expected ${known.join(', ')}`);
  return options;
}
