// TCP proxies on loopback whose connections share one link of limited bandwidth.

import { once } from 'node:events';
import { connect, createServer } from 'node:net';

const TICK_MS = 10;
const PACKET_BYTES = 1460;

/** @import { AddressInfo, Server, Socket } from 'node:net' */

// One direction of the link. Its connections take turns, packet by packet.
class Direction {
  bytesCount = 0;
  /** @type {Map<Socket, Socket>} The destination of each source. */
  flows = new Map();

  // The bytes that may pass now. It is negative after a packet that was larger.
  #credit = 0;

  /** @param {number} bytes The share of one tick. */
  pass(bytes) {
    this.#credit = Math.min(this.#credit, 0) + bytes;
    // The loop also visits the flows that it moves to the end.
    for (const [from, to] of this.flows) {
      if (this.#credit <= 0) return;
      const packet = from.read(Math.min(PACKET_BYTES, from.readableLength));
      if (!packet) continue;
      to.write(packet);
      this.bytesCount += packet.length;
      this.#credit -= packet.length;
      this.flows.delete(from);
      this.flows.set(from, to);
    }
  }
}

export class NarrowLink {
  up = new Direction();
  down = new Direction();
  /** @type {Server[]} */
  #servers = [];
  #timer;

  /** @param {number} bitsPerSecond The rate of each direction. It can be changed later. */
  constructor(bitsPerSecond) {
    this.bitsPerSecond = bitsPerSecond;
    this.#timer = setInterval(() => {
      const bytes = (this.bitsPerSecond / 8) * (TICK_MS / 1000);
      this.up.pass(bytes);
      this.down.pass(bytes);
    }, TICK_MS);
  }

  /**
   * Returns a port that leads to this one.
   * @param {number} port
   */
  async to(port) {
    const server = createServer((near) => {
      const far = connect(port, '127.0.0.1');
      carry(this.up, near, far);
      carry(this.down, far, near);
    });
    this.#servers.push(server);
    await once(server.listen(0, '127.0.0.1'), 'listening');
    return /** @type {AddressInfo} */ (server.address()).port;
  }

  close() {
    clearInterval(this.#timer);
    for (const server of this.#servers) server.close();
    for (const socket of [...this.up.flows.keys(), ...this.down.flows.keys()]) socket.destroy();
  }
}

/**
 * @param {Direction} direction
 * @param {Socket} from
 * @param {Socket} to
 */
function carry(direction, from, to) {
  direction.flows.set(from, to);
  from.setNoDelay();
  from.on('error', () => {});
  from.on('close', () => {
    direction.flows.delete(from);
    to.destroySoon();
  });
}
