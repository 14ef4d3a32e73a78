"""Bounds the file calls that a client works on at once. This module does no I/O.

Shape: a call with many requests keeps a *place* from its start to its end. In a burst, all calls
would otherwise share the link, until each request took longer than its timeout. A file call has no
deadline as a whole, so it waits as long as the requests of other file calls succeed.
Units: seconds on the monotonic clock. Source: docs/design/requests.md#bursts-and-order.
"""

from __future__ import annotations

import math
import time

from ._calls import Call, Lock, never_sent

#: With one chunk each, they take 7 s at 10 Mbit/s, which is less than the default timeout.
PLACES_COUNT = 32


class FilePlaces:
    """The places of one client."""

    def __init__(self, timeout: float) -> None:
        self._timeout = timeout
        self._served_at = -math.inf

    def take(self) -> Call[None]:
        """Waits for a place. The client frees it at the end of the call."""
        while True:
            began = time.monotonic()
            if (yield Lock("files", self._timeout, PLACES_COUNT)):
                return
            if self._served_at < began:
                raise never_sent()

    def note_served(self) -> None:
        """Notes that a request of a file call has succeeded."""
        self._served_at = time.monotonic()
