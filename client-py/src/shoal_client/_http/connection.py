"""One HTTP connection, and the pool of idle ones.

Invariants: a connection carries one request at a time. An idle connection belongs to no thread and
no event loop.
"""

from __future__ import annotations

import socket
import time
from collections import deque
from contextlib import suppress

import httptools

from .messages import HttpResponse, Origin
from .streams import Io, Stream

#: Nodes close a connection that was idle for 9 s, and a request must not cross that.
IDLE_SECONDS_MAX = 5


class ResponseReader:
    """Collects what httptools finds in the bytes of a connection."""

    def __init__(self) -> None:
        self.parser = httptools.HttpResponseParser(self)
        self.reset()

    def reset(self) -> None:
        """Prepares for the next response."""
        #: The response without its body, once its headers have arrived.
        self.response: HttpResponse | None = None
        self.chunks: list[bytes] = []
        self.is_complete = False
        self.keeps_alive = False
        self._headers: dict[str, str] = {}

    def on_message_begin(self) -> None:
        if self.is_complete:
            raise ValueError("a response without a request")

    def on_header(self, name: bytes, value: bytes) -> None:
        self._headers[name.decode("latin-1").lower()] = value.decode("latin-1")

    def on_headers_complete(self) -> None:
        status = self.parser.get_status_code()
        # An informational response, such as 103, precedes the real one.
        if status >= 200:
            self.response = HttpResponse(status, self._headers)
        self._headers = {}

    def on_body(self, chunk: bytes) -> None:
        self.chunks.append(chunk)

    def on_message_complete(self) -> None:
        self.is_complete = self.response is not None
        self.keeps_alive = self.parser.should_keep_alive()

    def on_close(self) -> None:
        """Handles the end of the stream, which also ends a body that has no declared length."""
        if not self.response or self.response.headers.keys() & {
            "content-length",
            "transfer-encoding",
        }:
            raise ConnectionError("the connection was closed before the end of the response")
        self.is_complete = True
        self.keeps_alive = False


class Connection:
    """A stream that carries HTTP."""

    def __init__(self, stream: Stream) -> None:
        self.stream = stream
        self.reader = ResponseReader()
        self.idle_since = 0.0

    def send(self, request: bytes) -> Io[None]:
        self.reader.reset()
        # A server can refuse a large body and close before it has read it. Its response says why.
        with suppress(BrokenPipeError, ConnectionResetError):
            yield from self.stream.send(request)

    def receive(self) -> Io[None]:
        """Passes the next bytes to `reader`, or raises `OSError`."""
        data = yield from self.stream.receive()
        if not data:
            return self.reader.on_close()
        try:
            self.reader.parser.feed_data(data)
        except (httptools.HttpParserError, httptools.HttpParserUpgrade) as error:
            raise ConnectionError(f"the response is not HTTP: {error}") from error

    def is_usable(self, now: float) -> bool:
        """Returns whether an idle connection is recent, and its server has not closed it."""
        if now - self.idle_since > IDLE_SECONDS_MAX:
            return False
        try:
            self.stream.socket.recv(1, socket.MSG_PEEK)
        except OSError as error:
            return isinstance(error, BlockingIOError)
        return False

    def close(self) -> None:
        self.stream.socket.close()


class Pool:
    """The idle connections of a client. Threads share it, so each change is one operation."""

    def __init__(self) -> None:
        #: By origin. The connection that was used last is at the right.
        self._idle: dict[Origin, deque[Connection]] = {}
        self._sweep_at = 0.0

    def __del__(self) -> None:
        self.clear()

    def take(self, origin: Origin) -> Connection | None:
        now = time.monotonic()
        if now >= self._sweep_at:
            self._sweep_at = now + IDLE_SECONDS_MAX
            self._close_idle(since=now - IDLE_SECONDS_MAX)

        idle = self._idle.get(origin)
        while idle:
            try:
                connection = idle.pop()
            except IndexError:
                # Another thread has taken the last one.
                break
            if connection.is_usable(now):
                return connection
            connection.close()
        return None

    def put(self, origin: Origin, connection: Connection) -> None:
        connection.idle_since = time.monotonic()
        self._idle.setdefault(origin, deque()).append(connection)

    def clear(self) -> None:
        self._close_idle(since=float("inf"))

    def _close_idle(self, since: float) -> None:
        for idle in self._idle.copy().values():
            with suppress(IndexError):
                while idle[0].idle_since <= since:
                    idle.popleft().close()
