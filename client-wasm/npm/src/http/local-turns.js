// The queues in which the transactions of one client take turns on their keys.
//
// Shape: each key has a queue. A *ticket* enters the queues of all its keys at once, and has its
// turn when it is first in all of them. So all queues agree on the order, and there is no deadlock.
// Invariants: no guarantee rests on a turn, because commits check versions. No empty queue is kept.
// Source: docs/design/transactions.md.

// A turn lapses after this time, so that a slow or nested function does not block the others for
// long. Nodes use the same time.
export const TURN_MS = 1000;

export class LocalTurns {
  // By key: its tickets, in the order of their arrival.
  #queues = new Map();

  // Whether a ticket holds this key, or waits for it.
  isBusy(key) {
    return this.#queues.has(key);
  }

  // Returns a new ticket. Its promise `granted` resolves when it has its turn.
  enqueue(keys) {
    const ticket = { keys: new Set(), hasLeft: false };
    ticket.granted = new Promise((resolve) => (ticket.grant = resolve));
    this.extend(ticket, keys);
    this.#grantIfFirst(ticket);
    return ticket;
  }

  // Adds keys to a ticket. Unless the ticket is new, they must not be busy.
  extend(ticket, keys) {
    for (const key of keys) {
      ticket.keys.add(key);
      if (!this.#queues.has(key)) this.#queues.set(key, new Set());
      this.#queues.get(key).add(ticket);
    }
  }

  // Ends the turn or the wait of a ticket. Further calls do nothing.
  leave(ticket) {
    if (ticket.hasLeft) return;
    ticket.hasLeft = true;
    for (const key of ticket.keys) {
      const queue = this.#queues.get(key);
      queue.delete(ticket);
      if (queue.size === 0) this.#queues.delete(key);
      else this.#grantIfFirst(this.#firstOf(key));
    }
  }

  #grantIfFirst(ticket) {
    if ([...ticket.keys].every((key) => this.#firstOf(key) === ticket)) ticket.grant();
  }

  #firstOf(key) {
    const [first] = this.#queues.get(key);
    return first;
  }
}
