"""The checks of `/readyz` at one node. They tell a slow link from a silent node, while a large
request is on its way.

Units: seconds on the monotonic clock. Source: docs/design/requests.md#slow-links.
Threads share it without a lock. At worst, two of them check at once.
"""

from __future__ import annotations

import math


class Readiness:
    """The latest check of a node. All attempts at that node share it."""

    def __init__(self) -> None:
        self.asked_at = -math.inf
        #: When the node has last said that it is ready.
        self.ready_at = -math.inf
        #: When that check began. The node was ready at some later time.
        self.proven_at = -math.inf
        #: A time and not a flag, because a check can be cancelled, or lost in a fork.
        self._in_flight_until = -math.inf

    @property
    def is_confirmed(self) -> bool:
        """Whether the latest check has succeeded."""
        return self.ready_at >= self.asked_at

    def is_due(self, since: float, now: float) -> bool:
        """Returns whether no check is in flight, and none has begun since this time."""
        return now >= self._in_flight_until and self.asked_at < since

    def begin(self, now: float, seconds: float) -> None:
        self.asked_at = now
        self._in_flight_until = now + seconds

    def end(self, now: float, *, is_ready: bool) -> None:
        self._in_flight_until = now
        if is_ready:
            self.ready_at = now
            self.proven_at = self.asked_at
