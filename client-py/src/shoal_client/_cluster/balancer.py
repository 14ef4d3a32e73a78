"""Spreads attempts over the nodes of a region, by round robin.

Shape: `Regions` chooses the region. Within it, the node that has waited longest is next, and nodes
with an open circuit breaker come last.
Invariant: a breaker only changes the order, so the client never shuts out all nodes.
"""

from __future__ import annotations

import time
from collections import OrderedDict
from collections.abc import Sequence
from contextlib import suppress

from .._data import Json
from .._regions import Regions
from .attempt import Attempt
from .node import Node

#: A response is slow if it takes this many times the usual latency of another node, and at least
#: this long.
SLOW_FACTOR = 4
SLOW_SECONDS_MIN = 0.03
#: Few replicas have a weak or sloppy write at first, so calls on its key stay at its node: for this
#: long, and for this many keys.
STICKY_SECONDS = 60
STICKY_KEYS_MAX = 10_000


class Balancer:
    """The nodes of a client. Threads share it, so `nodes` is replaced and never changed."""

    def __init__(self, nodes: list[Node], regions: Regions) -> None:
        self.nodes = nodes
        self._regions = regions
        #: By address: the node of the latest write, and when the key may leave it.
        self._sticky: OrderedDict[str, tuple[Node, float]] = OrderedDict()

    def choose(
        self,
        settings: Json,
        failed: Sequence[Node],
        preferred: Node | None = None,
        may_probe: bool = False,
    ) -> Node:
        """Returns the node for a keyspace with these settings, after attempts at `failed`. The
        caller advances the round robin with `Node.take_turn`. `preferred` is left only if it fails,
        not if it is slow.
        """
        now = time.monotonic()

        # Nodes that have not failed this request come first. Then: the preferred node, one that is
        # due for a probe, the healthy ones, and those with an open breaker.
        def order(node: Node) -> tuple[int, int, float]:
            breaker = node.breaker
            if node is preferred and not breaker.has_failed:
                rank = 0
            elif not breaker.is_open:
                rank = 2
            elif may_probe and breaker.is_probe_due(now):
                rank = 1
            else:
                rank = 3
            return failed.count(node), rank, node.last_turn

        if self._regions.are_named:
            node = self._regions.choose(sorted(self.nodes, key=order), settings, failed)
        else:
            node = min(self.nodes, key=order)

        if may_probe and node.breaker.is_probe_due(now):
            node.breaker.begin_probe(now)
        return node

    def choose_for_hedge(self, late: Node, failed: Sequence[Node]) -> Node | None:
        """Returns another node of the same region, if one is left."""
        candidates = [node for node in self._peers_of(late) if node not in failed]
        return min(
            candidates, key=lambda node: (node.breaker.is_open, node.last_turn), default=None
        )

    def note_success(self, attempt: Attempt) -> None:
        """Takes the latency of an attempt into account."""
        now = time.monotonic()
        node = attempt.node
        latency_class = attempt.request.latency_class
        if latency_class is None:
            return node.breaker.note_success(attempt.began, now)

        seconds = now - attempt.waiting_since
        node.note_latency(latency_class, seconds)
        if self._is_slow(node, latency_class, seconds):
            node.breaker.note_slow_success(attempt.began, now)
        else:
            node.breaker.note_success(attempt.began, now)

    def stick(self, address: str, node: Node) -> None:
        """Keeps the calls on a key at a node, because others may not see its latest write."""
        self._sticky.pop(address, None)
        self._sticky[address] = node, time.monotonic() + STICKY_SECONDS
        if len(self._sticky) > STICKY_KEYS_MAX:
            with suppress(KeyError):
                self._sticky.popitem(last=False)

    def unstick(self, address: str) -> None:
        self._sticky.pop(address, None)

    def sticky_node(self, address: str) -> Node | None:
        found = self._sticky.get(address)
        if found is None:
            return None
        node, until = found
        return node if time.monotonic() < until else None

    def _is_slow(self, node: Node, latency_class: str, seconds: float) -> bool:
        """Compares a node with the others. If all are overloaded, none is slow."""
        if seconds < SLOW_SECONDS_MIN:
            return False
        return any(
            seconds > SLOW_FACTOR * peer.usual_latency.get(latency_class, seconds)
            for peer in self._peers_of(node)
            if not peer.breaker.is_open
        )

    def _peers_of(self, node: Node) -> list[Node]:
        region = self._regions.of(node)
        return [
            peer for peer in self.nodes if peer is not node and self._regions.of(peer) == region
        ]
