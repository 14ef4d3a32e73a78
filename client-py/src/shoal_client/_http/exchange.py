"""One request and its response, as a sequence of socket operations.

Invariants: no request waits for another one's connection. A connection is reused only after a
complete response.
"""

from __future__ import annotations

import ssl
import time
from typing import Any

from .connection import Connection, Pool
from .dialer import Dialer
from .messages import HttpRequest, HttpResponse, TransportError
from .streams import Io, SocketOperation


class Exchange:
    """The state of a request. Its user reads the attributes, and its transport calls `resume`."""

    def __init__(self, request: HttpRequest, streamed_type: str | None = None) -> None:
        self.request = request
        #: The body of a response of this content type goes to `chunks` while it arrives.
        self.streamed_type = streamed_type
        self.chunks: list[bytes] = []
        #: The response, as soon as its headers have arrived.
        self.head: HttpResponse | None = None
        #: The complete response, or why there is none.
        self.outcome: HttpResponse | TransportError | None = None
        #: When the connection was ready for the request, and when bytes last moved.
        self.sent_at: float | None = None
        self.active_at = time.monotonic()
        #: What the transport must do next.
        self.operation: SocketOperation | None = None
        self._operations: Io[HttpResponse] | None = None

    @property
    def has_news(self) -> bool:
        """Whether it has ended, or has chunks that were not taken."""
        return self.outcome is not None or bool(self.chunks)

    def take_chunks(self) -> bytes:
        data = b"".join(self.chunks)
        self.chunks.clear()
        return data

    def begin(self, dialer: Dialer, pool: Pool) -> None:
        self._operations = self._perform(dialer, pool)
        self.resume(None)

    def resume(self, result: Any) -> None:
        """Goes on after `operation`, which has had this result or this error."""
        assert self._operations, "the exchange has begun"
        self.active_at = time.monotonic()
        try:
            if isinstance(result, Exception):
                self.operation = self._operations.throw(result)
            else:
                self.operation = self._operations.send(result)
        except StopIteration as end:
            self._end(end.value)
        except TransportError as error:
            self._end(error)
        except ssl.SSLCertVerificationError as error:
            self._end(TransportError("untrusted", str(error)))
        # A host name that has no IDNA form raises `UnicodeError`.
        except (OSError, UnicodeError) as error:
            self.abandon(str(error) or repr(error))

    def abandon(self, reason: str = "the request was abandoned") -> None:
        """Closes the connection, unless the exchange has ended."""
        if self.outcome is None:
            self._end(TransportError("connect", reason, may_have_arrived=self.sent_at is not None))

    def _end(self, outcome: HttpResponse | TransportError) -> None:
        self.outcome = outcome
        self.operation = None
        if self._operations:
            self._operations.close()

    def _perform(self, dialer: Dialer, pool: Pool) -> Io[HttpResponse]:
        origin = self.request.origin
        encoded = self.request.encode(dialer.proxy_headers(origin))
        connection = None if self.request.needs_new_connection else pool.take(origin)
        if connection is None:
            connection = yield from dialer.dial(origin)

        try:
            self.sent_at = time.monotonic()
            yield from connection.send(encoded)
            response = yield from self._receive(connection)
        except BaseException:
            connection.close()
            raise

        if connection.reader.keeps_alive:
            pool.put(origin, connection)
        else:
            connection.close()
        return response

    def _receive(self, connection: Connection) -> Io[HttpResponse]:
        reader = connection.reader
        while not (response := reader.response):
            yield from connection.receive()
        self.head = response

        is_streamed = self.streamed_type is not None and response.has_type(self.streamed_type)
        while True:
            if is_streamed:
                self.chunks += reader.chunks
                reader.chunks.clear()
            if reader.is_complete:
                break
            yield from connection.receive()

        response.body = b"".join(reader.chunks)
        reader.chunks.clear()
        return response
