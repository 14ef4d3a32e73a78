"""The circuit breaker of one node.

Shape: a closed breaker lets requests through. An open one lets one probe through after each pause,
and the pause doubles each time. A probe that succeeds in good time closes it.
Units: seconds on the monotonic clock.
Threads share it without a lock. At worst, two of them probe at once.
"""

from __future__ import annotations

PAUSE_FIRST_SECONDS = 1.0
#: The same as in the JavaScript client, whose probes must come before an idle connection is closed.
PAUSE_MAX_SECONDS = 7.0
#: One lost hedge can be chance. This many, with no response in between, open the breaker.
LOST_HEDGES_MAX = 2
#: So do this many slow round trips in a row.
SLOW_ROUND_TRIPS_MAX = 3


class CircuitBreaker:
    """Lets requests avoid a node that has failed, or is much slower than the others."""

    def __init__(self) -> None:
        self.is_open = False
        #: Whether it is open because of a failure, and not only because the node is slow.
        self.has_failed = False
        self.probe_at = 0.0
        self._opened_at = 0.0
        self._pause = PAUSE_FIRST_SECONDS
        self._responded_at = 0.0
        self._lost_hedges_count = 0
        self._slow_count = 0
        self._slow_at = 0.0

    def is_probe_due(self, now: float) -> bool:
        return self.is_open and now >= self.probe_at

    def begin_probe(self, now: float) -> None:
        self._pause = min(2 * self._pause, PAUSE_MAX_SECONDS)
        self.probe_at = now + self._pause

    def note_failure(self, now: float) -> None:
        self.has_failed = True
        self._open(now)

    def note_success(self, began: float, now: float) -> None:
        """Notes that a request has succeeded, and was not slow."""
        self._note_response(now)
        self._slow_count = 0
        # A request from before the opening says nothing about the node's recovery.
        if began >= self._opened_at:
            self.close()
            self._pause = PAUSE_FIRST_SECONDS

    def note_slow_success(self, began: float, now: float) -> None:
        self._note_response(now)
        # Concurrent requests share their delays, so they count as one round trip.
        if began < self._slow_at:
            return
        self._slow_at = now
        self._slow_count += 1
        if self._slow_count >= SLOW_ROUND_TRIPS_MAX:
            self._open(now)

    def note_lost_hedge(self, began: float, now: float) -> None:
        """Notes that another node has served a request first, although it got it later."""
        if self._responded_at > began:
            # The node has served other requests meanwhile, so it does not hang.
            return self.note_slow_success(began, now)
        self._lost_hedges_count += 1
        if self._lost_hedges_count >= LOST_HEDGES_MAX:
            self._open(now)

    def close(self) -> None:
        self.is_open = False
        self.has_failed = False

    def _note_response(self, now: float) -> None:
        self._responded_at = now
        self._lost_hedges_count = 0

    def _open(self, now: float) -> None:
        if not self.is_open:
            self.is_open = True
            self._opened_at = now
            self.probe_at = now + self._pause
