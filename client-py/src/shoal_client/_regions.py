"""The order in which a client uses the regions of its URLs, and the writes that it must still read
after a move. This module does no I/O.

Shape: the named region comes first, and then the others by their round trips. A region that has
failed a request which another one then served is *left*: it comes last until it has been healthy
for a minute.
Source: docs/design/regions.md#clients.
"""

from __future__ import annotations

import math
import threading
import time
from collections import OrderedDict
from collections.abc import Sequence
from typing import Literal, NamedTuple

from ._cluster.node import Node
from ._data import Json
from ._errors import ShoalError

#: The regions in which a request needs its quorum: the client's, most, or all of the keyspace's.
Level = Literal["local", "global", "each"]

#: Round trips that differ by less are equal, and the order of the URLs decides.
MARGIN_SECONDS = 0.01
RETURN_SECONDS = 60
#: A request turns to the next region after this many nodes. A third silent one would leave it a
#: tenth of its time.
FAILURES_MAX = 2
#: Reads name the latest write to this many keys, for this long.
WRITTEN_KEYS_MAX = 10_000
WRITTEN_SECONDS = 600
#: Keys in one batch of the reads that bring writes to another region.
REPAIRED_KEYS_MAX = 250


class OwnWrite(NamedTuple):
    """The latest write to a key."""

    context: str
    until: float
    #: The regions that have it, or in which a call has reported that it may be missing.
    regions: set[str]


