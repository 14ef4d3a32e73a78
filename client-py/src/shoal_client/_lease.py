"""Leases on locks (docs/consistent.md#locks).

Invariant: the holder counts its lease from before it asked for it, so the lease ends here before it ends at any node.
"""

from __future__ import annotations

import random
import time
from typing import Any

from ._calls import RETRYABLE, Call, Cluster, Request, Sleep
from ._data import Address, Document, encode_json
from ._errors import ShoalError

#: Pause after an error that may pass.
AGAIN_SECONDS = 0.1
#: Longest mean pause between two attempts to acquire a lock.
WAIT_SECONDS_MAX = 1.0


class Lease:
    """A lock that this client has acquired.

    A process can stand still between a check of `is_held` and its next write. So pass `fence` with everything that the lock protects.
    """

    def __init__(self, cluster: Cluster, address: Address | str, seconds: float) -> None:
        #: The fencing token. It is greater than that of every earlier holder.
        self.fence = 0
        self._cluster, self._path, self._seconds = cluster, f"data/{Address.path_of(address)}", seconds
        self._until = 0.0

    @property
    def is_held(self) -> bool:
        """Whether this client can still be sure that it holds the lock. If not, the holder must stop working."""
        return time.monotonic() < self._until

    def _acquire(self, holder: Any, give_up_at: float) -> Call[bool]:
        """Makes one attempt. After a failure it pauses and returns `False`, or raises the error if the time is up."""
        try:
            requested_at = time.monotonic()
            self.fence = (yield from self._apply({"acquire": holder, "for_s": self._seconds}))["fence"]
            # A slow response has used up much of the lease.
            if time.monotonic() - requested_at > self._seconds / 2:
                requested_at = time.monotonic()
                yield from self._apply({"renew": self.fence})
        except ShoalError as error:
            if error.code not in {"held", "not_held", *RETRYABLE} or time.monotonic() >= give_up_at:
                raise
            pause = min(self._seconds / 10, WAIT_SECONDS_MAX) * random.uniform(0.5, 1.5)
            yield Sleep(max(0, min(pause, give_up_at - time.monotonic())))
            return False
        self._until = requested_at + self._seconds
        return True

    def _renewal_in(self) -> float:
        """Returns the seconds until a third of the lease has passed."""
        return max(0, self._until - self._seconds * 2 / 3 - time.monotonic())

    def _renew(self) -> Call[None]:
        requested_at = time.monotonic()
        try:
            yield from self._apply({"renew": self.fence})
        except ShoalError as error:
            if error.code in RETRYABLE:
                yield Sleep(AGAIN_SECONDS)
            else:
                self._until = 0
        else:
            self._until = requested_at + self._seconds if self.is_held else 0

    def _release(self) -> Call[bool]:
        """Returns whether the lease has lasted until now. If no node responds, the lock is free when the lease ends."""
        was_held, self._until = self.is_held, 0
        try:
            yield from self._apply({"release": self.fence})
        except ShoalError as error:
            return was_held and error.code != "not_held"
        return was_held

    def _lost(self) -> ShoalError:
        return ShoalError("not_held", f"the lease with fencing token {self.fence} has ended")

    def _apply(self, operation: Document) -> Call[Document]:
        return self._cluster.decide(Request("POST", self._path, body=encode_json(operation)), self._cluster.deadline())
