"""The bodies that a client has in flight. Many medium ones fill a slow link as a large one does.

Source: docs/design/requests.md#slow-links.
"""

from __future__ import annotations

from .request import Request

#: Three seconds at 350 kbit/s. A lower limit would delay the hedges of more services.
BACKLOG_BYTES = 128 * 1024
#: All calls in flight together cannot make a backlog with bodies up to this size.
TINY_BYTES_MAX = 1024


class Uploads:
    """Threads share it, so each change is one operation."""

    def __init__(self) -> None:
        self._bytes: dict[object, int] = {}

    def add(self, call: object, request: Request) -> None:
        if len(request.body) > TINY_BYTES_MAX:
            self._bytes[call] = len(request.body)

    def remove(self, call: object) -> None:
        self._bytes.pop(call, None)

    def is_large(self, request: Request) -> bool:
        """Returns whether a request can take long on a slow link, alone or beside the others."""
        # A lease cannot wait for that.
        if len(request.body) <= TINY_BYTES_MAX or request.lease_seconds:
            return False
        return not request.is_small or sum(self._bytes.copy().values()) > BACKLOG_BYTES
