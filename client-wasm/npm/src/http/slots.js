// The sequence slots of a client's commits.
//
// An idempotency key, by which nodes recognize a repeated commit, is a slot's name and a timestamp
// (the *stamp*). A node keeps the outcome of the latest commit of each slot. A commit takes the
// lowest free slot, so the records grow with the commits that are open at once, and not with their
// total.
// Invariant: a slot has one open commit, and its stamps increase.
// Source: docs/design/conditional-writes.md#idempotency-keys.

import { newSlot } from './transport.js';

export class Slots {
  #names = [];
  #isOpen = [];
  #stamp = 0;

  // Returns the result of `send(idempotencyKey)`.
  async use(send) {
    const free = this.#isOpen.indexOf(false);
    const index = free === -1 ? this.#isOpen.length : free;
    this.#isOpen[index] = true;
    this.#names[index] ??= newSlot();
    this.#stamp = Math.max(this.#stamp + 1, Date.now() * 1000);
    try {
      return await send(`${this.#names[index]}:${this.#stamp}`);
    } catch (error) {
      // The application may repeat this commit. A later one in its slot would erase the outcome.
      if (error?.code === 'unknown') this.#names[index] = undefined;
      throw error;
    } finally {
      this.#isOpen[index] = false;
    }
  }
}
