"""Performs exchanges in an event loop."""

from __future__ import annotations

import asyncio
import socket
import sys
from typing import Any

from .connection import Pool
from .dialer import Dialer
from .exchange import Exchange
from .messages import TransportError
from .streams import RECEIVE_BYTES_MAX, Connect, Read, SocketOperation, Write


class AsyncTransport:
    """The connections of an `AsyncClient` in one event loop."""

    def __init__(self, dialer: Dialer, shared_pool: Pool) -> None:
        self._dialer = dialer
        # On Windows, a socket stays bound to the first event loop that has used it.
        self._pool = Pool() if sys.platform == "win32" else shared_pool
        self._is_closed = False

    def begin(self, exchange: Exchange) -> None:
        if self._is_closed:
            exchange.outcome = TransportError("config", "the client is closed")
            return
        exchange.begin(self._dialer, self._pool)

    async def wait(self, exchange: Exchange) -> None:
        """Returns when an exchange has news. After a cancellation it must be abandoned."""
        while exchange.operation and not exchange.has_news:
            if self._is_closed:
                return exchange.abandon("the client is closed")
            try:
                result = await _perform(exchange.operation)
            except (OSError, UnicodeError) as error:
                result = error
            exchange.resume(result)

    def close(self) -> None:
        self._is_closed = True
        self._pool.clear()


async def _perform(operation: SocketOperation) -> Any:
    loop = asyncio.get_running_loop()
    if isinstance(operation, Read):
        return await loop.sock_recv(operation.socket, RECEIVE_BYTES_MAX)
    if isinstance(operation, Write):
        return await loop.sock_sendall(operation.socket, operation.data)
    if isinstance(operation, Connect):
        return await loop.sock_connect(operation.socket, operation.address)

    host = operation.host
    port = operation.port
    try:
        # An IP address needs no lookup, and so no thread.
        return socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST)
    except socket.gaierror:
        return await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM)
