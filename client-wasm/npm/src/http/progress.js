// Tells an attempt on a slow link from one at a silent node.
//
// Shape: an attempt goes on while there are signs of life. The bytes of its response are such
// signs. A client cannot see the bytes of its request arrive, so for a large request, the node's
// responses to `/readyz` count, too.
// Units: milliseconds of `performance.now()`. Source: docs/design/requests.md#slow-links.

// A longer body takes noticeably longer to send. In characters, or in bytes.
export const SMALL_LENGTH_MAX = 16 * 1024;
// The checks of a node within the longest silence of an attempt. The rest of that time is for their
// round trip, which is long on a full link.
const CHECKS_COUNT = 10;

// The latest check of a node. All attempts at that node share it.
export class Readiness {
  askedAt = -Infinity;
  // When the node has last said that it is ready.
  readyAt = -Infinity;
  // When that check began. The node was ready at some later time.
  provenAt = -Infinity;
  #isAsking = false;
  #ask;

  /** @param {(ms: number) => Promise<boolean>} ask Resolves to whether the node is ready. */
  constructor(ask) {
    this.#ask = ask;
  }

  /**
   * Begins a check that may take `ms`, unless one is in flight, or has begun since this time.
   * @param {number} since
   * @param {number} ms
   */
  async check(since, ms) {
    if (this.#isAsking || this.askedAt >= since) return;
    this.#isAsking = true;
    this.askedAt = performance.now();
    if (await this.#ask(ms)) {
      this.readyAt = performance.now();
      this.provenAt = this.askedAt;
    }
    this.#isAsking = false;
  }
}

// The signs of life of one HTTP request.
export class Progress {
  // Whether a result is in the middle of arriving.
  isReceiving = false;
  beganAt = performance.now();
  #movedAt = this.beganAt;

  /** @param {Readiness} [readiness] That of the node, if the request is large. */
  constructor(readiness) {
    this.readiness = readiness;
  }

  // Notes that bytes of the response have arrived.
  noteReceived() {
    this.isReceiving = true;
    this.#movedAt = performance.now();
  }

  /**
   * Returns how long to wait before asking again; at most 0 after a silence of `ms`. Keeps checking
   * the node of a large request.
   * @param {number} ms
   */
  waitMs(ms) {
    const { readiness } = this;
    const now = performance.now();
    if (!readiness) return this.#movedAt + ms - now;

    // Most large requests end before their first check.
    const pauseMs = ms / CHECKS_COUNT;
    if (now - this.#movedAt > pauseMs / 2) this.keepChecking(ms);
    return Math.min(Math.max(this.#movedAt, readiness.readyAt) + ms - now, pauseMs);
  }

  /**
   * Checks the node of a large request, if that is due.
   * @param {number} ms The longest silence.
   */
  keepChecking(ms) {
    this.readiness?.check(performance.now() - ms / CHECKS_COUNT, ms);
  }
}

/**
 * Returns the body of a response as an object with `text`, and tells `progress` of its bytes.
 * @param {Response} response
 * @param {Progress} [progress]
 */
export function observed(response, progress) {
  progress?.noteReceived();
  // A response of server/transport/node-fetch.js has no stream, and tells `progress` itself.
  if (!progress || !response.body?.pipeThrough) return response;
  const observer = new TransformStream({
    transform(chunk, queue) {
      progress.noteReceived();
      queue.enqueue(chunk);
    },
  });
  return new Response(response.body.pipeThrough(observer));
}
