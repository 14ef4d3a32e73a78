"""One attempt: a request at one node, for a limited time. It travels alone or in a batch."""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from dataclasses import dataclass

from .._calls import Call, Wait
from .._data import Json
from .._http.exchange import Exchange
from .._http.messages import HttpResponse, TransportError
from .node import Node
from .request import Request

#: While bytes keep moving, an attempt may take this many times its `seconds`, but it does not
#: go on beyond the `deadline` of its call.
EXTENSION_MAX = 3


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
        "began",
        "deadline",
        "exchange",
        "is_batched",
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
        self, request: Request, node: Node, seconds: float, deadline: float = math.inf
    ) -> None:
        self.request = request
        self.query = request.query()
        self.node = node
        self.seconds = seconds
        self.deadline = deadline
        self.began = time.monotonic()
        self.outcome: Outcome | None = None

        # The client sets the rest.
        self.is_submitted = False
        self.is_batched = False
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
    def expires_at(self) -> float:
        # In a batch, moving bytes may be the results of other items, so they do not extend this
        # one.
        if self.exchange is None or self.is_batched:
            return self.began + self.seconds
        silent_until = self.exchange.active_at + self.seconds
        extended_until = min(self.began + EXTENSION_MAX * self.seconds, self.deadline)
        # A write that cannot be repeated gets its few `seconds` even just before the deadline.
        return max(self.began + self.seconds, min(silent_until, extended_until))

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
                yield Wait([self], self.expires_at)
                self.check_expiry(time.monotonic())
            return self.outcome
        finally:
            self.abandon()
