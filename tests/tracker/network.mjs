// The network of one device: a SOCKS5 proxy (RFC 1928) that reaches only this machine, and can cut
// connections.
//
// The offline mode of a browser leaves open sockets alone. Behind a proxy, browsers use WebSockets
// instead of WebTransport.

import { once } from 'node:events';
import { connect, createServer } from 'node:net';
import { pipeline } from 'node:stream/promises';

const NO_AUTHENTICATION = Buffer.of(5, 0);
const SUCCEEDED = Buffer.of(5, 0, 0, 1, 0, 0, 0, 0, 0, 0);
const IPV4 = 1;

export async function network() {
  const portOf = new Map();
  let isCut = () => false;

  async function carry(socket) {
    await once(socket, 'data');
    socket.write(NO_AUTHENTICATION);
    const [request] = await once(socket, 'data');
    const host =
      request[3] === IPV4 ? request.subarray(4, -2).join('.') : String(request.subarray(5, -2));
    const port = request.readUInt16BE(request.length - 2);
    socket.write(SUCCEEDED);
    if (host !== '127.0.0.1' || isCut(port)) return socket.end();

    portOf.set(socket, port);
    socket.on('close', () => portOf.delete(socket));
    await pipeline(socket, connect({ port, host, noDelay: true }), socket);
  }

  const server = createServer({ noDelay: true }, (socket) =>
    carry(socket.on('error', () => {})).catch(() => socket.destroy()),
  );
  await once(server.listen(0, '127.0.0.1').unref(), 'listening');
  return {
    port: server.address().port,
    // Ends and refuses the connections to these ports, by default to all.
    cut(ports) {
      isCut = (port) => !ports || ports.includes(port);
      for (const [socket, port] of portOf) if (isCut(port)) socket.destroy();
    },
    restore() {
      isCut = () => false;
    },
  };
}
