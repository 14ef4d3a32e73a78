"""The sequence slots of a client's commits.

An idempotency key, by which nodes recognize a repeated commit, is a slot's name and a timestamp
(the *stamp*). A node keeps the outcome of the latest commit of each slot. A commit takes the lowest
free slot, so the records grow with the commits that are open at once, and not with their total.
Invariant: a slot has one open commit, and its stamps increase.
Source: docs/design/conditional-writes.md#idempotency-keys.
"""

from __future__ import annotations

import heapq
import itertools
import secrets
import threading
import time
from collections.abc import Generator
from contextlib import contextmanager

from .._errors import ShoalError


class Slots:
    """A pool that threads can share. No other process may use it."""

    def __init__(self) -> None:
        self._mutex = threading.RLock()
        #: A heap. Each slot has its number, its name, and its latest stamp.
        self._free: list[tuple[int, str, int]] = []
        self._numbers = itertools.count()

    @contextmanager
    def idempotency_key(self) -> Generator[str, None, None]:
        """Holds a slot during one commit.

        After an unknown outcome or a cancellation, the slot is never used again. The commit may
        still be open or be repeated, and a later one in its slot would erase the outcome.
        """
        with self._mutex:
            if self._free:
                number, name, stamp = heapq.heappop(self._free)
            else:
                number, name, stamp = next(self._numbers), secrets.token_hex(8), 0
        stamp = max(stamp + 1, time.time_ns() // 1000)

        try:
            yield f"{name}:{stamp}"
        except ShoalError as error:
            if error.code != "unknown":
                self._give_back(number, name, stamp)
            raise
        self._give_back(number, name, stamp)

    def _give_back(self, number: int, name: str, stamp: int) -> None:
        with self._mutex:
            heapq.heappush(self._free, (number, name, stamp))
