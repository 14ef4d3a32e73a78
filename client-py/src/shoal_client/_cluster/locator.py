"""Finds out which region each node is in and how far it is, and checks nodes in the background.

Source: docs/design/regions.md#clients.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import TYPE_CHECKING

from .._calls import Call, Sleep, Start, hold
from .._errors import ShoalError
from .._http.messages import HttpResponse
from .attempt import Attempt
from .node import Node
from .request import Request

if TYPE_CHECKING:
    from .cluster import Cluster

#: Longest wait for the round trips of all nodes, and how often they are looked for.
MEASURE_SECONDS = 1.5
MEASURE_POLL_SECONDS = 0.025
#: The time between two checks of the nodes and regions that have failed.
CHECK_SECONDS = 10
#: A probe waits this long for a request that can be hedged. Then `/readyz` takes its place.
PROBE_WAIT_SECONDS = 1


class Locator:
    """Fills `Regions` with measurements."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._regions = cluster.regions
        self._balancer = cluster.balancer
        self._check_at = 0.0

    def locate(self, address: str, deadline: float) -> Call[None]:
        """Learns the regions of the nodes and of a keyspace, before any of its data is sent."""
        if address and self._regions.are_named is None:
            yield from self._cluster.settings_of(address, deadline)
        if not self._regions.are_named:
            return
        if self._check_at <= time.monotonic():
            yield from self._check_regions(deadline)
        if not address:
            return

        settings = yield from self._cluster.settings_of(address, deadline)
        # Other URLs than shoal:// may be proxies, which the client must not pass.
        may_add_nodes = self._cluster.pin and settings.get("confined")
        if may_add_nodes and not self._regions.reaches(settings["regions"]):
            yield from self._find_nodes(address.split("/")[0], settings["regions"], deadline)

    def measure(self, node: Node) -> Call[None]:
        """Notes the region and the round trip of a node. The first of two requests opens the
        connection.
        """
        for _ in range(2):
            began = time.monotonic()
            response = yield from _ask(node, "/healthz")
            if response is None or "shoal-region" not in response.headers:
                return
            round_trip = time.monotonic() - began
            self._regions.measured[node] = response.headers["shoal-region"], round_trip

    def probe_overdue(self) -> Call[None]:
        """Probes the nodes with open breakers by `/readyz`. Usually a request that can be hedged is
        the probe, but the application may make none.
        """
        now = time.monotonic()
        for node in self._balancer.nodes:
            if node.breaker.is_probe_due(now - PROBE_WAIT_SECONDS):
                node.breaker.begin_probe(now)
                yield Start(_close_if_ready(node))

    def _check_regions(self, deadline: float) -> Call[None]:
        release = yield from hold("regions", deadline)
        now = time.monotonic()
        if self._check_at <= now:
            for region in filter(self._regions.is_left, [*self._regions.left_until]):
                yield Start(self._check_region(region))
            # Only the first measurement is waited for.
            yield from self._measure_all(now if self._check_at else deadline)
            self._check_at = now + CHECK_SECONDS
        release()

    def _check_region(self, region: str) -> Call[None]:
        """Delays the return to a region unless one of its nodes is ready."""
        for node in self._balancer.nodes:
            if self._regions.of(node) == region:
                response = yield from _ask(node, "/readyz")
                if response and response.is_success:
                    return
        self._regions.leave(region)

    def _measure_all(self, deadline: float) -> Call[None]:
        """Measures the nodes that have never responded. Waits for them for at most half of the time
        that is left.
        """
        now = time.monotonic()
        until = min(now + MEASURE_SECONDS, (now + deadline) / 2)
        pending = [node for node in self._balancer.nodes if node not in self._regions.measured]

        def measure_pending(node: Node) -> Call[None]:
            yield from self.measure(node)
            pending.remove(node)

        for node in pending.copy():
            yield Start(measure_pending(node))
        while pending and time.monotonic() < until:
            yield Sleep(MEASURE_POLL_SECONDS)
        self._regions.rank()

    def _find_nodes(self, keyspace: str, area: Sequence[str], deadline: float) -> Call[None]:
        """Adds the nodes of a confined keyspace. Other nodes name them when they refuse a listing,
        which carries no data.
        """
        release = yield from hold("area", deadline)
        try:
            if self._regions.reaches(area):
                return
            listing = Request("GET", f"/v1/data/{keyspace}/", {"limit": 1})
            try:
                yield from self._cluster.request(listing, deadline, bool)
            except ShoalError as error:
                yield from self._add_nodes(error.problem.get("addresses", []), deadline)
            yield from self._measure_all(deadline)
        finally:
            release()

    def _add_nodes(self, authorities: list[str], deadline: float) -> Call[None]:
        release = yield from hold("nodes", deadline)
        known = {node.origin.authority for node in self._balancer.nodes}
        added = [Node(f"https://{one}") for one in dict.fromkeys(authorities) if one not in known]
        self._balancer.nodes = [*self._balancer.nodes, *added]
        release()


def _close_if_ready(node: Node) -> Call[None]:
    response = yield from _ask(node, "/readyz")
    # A proxy may not pass this path on. Then only a real request can tell.
    if response and response.status < 500:
        node.breaker.close()


def _ask(node: Node, path: str) -> Call[HttpResponse | None]:
    outcome = yield from Attempt(Request("GET", path), node, MEASURE_SECONDS).perform()
    return outcome if isinstance(outcome, HttpResponse) else None
