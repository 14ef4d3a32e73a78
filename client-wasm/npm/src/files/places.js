// Bounds the file calls that a client works on at once.
//
// Shape: a call with many requests keeps a *place* from its start to its end. In a burst, all calls
// would otherwise share the link, until each request took longer than its timeout. A file call has
// no deadline as a whole, so it waits as long as the requests of other file calls succeed.
// Units: milliseconds of `performance.now()`. Source: docs/design/requests.md#bursts-and-order.

import { neverSent } from '../http/call.js';

/** @import { Transport } from '../http/transport.js' */

// With one chunk each, they take 7 s at 10 Mbit/s, which is less than the default timeout.
const PLACES_COUNT = 32;

/** @type {WeakMap<Transport, number>} */
const servedAt = new WeakMap();

/**
 * Notes that a request of a file call has succeeded.
 * @param {Transport} transport
 */
export function noteServed(transport) {
  servedAt.set(transport, performance.now());
}

/**
 * Returns the result of `work()`, which begins when the call has a place.
 * @template T
 * @param {Transport} transport
 * @param {{ signal?: AbortSignal, timeoutMs?: number } | undefined} options
 * @param {() => Promise<T>} work
 * @returns {Promise<T>}
 */
export async function inPlace(transport, options, work) {
  let hasBegun = false;
  const begin = () => {
    hasBegun = true;
    return work();
  };

  for (;;) {
    const beganAt = performance.now();
    const wait = transport.begin(options);
    try {
      return await transport.turns.take('files', wait, begin, PLACES_COUNT);
    } catch (error) {
      if (hasBegun || wait.signal?.aborted) throw error;
      if ((servedAt.get(transport) ?? -Infinity) < beganAt) throw neverSent();
    }
  }
}
