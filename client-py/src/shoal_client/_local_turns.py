"""The queues in which the transactions of one client take turns on their keys.

Shape: each key has a queue. A ticket enters the queues of all its keys at once, and has its turn
when it is first in all of them. So all queues agree on the order, and there is no deadlock. There
is no timer: a transaction that waits for a key or claims it removes a holder whose turn has lapsed.
Invariants: no guarantee rests on a turn, because commits check versions. No empty queue is kept.
Units: seconds on the monotonic clock. Source: docs/design/transactions.md.
"""

from __future__ import annotations

import math
import threading
import time
from collections import OrderedDict
from collections.abc import Callable, Collection

#: A turn lapses after this time, so that a slow or nested function does not block the others for
#: long. Nodes use the same time.
TURN_SECONDS = 1.0


class LocalTurns:
    """The queues of all keys that are in use. Threads and event loops can share them."""

    def __init__(self) -> None:
        self.mutex = threading.RLock()
        self.queues: dict[str, OrderedDict[TurnTicket, None]] = {}

    def first_of(self, key: str) -> TurnTicket | None:
        return next(iter(self.queues.get(key, ())), None)

    def remove_lapsed(self, keys: Collection[str]) -> float:
        """Ends the lapsed turns on these keys. Returns the earliest time at which another one can
        lapse.
        """
        now = time.monotonic()
        earliest = now + TURN_SECONDS
        with self.mutex:
            for key in keys:
                if holder := self.first_of(key):
                    if holder.lapses_at <= now:
                        holder.release()
                    else:
                        earliest = min(earliest, holder.lapses_at)
        return earliest


class TurnTicket:
    """The place of one transaction in the queues of its keys. It begins without any."""

    def __init__(self, turns: LocalTurns) -> None:
        self.turns = turns
        self.keys: set[str] = set()
        self.is_granted = False
        self.has_left = False
        self.lapses_at = math.inf
        #: Called from any thread after a grant. Set it, and then check `is_granted` again.
        self.wake: Callable[[], object] | None = None

    def enqueue(self, keys: Collection[str]) -> None:
        """Enters the queues of these keys. Unless the ticket is new, those must be empty."""
        with self.turns.mutex:
            self.keys.update(keys)
            for key in keys:
                self.turns.queues.setdefault(key, OrderedDict())[self] = None
            self._grant_if_first()

    def keep_for(self, keys: Collection[str]) -> bool:
        """Stops the lapse of the turn, if it is still held and covers these keys."""
        with self.turns.mutex:
            is_held = not self.has_left and time.monotonic() < self.lapses_at
            if not (is_held and self.keys.issuperset(keys)):
                return False
            self.lapses_at = math.inf
            return True

    def start_lapse(self) -> None:
        self.lapses_at = time.monotonic() + TURN_SECONDS

    def release(self) -> None:
        """Ends the turn or the wait. Further calls do nothing."""
        turns = self.turns
        with turns.mutex:
            self.has_left = True
            for key in self.keys:
                queue = turns.queues.get(key)
                if queue is not None:
                    queue.pop(self, None)
                    if not queue:
                        del turns.queues[key]
            for key in self.keys:
                if successor := turns.first_of(key):
                    successor._grant_if_first()

    def _grant_if_first(self) -> None:
        if self.is_granted or any(self.turns.first_of(key) is not self for key in self.keys):
            return
        self.is_granted = True
        if wake := self.wake:
            wake()