class Regions:
    """What a client knows of the regions. Threads share it, so each change is one operation on a
    dict, or holds `lock`.
    """

    def __init__(self, preferred: str | None, failover: bool) -> None:
        self.preferred, self.failover = preferred, failover
        #: Whether the application or a node has named a region; `None` until a node has responded.
        self.are_named = True if preferred else None
        #: By node: its region and its round trip in seconds.
        self.measured: dict[Node, tuple[str, float]] = {}
        #: By node: the region of its latest response.
        self.responded: dict[Node, str] = {}
        self.ranking: dict[str, None] = {preferred: None} if preferred else {}
        self.left_until: dict[str, float] = {}
        self.written: OrderedDict[str, OwnWrite] = OrderedDict()
        #: By region: when the last write that it has acknowledged is forgotten.
        self.written_until: dict[str, float] = {}
        #: The `until` of the newest write that has left `written`, by its keyspace and its
        #: `regions`.
        self.forgotten: dict[tuple[str, frozenset[str]], float] = {}
        self.lock = threading.Lock()

    def of(self, node: Node) -> str:
        """Returns the region of a node; empty if it is unknown."""
        return self.measured.get(node, ("", 0))[0]

    def serving(self, node: Node) -> str:
        """Returns the region that serves a node's URL now. A load balancer can change it."""
        return self.responded.get(node) or self.of(node)

    def reaches(self, area: Sequence[str]) -> bool:
        """Returns whether a node in one of these regions has responded."""
        return any(region in area for region, _ in self.measured.copy().values())

    def rank(self) -> None:
        """Orders the regions that were measured. Without failover, a new one comes last."""
        measured = self.measured.copy()
        least = min((seconds for _, seconds in measured.values()), default=0)
        nodes = sorted(
            measured, key=lambda node: (max(measured[node][1], least + MARGIN_SECONDS), node.number)
        )
        kept = [region for region in self.ranking if region == self.preferred or not self.failover]
        self.ranking = dict.fromkeys(filter(None, [*kept, *map(self.of, nodes)]))

    def choose(self, nodes: Sequence[Node], settings: Json, failed: Sequence[Node]) -> Node:
        """Returns the best node for a keyspace with these settings, after attempts at `failed`.
        Among equals it is the first of `nodes`. Raises if none is allowed.
        """
        area, ranking = settings.get("regions", []), [*self.ranking]
        allowed = area if settings.get("confined") else []
        if not self.failover and not settings.get("consistent"):
            if self.preferred and self._knows_all(nodes) and not self.reaches([self.preferred]):
                raise ShoalError(
                    "config", f"none of the client's URLs leads to the region {self.preferred}"
                )
            allowed = [region for region in ranking if region in area][:1] or allowed
        if not (usable := [node for node in nodes if not allowed or self.of(node) in allowed]):
            code = "wrong_region" if self._knows_all(nodes) else "connect"
            raise ShoalError(
                code, f"none of the client's URLs leads to a node in {' or '.join(allowed)}"
            )

        # Most important first: failures of the node, failures of its region, whether the region
        # lacks the keyspace, whether it was left, and its rank.
        def cost(node: Node) -> tuple[float, ...]:
            region = self.of(node)
            rounds = sum(self.of(other) == region for other in failed) // FAILURES_MAX
            rank = ranking.index(region) if region in ranking else math.inf
            return failed.count(node), rounds, region not in area, self.is_left(region), rank

        return min(usable, key=cost)

    def _knows_all(self, nodes: Sequence[Node]) -> bool:
        return all(node in self.measured for node in nodes)

    def is_left(self, region: str) -> bool:
        return time.monotonic() < self.left_until.get(region, -math.inf)

    def leave(self, region: str) -> None:
        self.left_until[region] = time.monotonic() + RETURN_SECONDS

    def served(self, node: Node, failed: Sequence[Node]) -> None:
        """Stays in the region of a node that has served a request after other regions have failed
        it.
        """
        for region in {*map(self.of, failed)} - {self.of(node), ""}:
            self.leave(region)
            self.left_until.pop(self.of(node), None)

    def note(self, address: str, response: Json, is_write: bool, region: str = "") -> None:
        """Remembers the context of a write in a region, and forgets one that is lost. A write that
        fallback nodes hold is left out, because no read asks those.
        """
        if response.get("code") in ("context_lost", "context_invalid", "context_mismatch"):
            with self.lock:
                self.written.pop(address, None)
        elif (
            self.are_named and is_write and response.get("fallbacks") == 0 and "context" in response
        ):
            with self.lock:
                if (earlier := self.written.pop(address, None)) and region not in earlier.regions:
                    self._forget(address, earlier)
                until = self.written_until[region] = time.monotonic() + WRITTEN_SECONDS
                self.written[address] = OwnWrite(response["context"], until, {region})
                if len(self.written) > WRITTEN_KEYS_MAX:
                    self._forget(*self.written.popitem(last=False))

    def fetched(self, address: str, context: str | None, region: str) -> None:
        """Notes that a quorum read with this context has succeeded in a region."""
        if (own := self.written.get(address)) and own.context == context:
            own.regions.add(region)

    def _forget(self, address: str, own: OwnWrite) -> None:
        key = address.split("/")[0], frozenset(own.regions)
        self.forgotten[key] = max(own.until, self.forgotten.get(key, own.until))

    def incomplete_in(self, region: str) -> set[str]:
        """Returns the keyspaces with forgotten writes that a region may lack."""
        with self.lock:
            while self.written and next(iter(self.written.values())).until <= time.monotonic():
                self._forget(*self.written.popitem(last=False))
            return {name for name, regions in self.forgotten if region not in regions}

    def confirm(self, keyspaces: set[str]) -> None:
        """Notes that all regions have responded. They are reachable, so forgotten writes older than
        `WRITTEN_SECONDS` count as delivered."""
        with self.lock:
            self.forgotten = {
                key: until
                for key, until in self.forgotten.items()
                if key[0] not in keyspaces or time.monotonic() < until
            }

    def accept_missing(self, keyspaces: set[str], region: str) -> None:
        """Lets reads go on with what a region has, because the application gets `stale`."""
        with self.lock:
            self.forgotten = {
                key: until
                for key, until in self.forgotten.items()
                if key[0] not in keyspaces or region in key[1]
            }
            for address, own in self.written.items():
                if address.split("/")[0] in keyspaces:
                    own.regions.add(region)

    def drop(self, keyspace: str) -> None:
        """Drops the writes to a keyspace that is gone."""
        with self.lock:
            self.forgotten = {
                key: until for key, until in self.forgotten.items() if key[0] != keyspace
            }
            self.written = OrderedDict(
                item for item in self.written.items() if not item[0].startswith(f"{keyspace}/")
            )

    def own_write(self, address: str, name: str) -> dict[str, str]:
        """Returns the context of the latest write to a key as the header or member `name`, if there
        is one.
        """
        own = self.written.get(address)
        return {name: own.context} if own and time.monotonic() < own.until else {}

    def missing_in(self, region: str, scope: str, below: bool) -> list[tuple[str, OwnWrite]]:
        """Returns the writes to a keyspace, a collection or (with `below`) a subtree that a region
        may lack, with their addresses.
        """
        separators = ("/", "%3A", "%2F") if below else ("/",)
        now, prefixes = (
            time.monotonic(),
            tuple(scope.rstrip("/") + separator for separator in separators),
        )
        if all(
            other == region or until <= now for other, until in self.written_until.copy().items()
        ):
            return []
        return [
            (at, own)
            for at, own in self.written.copy().items()
            if region not in own.regions and now < own.until and at.startswith(prefixes)
        ]
