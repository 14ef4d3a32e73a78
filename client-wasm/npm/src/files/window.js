// Runs a few requests for chunks at once, and returns their results in order.
//
// Shape: the user of a window adds work while it `hasRoom`, and otherwise takes a result. Work that
// nobody waits for ends by its timeout at the latest.
// Invariant: at most `AT_ONCE_MAX` pieces of work run or keep a result.
// Source: docs/formats/files.md.

// Enough to overlap the client's hashing, the network and the nodes' syncs. Each one costs 256 KiB
// of memory.
const AT_ONCE_MAX = 4;
// Requests run side by side only while they take less than this part of the timeout. On a slow link
// they would share the bandwidth, and time out together.
const QUICK_PART = 0.05;

/** @template T */
export class Window {
  /** @type {Promise<T>[]} The oldest comes first. */
  #running = [];
  #isQuick = false;
  #quickMs;

  /** @param {number} timeoutMs */
  constructor(timeoutMs) {
    this.#quickMs = QUICK_PART * timeoutMs;
  }

  get isEmpty() {
    return this.#running.length === 0;
  }

  get hasRoom() {
    return this.#running.length < (this.#isQuick ? AT_ONCE_MAX : 1);
  }

  /** @param {Promise<T>} work It has just begun. */
  add(work) {
    const beganAt = performance.now();
    const noteEnd = () => (this.#isQuick = performance.now() - beganAt < this.#quickMs);
    // This also handles a failure that comes before its turn, which would end a process of Node.js.
    work.then(noteEnd, noteEnd);
    this.#running.push(work);
  }

  // Resolves to the result of the oldest work, or fails with its error.
  take() {
    return this.#running.shift();
  }

  // Waits for all work, and drops its results and errors.
  async discard() {
    await Promise.allSettled(this.#running.splice(0));
  }
}
