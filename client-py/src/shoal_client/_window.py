"""Runs a few calls at once, and returns their results in order. This module does no I/O.

Shape: each call has a thread or a task of its own, so it goes on while the application works on an
earlier result. A call that nobody waits for ends by its timeout at the latest.
Invariant: at most `CALLS_MAX` calls run or keep a result. Source: docs/formats/files.md.
"""

from __future__ import annotations

import time
from collections import deque
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

from ._calls import Call, Join, Start
from ._errors import ShoalError

T = TypeVar("T")

#: Enough to overlap the client's hashing, the network and the nodes' syncs. For chunks, each one
#: costs 256 KiB of memory.
CALLS_MAX = 4
#: Calls run side by side only while they take less than this part of the timeout. On a slow link
#: they would share the bandwidth, and time out together.
QUICK_PART = 0.05


@dataclass
class Running(Generic[T]):
    """A call in a window. When it has ended, it has a result or an error."""

    started: Any = None
    results: tuple[T, ...] = ()
    error: Exception | None = None


class Window(Generic[T]):
    """Its user adds a call while it `has_room`, and otherwise takes a result."""

    def __init__(self, timeout: float) -> None:
        self._quick_seconds = QUICK_PART * timeout
        self._running: deque[Running[T]] = deque()
        self._is_quick = False

    @property
    def is_empty(self) -> bool:
        return not self._running

    @property
    def has_room(self) -> bool:
        return len(self._running) < (CALLS_MAX if self._is_quick else 1)

    def add(self, call: Call[T]) -> Call[None]:
        """Begins a call."""
        running: Running[T] = Running()
        running.started = yield Start(self._run(call, running))
        self._running.append(running)

    def take(self) -> Call[T]:
        """Waits for the oldest call. Returns its result, or raises its error."""
        running = self._running.popleft()
        yield Join(running.started)
        if not running.results:
            raise running.error or ShoalError("config", "the client is closed")
        return running.results[0]

    def make_room(self) -> Call[None]:
        """Waits until a call can be added. Drops the results, and raises the first error."""
        while not self.has_room:
            yield from self.take()

    def finish(self) -> Call[None]:
        """Waits for all calls. Drops the results, and raises the first error."""
        while self._running:
            yield from self.take()

    def discard(self) -> Call[None]:
        """Waits for all calls, and drops their errors, too."""
        while self._running:
            yield Join(self._running.popleft().started)

    def _run(self, call: Call[T], running: Running[T]) -> Call[None]:
        began = time.monotonic()
        try:
            running.results = ((yield from call),)
        except Exception as error:
            running.error = error
        self._is_quick = time.monotonic() - began < self._quick_seconds
