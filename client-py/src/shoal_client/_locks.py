"""The named locks with which the calls of one client take turns.

Shape: a call queues a ticket, and waits in its own way until `wake` is called. So threads, and
tasks of several event loops, can wait for the same name.
Invariant: the tickets of a name are granted in the order of their arrival.
"""

from __future__ import annotations

import threading
from collections import OrderedDict
from collections.abc import Callable


class Locks:
    """The queues of all names that are in use."""

    def __init__(self) -> None:
        self.mutex = threading.RLock()
        self.holders: dict[str, set[Ticket]] = {}
        self.waiters: dict[str, OrderedDict[Ticket, None]] = {}


class Ticket:
    """The place of one call in the queue of a name, which `count` calls can hold at once."""

    __slots__ = ("_count", "_locks", "_name", "is_granted", "wake")

    def __init__(self, locks: Locks, name: str, count: int) -> None:
        self._locks = locks
        self._name = name
        self._count = count
        self.is_granted = False
        #: Called from any thread after a grant. Set it, and then check `is_granted` again.
        self.wake: Callable[[], object] | None = None

    def enqueue(self) -> None:
        locks = self._locks
        with locks.mutex:
            holders = locks.holders.setdefault(self._name, set())
            if len(holders) < self._count:
                holders.add(self)
                self.is_granted = True
            else:
                locks.waiters.setdefault(self._name, OrderedDict())[self] = None

    def give_up_waiting(self) -> None:
        """Leaves the queue unless the ticket is granted. `is_granted` then no longer changes."""
        with self._locks.mutex:
            if not self.is_granted:
                self._leave()

    def release(self) -> None:
        """Leaves the queue, or passes the name on. Further calls do nothing."""
        with self._locks.mutex:
            successor = self._leave()
        if successor and (wake := successor.wake):
            wake()

    def _leave(self) -> Ticket | None:
        holders = self._locks.holders.get(self._name)
        waiters = self._locks.waiters.get(self._name)
        if holders is None:
            return None

        successor = None
        if self in holders:
            holders.remove(self)
            if waiters:
                successor, _ = waiters.popitem(last=False)
                holders.add(successor)
                successor.is_granted = True
        elif waiters:
            waiters.pop(self, None)

        if not holders:
            del self._locks.holders[self._name]
            self._locks.waiters.pop(self._name, None)
        return successor
