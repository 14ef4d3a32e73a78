"""Tests the timing of leases in virtual time, without nodes."""

import heapq
import itertools
import math
import unittest
from collections.abc import Callable
from typing import Any
from unittest import mock

import httpx

from shoal_client import Lease
from shoal_client._calls import Await, Call, Cluster, Lock, Sleep, Start


def time_of_loss(
    seconds: float, timeout: float, delay: Callable[[httpx.Request], float]
) -> float | None:
    """Holds a lock for five leases. Once it is acquired, each response takes `delay` seconds, and
    other calls hold all they can.
    """
    now, order = 0.0, itertools.count()
    losses: list[float] = []
    cluster = Cluster("http://a,http://b,http://c", None, timeout)
    cluster.regions.are_named = False
    cluster.node = 0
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
            assert not isinstance(step, Await)
            if isinstance(step, Start):
                resume(step.call, 0)
                resume(call, 0)
            elif isinstance(step, Sleep):
                resume(call, step.seconds)
            elif isinstance(step, Lock):
                resume(call, math.inf if lease.fence else 0, lambda: None)
            elif (after := delay(step.request) if lease.fence else 0) < (
                limit := step.request.extensions["timeout"]["read"]
            ):
                resume(
                    call,
                    after,
                    httpx.Response(200, json={"version": 1, "fence": 1}, request=step.request),
                )
            else:
                resume(call, limit, httpx.ReadTimeout("silence", request=step.request))
        assert lease.is_held != bool(losses)
    return losses[0] if losses else None


class Timing(unittest.TestCase):
    def test_a_lease_outlasts_a_hanging_node_and_dropped_connections_whatever_the_timeout(
        self,
    ) -> None:
        def delay(request: httpx.Request) -> float:
            return (
                0.01
                if request.url.host != hanging and request.headers.get("Connection") == "close"
                else math.inf
            )

        for seconds, timeout, hanging in itertools.product([1, 10, 600], [1, 10, 300], "abc"):
            self.assertIsNone(time_of_loss(seconds, timeout, delay), (seconds, timeout, hanging))

    def test_a_slow_renewal_counts_although_further_ones_have_begun(self) -> None:
        self.assertIsNone(time_of_loss(10, 1, lambda _: 3.5))

    def test_a_holder_that_is_cut_off_is_told_a_tenth_of_the_lease_before_its_end(self) -> None:
        self.assertAlmostEqual(time_of_loss(10, 300, lambda _: math.inf) or 0, 9, places=3)
