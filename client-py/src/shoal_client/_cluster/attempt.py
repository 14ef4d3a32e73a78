"""One attempt: a request at one node, for a limited time. It travels alone or in a batch.

Shape: an attempt ends after a silence of its `seconds`, or at its `deadline`. Bytes that move end a
silence. A client cannot see the bytes of its request arrive, so for a large request, the node's
responses to `/readyz` do, too. Source: docs/design/requests.md#slow-links.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING

from .._calls import Call, Start, Wait
from .._data import Json
from .._http.exchange import Exchange
from .._http.messages import HttpResponse, TransportError
from .node import Node
from .request import Request

if TYPE_CHECKING:
    from .batch import Batch

#: The checks of a node within the longest silence of an attempt. The rest of that time is for their
#: round trip, which is long on a full link.
CHECKS_COUNT = 10


@dataclass(slots=True)
class ItemResult:
    """The line of a batch's response that belongs to one attempt."""

    document: Json
    #: The headers of the whole response.
    headers: dict[str, str]


Outcome = HttpResponse | ItemResult | TransportError


class Attempt:
    """A call creates it and yields it in a `Wait`. The client sends it, and calls `finish`."""

    __slots__ = (
        "batch",
        "began",
        "deadline",
        "exchange",
        "is_batched",
        "is_large",
        "is_submitted",
        "node",
        "on_abandon",
        "on_finish",
        "outcome",
        "query",
        "request",
        "seconds",
    )

    def __init__(
        self, request: Request, node: Node, seconds: float, deadline: float | None = None
    ) -> None:
        self.request = request
        self.query = request.query()
        self.node = node
        self.seconds = seconds
        self.began = time.monotonic()
        self.deadline = self.began + seconds if deadline is None else deadline
        self.outcome: Outcome | None = None

        # The client sets the rest.
        self.is_submitted = False
        self.is_batched = False
        #: Whether it can take long on a slow link (`Uploads`), or shares a batch with one that can.
        self.is_large = False
        self.batch: Batch | None = None
        self.exchange: Exchange | None = None
        self.on_finish: Callable[[], object] | None = None
        self.on_abandon: Callable[[], object] | None = None

    @property
    def is_sent(self) -> bool:
        return self.exchange is not None and self.exchange.sent_at is not None

    @property
    def waiting_since(self) -> float:
        """When the request left. The time for a new connection is no part of a node's latency."""
        if self.exchange is None or self.exchange.sent_at is None:
            return self.began
        return self.exchange.sent_at

    @property
    def is_receiving(self) -> bool:
        """Whether a result is in the middle of arriving on its connection."""
        if self.batch:
            return self.batch.is_receiving
        return self.exchange is not None and self.exchange.head is not None

    @property
    def expires_at(self) -> float:
        alive_at = self.exchange.active_at if self.exchange else self.began
        if self.is_large:
            alive_at = max(alive_at, self.node.readiness.ready_at)
        # A write that cannot be repeated gets its few `seconds` even just before the deadline.
        return max(self.began + self.seconds, min(alive_at + self.seconds, self.deadline))

    @property
    def wakes_at(self) -> float:
        """When it may have expired, or needs `keep_checking`."""
        # Its batch may turn out to be large.
        if self.is_large or (self.is_batched and not self.is_sent):
            return min(self.expires_at, time.monotonic() + self.seconds / CHECKS_COUNT)
        return self.expires_at

    def keep_checking(self) -> Call[None]:
        """Checks the node of a large request that is in flight, if that is due."""
        if self.is_large and self.outcome is None:
            since = time.monotonic() - self.seconds / CHECKS_COUNT
            yield from check_readiness(self.node, since, self.seconds)

    def finish(self, outcome: Outcome) -> None:
        """Sets the outcome, unless there is one."""
        if self.outcome is None:
            self.outcome = outcome
            if self.on_finish:
                self.on_finish()

    def abandon(self) -> None:
        """Stops waiting for the outcome. A request that was sent may still take effect."""
        if self.outcome is not None:
            return
        if self.is_sent:
            self.outcome = TransportError("timeout", "no response in time", may_have_arrived=True)
        else:
            self.outcome = TransportError("connect", "no connection in time")
        if self.on_abandon:
            self.on_abandon()

    def check_expiry(self, now: float) -> None:
        if self.outcome is None and now >= self.expires_at:
            self.abandon()

    def perform(self) -> Call[Outcome]:
        """Sends the request, and waits for its outcome."""
        try:
            while self.outcome is None:
                yield Wait([self], self.wakes_at)
                self.check_expiry(time.monotonic())
                yield from self.keep_checking()
            return self.outcome
        finally:
            self.abandon()


def check_readiness(node: Node, since: float, seconds: float) -> Call[None]:
    """Begins a check that may take `seconds`, unless one is in flight, or has begun since this
    time.
    """
    now = time.monotonic()
    if node.readiness.is_due(since, now):
        node.readiness.begin(now, seconds)
        yield Start(_ask_readiness(node, seconds))


def _ask_readiness(node: Node, seconds: float) -> Call[None]:
    outcome = yield from Attempt(Request("GET", "/readyz"), node, seconds).perform()
    # A proxy may not pass this path on. Its refusal is then the best sign that there is.
    is_ready = isinstance(outcome, HttpResponse) and outcome.status < 500
    node.readiness.end(time.monotonic(), is_ready=is_ready)
