"""Tests the timing of leases in virtual time, without nodes."""

import heapq
import itertools
import math
import unittest
from collections.abc import Callable
from typing import Any
from unittest import mock

from shoal_client import Lease
from shoal_client._calls import (
    Admit,
    Await,
    Call,
    Join,
    LeavePlace,
    Lock,
    Sleep,
    Start,
    WaitForTurn,
)
from shoal_client._cluster.attempt import Attempt
from shoal_client._cluster.cluster import Cluster
from shoal_client._http.messages import HttpResponse

RENEWED = HttpResponse(200, {"content-type": "application/json"}, b'{"version": 1, "fence": 1}')


def time_of_loss(seconds: float, timeout: float, delay: Callable[[Attempt], float]) -> float | None:
    """Holds a lock for five leases. Once it is acquired, each response takes `delay` seconds, and
    other calls hold all they can.
    """
    now, order = 0.0, itertools.count()
    losses: list[float] = []
    cluster = Cluster("http://a,http://b,http://c", None, timeout)
    cluster.regions.are_named = False
    lease = Lease(cluster, "core/locks/key", seconds, lambda: losses.append(now))
    due: list[tuple[float, int, Call[None], Any]] = []

    def resume(call: Call[None], after: float, result: Any = None) -> None:
        heapq.heappush(due, (now + after + 1e-9, next(order), call, result))

    resume(lease._keep(None, 0, lambda: None), 0)
    with mock.patch("time.monotonic", lambda: now):
        while now < 5 * seconds and not losses:
            now, _, call, result = heapq.heappop(due)
            try:
                step = call.send(result)
            except StopIteration:
                continue
            assert not isinstance(step, Admit | Await | Join | WaitForTurn)
            if isinstance(step, Start):
                resume(step.call, 0)
                resume(call, 0)
            elif isinstance(step, Sleep):
                resume(call, step.seconds)
            elif isinstance(step, LeavePlace):
                resume(call, 0)
            elif isinstance(step, Lock):
                resume(call, math.inf if lease.fence else 0, lambda: None)
            else:
                [attempt] = step.attempts
                after = delay(attempt) if lease.fence else 0
                if now + after < step.until:
                    attempt.finish(RENEWED)
                resume(call, min(after, step.until - now))
        assert lease.is_held != bool(losses)
    return losses[0] if losses else None


class Timing(unittest.TestCase):
    def test_a_lease_outlasts_a_hanging_node_and_dropped_connections_whatever_the_timeout(
        self,
    ) -> None:
        def delay(attempt: Attempt) -> float:
            responds = attempt.node.origin.host != hanging and attempt.request.needs_new_connection
            return 0.01 if responds else math.inf

        for seconds, timeout, hanging in itertools.product([1, 10, 600], [1, 10, 300], "abc"):
            self.assertIsNone(time_of_loss(seconds, timeout, delay), (seconds, timeout, hanging))

    def test_a_slow_renewal_counts_although_further_ones_have_begun(self) -> None:
        self.assertIsNone(time_of_loss(10, 1, lambda _: 3.5))

    def test_a_holder_that_is_cut_off_is_told_a_tenth_of_the_lease_before_its_end(self) -> None:
        self.assertAlmostEqual(time_of_loss(10, 300, lambda _: math.inf) or 0, 9, places=3)
