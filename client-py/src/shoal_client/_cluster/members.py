"""Learns the members of a cluster from `/shoal.json`, for a client with a `shoal://` URL.

Shape: calls start a refresh in the background once a minute, so an idle client sends nothing.
Source: docs/formats/web.md.
Invariants: the addresses of the URL stay. A learned address gets calls only after its member has
responded there, under the pinned CA. No member is learned twice.
"""

from __future__ import annotations

import time
from dataclasses import dataclass
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from .._calls import Call, Start, hold
from .._data import Json, decode_json, each
from .._errors import ShoalError
from .._http.messages import HttpResponse
from .attempt import Attempt
from .failure import MALFORMED
from .node import Node
from .request import Request

if TYPE_CHECKING:
    from .cluster import Cluster

REFRESH_SECONDS = 60
#: The next refresh if this one fails, or its event loop ends.
RETRY_SECONDS = 10
FETCH_SECONDS = 3


@dataclass(frozen=True)
class Member:
    """A node as `/shoal.json` lists it."""

    name: str
    region: str | None
    is_alive: bool
    #: `HOST:PORT`. The client may be unable to reach some, for example those inside a container.
    authorities: list[str]

    @staticmethod
    def of(document: Json) -> Member:
        authorities = [urlsplit(url).netloc for url in document["websocket"]]
        return Member(document["name"], document.get("region"), document["alive"], authorities)


class Members:
    """Keeps the nodes of the balancer up to date."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._balancer = cluster.balancer
        self._refresh_at = 0.0

    def refresh_if_due(self) -> Call[None]:
        now = time.monotonic()
        if now >= self._refresh_at:
            self._refresh_at = now + RETRY_SECONDS
            yield Start(self._refresh())

    def _refresh(self) -> Call[None]:
        # Each address of the URL is asked once for its name, or its node could be learned again.
        # Any other node is asked only if none of those has responded.
        members = None
        for node in sorted(self._balancer.nodes, key=_refresh_order):
            if node.name is None or members is None:
                members = (yield from _fetch(node)) or members
        if members is None:
            return

        yield from self._drop_outdated(members)
        names = {node.name for node in self._balancer.nodes}
        # The URL decides which regions the client uses.
        regions = {member.region for member in members if member.name in names}
        for member in members:
            if member.is_alive and member.region in regions and member.name not in names:
                yield Start(self._learn(member))
        self._refresh_at = time.monotonic() + REFRESH_SECONDS

    def _drop_outdated(self, members: list[Member]) -> Call[None]:
        """Drops the learned addresses that are no longer listed, or that the URL also has."""
        listed = {member.name: member.authorities for member in members}
        given = {node.name for node in self._balancer.nodes if not node.is_learned}

        def is_current(node: Node) -> bool:
            return node.name not in given and node.origin.authority in listed.get(
                node.name or "", []
            )

        release = yield from hold("nodes", time.monotonic() + FETCH_SECONDS)
        self._balancer.nodes = [
            node for node in self._balancer.nodes if not node.is_learned or is_current(node)
        ]
        release()

    def _learn(self, member: Member) -> Call[None]:
        """Adds the first address at which a member responds."""
        for authority in member.authorities:
            try:
                node = Node(f"https://{authority}", is_learned=True)
            except ShoalError:
                continue
            yield from _fetch(node)
            if node.name == member.name:
                break
        else:
            return

        if self._cluster.regions.are_named:
            yield from self._cluster.locator.measure(node)
        release = yield from hold("nodes", time.monotonic() + FETCH_SECONDS)
        if all(known.name != node.name for known in self._balancer.nodes):
            self._balancer.nodes = [*self._balancer.nodes, node]
        release()


def _refresh_order(node: Node) -> tuple[bool, bool, float]:
    return node.breaker.is_open, node.name is not None, node.last_turn


def _fetch(node: Node) -> Call[list[Member] | None]:
    """Returns the members that a node knows, and notes its name. It lists itself first."""
    outcome = yield from Attempt(Request("GET", "/shoal.json"), node, FETCH_SECONDS).perform()
    if not isinstance(outcome, HttpResponse) or not outcome.is_success:
        return None
    try:
        members = each(decode_json(outcome.body)["nodes"], Member.of)
        node.name = members[0].name
    except MALFORMED:
        return None
    return members
