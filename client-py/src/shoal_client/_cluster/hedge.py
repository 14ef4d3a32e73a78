"""Hedged requests: a request that is late also goes to a second node, and the first success wins.

Source: Dean and Barroso, "The Tail at Scale"; docs/design/requests.md#python-and-javascript.
Invariants: at most two attempts of a request are in flight. A write is not reported as refused
while its other attempt is in flight, because that one may be stored. An attempt that only waits for
a slow link is not hedged, because a second copy would share that link.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from .._calls import Call, Wait
from .attempt import Attempt, check_readiness
from .failure import VERDICTS, Failure
from .node import Node

if TYPE_CHECKING:
    from .retries import Retries

T = TypeVar("T")

#: A request is late after this many usual latencies of the second node.
DELAY_FACTOR = 3
DELAY_SECONDS_MIN = 0.02
#: The delay if the usual latency is unknown, or the request still waits for its connection.
DELAY_SECONDS_FIRST = 0.1
#: A node is silent if a check takes `DELAY_SECONDS_FIRST` longer than this many checks of another
#: node. That one may have had a connection, which saves up to three round trips.
SILENCE_FACTOR = 4
#: It gets this time instead if it has passed a check during the attempt. A full link drops packets,
#: and TCP repeats the first one of a connection after a second.
LOSS_SECONDS = 1.5
#: The budget: a tenth of the requests, and a reserve for a client whose calls are all stuck.
TOKENS_PER_REQUEST = 0.1
TOKENS_PER_SECOND = 10
TOKENS_MAX = 10


class HedgeBudget:
    """A token bucket, so that hedges do not double an overload. Threads share it without a lock,
    because a lost update costs at most one token.
    """

    def __init__(self) -> None:
        self._tokens: float = TOKENS_MAX
        self._refilled_at = time.monotonic()

    def note_request(self) -> None:
        self._tokens = min(self._tokens + TOKENS_PER_REQUEST, TOKENS_MAX)

    def take(self, now: float) -> bool:
        """Takes the token for one hedge, if there is one."""
        refill = (now - self._refilled_at) * TOKENS_PER_SECOND
        self._tokens = min(self._tokens + refill, TOKENS_MAX)
        self._refilled_at = now
        if self._tokens < 1:
            return False
        self._tokens -= 1
        return True


class Race(Generic[T]):
    """An attempt and its hedges. It reports each failure to `retries` as it happens."""

    def __init__(self, retries: Retries[T], first: Attempt, read: Callable[[Any], T]) -> None:
        self._retries = retries
        self._cluster = retries.cluster
        self._read = read
        self._running = [first]
        self._failures: list[Failure] = []
        #: When to consider a hedge, or its end. Most requests end before, and so never compute
        #: their delay.
        self._hedge_at = first.began + DELAY_SECONDS_MIN

    def run(self) -> Call[tuple[Node, T] | Failure]:
        """Returns the winner with its result, or else the failure that says most."""
        self._cluster.hedge_budget.note_request()
        try:
            while True:
                yield Wait(self._running, self._next_timer())
                now = time.monotonic()
                if result := self._collect(now):
                    return result
                for attempt in self._running:
                    yield from attempt.keep_checking()
                if now < self._hedge_at:
                    continue
                self._hedge_at = now + DELAY_SECONDS_MIN
                if len(self._running) == 1:
                    yield from self._consider_hedge(now)
                else:
                    self._keep_receiver(now)
        finally:
            for attempt in self._running:
                attempt.abandon()

    def _next_timer(self) -> float:
        return min(self._hedge_at, *[attempt.wakes_at for attempt in self._running])

    def _collect(self, now: float) -> tuple[Node, T] | Failure | None:
        """Handles the attempts that have ended. Returns the result of the race, if it is over."""
        for attempt in self._running.copy():
            attempt.check_expiry(now)
            if attempt.outcome is None:
                continue
            self._running.remove(attempt)

            result = self._cluster.conclude(attempt, self._read)
            if not isinstance(result, Failure):
                self._note_losers(attempt, now)
                return attempt.node, result

            self._retries.note_failure(attempt.node, result)
            self._failures.append(result)
            # The other attempt of a write may be stored, unless this refusal holds for both.
            if result.error.code in VERDICTS or (result.is_final and not attempt.request.is_write):
                return result

        if self._running:
            return None
        return max(self._failures, key=lambda failure: (failure.is_final, failure.pause_seconds))

    def _note_losers(self, winner: Attempt, now: float) -> None:
        for loser in self._running:
            if loser.began < winner.began:
                loser.node.breaker.note_lost_hedge(loser.began, now)

    def _keep_receiver(self, now: float) -> None:
        """Ends one attempt of a read once the other one is getting a long response."""
        receiver = next((attempt for attempt in self._running if attempt.is_receiving), None)
        if receiver is None or receiver.request.is_write:
            return
        self._note_losers(receiver, now)
        self._running.remove(receiver)
        self._running.pop().abandon()
        self._running.append(receiver)

    def _consider_hedge(self, now: float) -> Call[None]:
        """Begins a hedge if the running attempt is late. May put off the time to look again."""
        [late] = self._running
        node = self._cluster.balancer.choose_for_hedge(late.node, self._retries.failed)
        seconds = min(late.seconds, self._retries.deadline - now)
        if node is None or seconds <= 0:
            self._hedge_at = math.inf
            return

        delay = _delay(late, node)
        if now < late.waiting_since + delay:
            self._hedge_at = late.waiting_since + delay
            return

        if late.is_receiving or (late.is_large and not (yield from _is_silent(late, node))):
            return

        # A hedge from a node whose breaker is open needs no budget. It moves load and adds none.
        is_free = late.node.breaker.is_open and not node.breaker.is_open
        if not is_free and not self._cluster.hedge_budget.take(now):
            # The hedges of other calls may open the breaker at any moment.
            return

        # An attempt that has failed meanwhile may have changed how the request must be sent.
        hedge = self._cluster.begin_attempt(self._retries.request, node, seconds, late.deadline)
        self._running.append(hedge)


def _delay(late: Attempt, second: Node) -> float:
    usual = second.usual_latency.get(late.request.latency_class or "")
    if usual is None:
        return DELAY_SECONDS_FIRST
    least = DELAY_SECONDS_MIN if late.is_sent else DELAY_SECONDS_FIRST
    return max(DELAY_FACTOR * usual, least)


def _is_silent(late: Attempt, second: Node) -> Call[bool]:
    """Returns whether the node of a large request is known to respond much later than another one.
    A full link delays the checks of both.
    """
    own = late.node.readiness
    grace_seconds = LOSS_SECONDS if own.proven_at > late.began else DELAY_SECONDS_FIRST
    silent_seconds = time.monotonic() - own.asked_at - grace_seconds
    if own.is_confirmed or silent_seconds <= 0:
        return False

    yield from check_readiness(second, own.asked_at, late.seconds)
    other = second.readiness
    if not other.is_confirmed:
        return False
    return silent_seconds > SILENCE_FACTOR * (other.ready_at - other.asked_at)
