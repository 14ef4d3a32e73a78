"""Delays the datagrams between the regions of a cluster on loopback. It needs no rights and no
kernel module.
"""

import asyncio
import socket
import threading


class Relays:
    """One relay for each node. `regions` gives the region of each node by its port; clients are in
    region 0.
    """

    def __init__(self, regions, round_trip_seconds):
        self.regions, self.delay = regions, round_trip_seconds / 2
        self.loop = asyncio.new_event_loop()
        self.ports = [self.relay(port) for port in regions]
        threading.Thread(target=self.loop.run_forever, daemon=True).start()

    def relay(self, port):
        """Starts the relay of a node, and returns the relay's port. Each sender gets a socket of
        its own towards the node.
        """
        backs = {}

        def forward(datagram, sender):
            delay = self.delay if self.regions.get(sender[1], 0) != self.regions[port] else 0
            if sender not in backs:
                backs[sender] = self.listen(
                    lambda response, _: self.loop.call_later(delay, front.sendto, response, sender)
                )
            self.loop.call_later(delay, backs[sender].sendto, datagram, ("127.0.0.1", port))

        front = self.listen(forward)
        return front.getsockname()[1]

    def listen(self, received):
        one = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        one.bind(("127.0.0.1", 0))
        self.loop.add_reader(one, lambda: received(*one.recvfrom(65_536)))
        return one
