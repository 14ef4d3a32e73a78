// The keys whose calls stay at one node. After a weak or sloppy write, other nodes may not yet find
// the value, or the number of the write in its session.

// Guess: by then the key's replicas have the write, unless one of them is still down. With less, a
// read can miss it. With more, the key goes longer without balancing and hedges.
const KEEP_MS = 60_000;
const KEYS_MAX = 10_000;

export class Affinity {
  // By address: the `node`, and the time `until` which it counts. The oldest comes first.
  #keys = new Map();

  add(at, node) {
    this.#keys.delete(at);
    this.#keys.set(at, { node, until: performance.now() + KEEP_MS });
    if (this.#keys.size > KEYS_MAX) this.#keys.delete(this.#keys.keys().next().value);
  }

  delete(at) {
    this.#keys.delete(at);
  }

  // Returns the node of the first address that has one.
  nodeOf(addresses = []) {
    for (const at of addresses) {
      const entry = this.#keys.get(at);
      if (entry && performance.now() < entry.until) return entry.node;
    }
    return undefined;
  }
}
