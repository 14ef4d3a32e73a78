// Decides when a call on keys may begin its work.
//
//   waiting for its keys --> waiting for a place --> admitted
//
// Order: each key has a queue of the calls that write it. A call enters the queues of all its keys
// at once, and goes on when it is first in all of them. So all queues agree on the order, and there
// is no deadlock.
// Bursts: each keyspace has a limited number of *places*. If all calls of a burst began at once,
// each would make its first request before any made its last, and none would end in time.
// Invariant: a call that waits for a key holds no place, so a busy key delays no other one.
// Units: milliseconds of `performance.now()`. Source: docs/design/requests.md#bursts-and-order.

import { Arrivals } from './arrivals.js';
import { neverSent } from './call.js';
import { REQUESTS_MAX, keyspaceOf } from './transport.js';

/** @import { Call } from './call.js' */

// A call with a further place would only wait for the attempts in flight, at a higher cost than
// here.
export const PLACES_COUNT = REQUESTS_MAX;
// The weight of the latest call in the usual duration.
const LATEST_WEIGHT = 1 / 16;
// A call that has waited begins only if it has this many usual durations left, or half of its time.
const DURATIONS_LEFT_MIN = 2;

/**
 * @typedef {object} Demand
 * @property {string[]} addresses The keys of the call. The first one names its keyspace.
 * @property {string[]} [written] Those of them that it writes.
 * @property {() => Error} [whenBusy] Makes its error, if earlier writes keep those to the end.
 */

/** @type {WeakMap<object, Admission>} */
const admissions = new WeakMap();

/**
 * Returns the admission of a transport, which all entry points of a page share.
 * @param {object} transport
 */
export function admissionOf(transport) {
  const admission = admissions.get(transport) ?? new Admission();
  admissions.set(transport, admission);
  return admission;
}

class Admission {
  /** @type {Map<string, Queue>} By address. No empty queue is kept. */
  #writers = new Map();
  /** @type {Map<string, Places>} By keyspace, while one of its places is taken. */
  #places = new Map();
  /** @type {Set<string>} The keyspaces in which a waiting call may find a place. */
  #changed = new Set();
  /** @type {Map<number, Arrivals>} Those of the running code, by their timeout. */
  #arrivals = new Map();

  /**
   * Returns the result of `work()`, which begins when the call is admitted.
   * @template T
   * @param {Demand} demand
   * @param {Call} call
   * @param {() => Promise<T>} work
   * @returns {Promise<T>}
   */
  async run({ addresses, written = [], whenBusy = neverSent }, call, work) {
    const ticket = new Ticket(call, keyspaceOf(addresses[0] ?? ''), new Set(written));
    this.#enqueue(ticket);
    try {
      if (!ticket.places) {
        const errorIfLate = ticket.busyKeysCount > 0 ? whenBusy : neverSent;
        await this.#arrivalsWith(call.ms).wait(ticket);
        call.signal?.throwIfAborted();
        if (!ticket.places) throw errorIfLate();
      }
      call.leavePlace = () => {
        this.#leavePlace(ticket);
        this.#admitWaiting();
      };
      return await work();
    } finally {
      this.#leaveKeys(ticket);
      this.#leavePlace(ticket);
      this.#admitWaiting();
    }
  }

  /** @param {number} ms */
  #arrivalsWith(ms) {
    const open = this.#arrivals.get(ms);
    if (open) return open;

