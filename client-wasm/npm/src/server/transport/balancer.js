// Chooses among nodes that are equally good by their region: round robin over those whose circuit
// breaker is closed.
//
// Shape: the calls that can share a batch all get the same node until the end of the current *turn*
// of the event loop.
// Invariant: if all breakers are open, all nodes count, so a request always gets one.
// Source: docs/design/requests.md#python-and-javascript.

export class Balancer {
  #health;
  #first;
  #next;
  // The place in the rotation of the batches of this turn.
  #ofTurn;

  // Clients begin at different nodes.
  constructor(health, nodesCount) {
    this.#health = health;
    this.#first = Math.floor(Math.random() * nodesCount);
    this.#next = this.#first;
  }

  // Returns the next node of the rotation.
  next(nodes, { mayShare }) {
    const closed = this.closed(nodes);
    const candidates = closed.length > 0 ? closed : nodes;
    const place = mayShare ? (this.#ofTurn ??= this.#next++) : this.#next++;
    return candidates[place % candidates.length];
  }

  // Returns one of these nodes for a hedge. That does not move the rotation, or the node after a
  // slow one would lose its place each time.
  second(nodes) {
    return nodes[this.#next % nodes.length];
  }

  endTurn() {
    this.#ofTurn = undefined;
  }

  // Returns the same node as long as it is healthy.
  steady(nodes) {
    const at = this.#first % nodes.length;
    const ordered = [...nodes.slice(at), ...nodes.slice(0, at)];
    return this.closed(ordered)[0] ?? this.next(nodes, { mayShare: false });
  }

  closed(nodes) {
    return nodes.filter((node) => !this.#health.breakerOf(node).isOpen);
  }
}