    const arrivals = new Arrivals();
    this.#arrivals.set(ms, arrivals);
    queueMicrotask(() => {
      this.#arrivals.delete(ms);
      arrivals.begin(ms);
    });
    return arrivals;
  }

  /** @param {Ticket} ticket */
  #enqueue(ticket) {
    for (const key of ticket.keys) {
      const queue = this.#writers.get(key) ?? new Queue();
      this.#writers.set(key, queue);
      if (queue.first) ticket.busyKeysCount++;
      queue.push(ticket);
    }
    if (ticket.busyKeysCount === 0) this.#waitForPlace(ticket);
    this.#admitWaiting();
  }

  /** @param {Ticket} ticket */
  #waitForPlace(ticket) {
    const places = this.#places.get(ticket.keyspace) ?? new Places();
    this.#places.set(ticket.keyspace, places);
    places.waiting.push(ticket);
    this.#changed.add(ticket.keyspace);
  }

  #admitWaiting() {
    // The loop also visits the keyspaces that it adds.
    for (const keyspace of this.#changed) {
      this.#changed.delete(keyspace);
      const places = this.#places.get(keyspace);
      if (!places) continue;

      while (places.takenCount < PLACES_COUNT) {
        const ticket = places.waiting.shift();
        if (!ticket) break;
        // A late call would only end with an unknown outcome, and make the next one late, too. It
        // leaves the queues, and fails at its deadline.
        if (places.isInTime(ticket.call)) places.admit(ticket);
        else this.#leaveKeys(ticket);
      }
      if (places.takenCount === 0) this.#places.delete(keyspace);
    }
  }

  /** @param {Ticket} ticket */
  #leaveKeys(ticket) {
    if (ticket.hasLeft) return;
    const held = [...ticket.keys].filter((key) => this.#writers.get(key)?.first === ticket);
    ticket.hasLeft = true;
    for (const key of held) {
      const next = this.#writers.get(key)?.first;
      if (!next) this.#writers.delete(key);
      else if (--next.busyKeysCount === 0) this.#waitForPlace(next);
    }
  }

  /** @param {Ticket} ticket */
  #leavePlace(ticket) {
    ticket.places?.free(ticket);
    this.#changed.add(ticket.keyspace);
  }
}

// One call in the queues.
class Ticket {
  // The number of its keys for which an earlier call is ahead.
  busyKeysCount = 0;
  hasLeft = false;
  /** @type {Places | undefined} Set while it has a place. */
  places;
  admittedAt = 0;
  /** @type {(() => void) | undefined} */
  wake;

  /**
   * @param {Call} call
   * @param {string} keyspace
   * @param {Set<string>} keys
   */
  constructor(call, keyspace, keys) {
    this.call = call;
    this.keyspace = keyspace;
    this.keys = keys;
  }
}

// The places of one keyspace.
class Places {
  takenCount = 0;
  waiting = new Queue();
  // How long calls have lately kept their places.
  #usualMs = 0;

  /** @param {Call} call */
  isInTime(call) {
    return call.leftMs >= Math.min(DURATIONS_LEFT_MIN * this.#usualMs, call.ms / 2);
  }

  /** @param {Ticket} ticket */
  admit(ticket) {
    this.takenCount++;
    ticket.places = this;
    ticket.admittedAt = performance.now();
    ticket.wake?.();
  }

  /** @param {Ticket} ticket */
  free(ticket) {
    this.takenCount--;
    ticket.places = undefined;
    this.#usualMs += LATEST_WEIGHT * (performance.now() - ticket.admittedAt - this.#usualMs);
  }
}

/** @typedef {{ ticket: Ticket, next?: Link }} Link */

// Tickets in the order of their arrival, without those that have left. It is a linked list, because
// taking the first member of a large `Set` again and again takes quadratic time.
class Queue {
  /** @type {Link | undefined} */
  #head;
  /** @type {Link | undefined} */
  #tail;

  get first() {
    while (this.#head?.ticket.hasLeft) this.#head = this.#head.next;
    return this.#head?.ticket;
  }

  /** @param {Ticket} ticket */
  push(ticket) {
    const link = { ticket };
    if (this.#head && this.#tail) this.#tail.next = link;
    else this.#head = link;
    this.#tail = link;
  }

  shift() {
    const ticket = this.first;
    this.#head = this.#head?.next;
    return ticket;
  }
}
