"""Performs exchanges in the calling thread. One thread can wait for several, so a hedge needs no
further thread.
"""

from __future__ import annotations

import os
import select
import socket
import time
from collections.abc import Sequence

from .connection import Pool
from .dialer import Dialer
from .exchange import Exchange
from .messages import TransportError
from .streams import RECEIVE_BYTES_MAX, Connect, Read, Resolve, Write


class BlockingTransport:
    """The connections of a `Client`. Threads share it."""

    def __init__(self, dialer: Dialer) -> None:
        self._dialer = dialer
        self._pool = Pool()
        self._is_closed = False

    def begin(self, exchange: Exchange) -> None:
        """Sends as much of a request as is possible without waiting for a socket."""
        if self._is_closed:
            exchange.outcome = TransportError("config", "the client is closed")
            return
        exchange.begin(self._dialer, self._pool)
        _run_until_blocked(exchange)

    def wait(self, exchanges: Sequence[Exchange], until: float) -> None:
        """Returns when one of these exchanges has news, or the time is up."""
        while not any(exchange.has_news for exchange in exchanges):
            ready = _ready(exchanges, max(until - time.monotonic(), 0))
            if not ready:
                break
            for exchange in ready:
                if self._is_closed:
                    exchange.abandon("the client is closed")
                else:
                    _complete(exchange)
                    _run_until_blocked(exchange)
            if time.monotonic() >= until:
                break

    def close(self) -> None:
        self._is_closed = True
        self._pool.clear()


def _run_until_blocked(exchange: Exchange) -> None:
    """Performs operations until one must wait for its socket."""
    while (operation := exchange.operation) and not isinstance(operation, Read):
        result: object = None
        try:
            if isinstance(operation, Write):
                while operation.data:
                    sent_count = operation.socket.send(operation.data)
                    operation.data = operation.data[sent_count:]
            elif isinstance(operation, Resolve):
                result = socket.getaddrinfo(operation.host, operation.port, type=socket.SOCK_STREAM)
            else:
                operation.socket.connect(operation.address)
        except BlockingIOError:
            return
        except (OSError, UnicodeError) as error:
            result = error
        exchange.resume(result)


def _complete(exchange: Exchange) -> None:
    """Ends a `Read` or a `Connect` whose socket is ready."""
    operation = exchange.operation
    if isinstance(operation, Read):
        try:
            result: bytes | OSError = operation.socket.recv(RECEIVE_BYTES_MAX)
        except BlockingIOError:
            return
        except OSError as error:
            result = error
        exchange.resume(result)
    elif isinstance(operation, Connect):
        number = operation.socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        exchange.resume(OSError(number, os.strerror(number)) if number else None)


def _ready(exchanges: Sequence[Exchange], seconds: float) -> list[Exchange]:
    """Waits until the sockets of some exchanges are ready for their operations."""
    readers: dict[int, Exchange] = {}
    writers: dict[int, Exchange] = {}
    for exchange in exchanges:
        if isinstance(exchange.operation, Read):
            readers[exchange.operation.socket.fileno()] = exchange
        elif isinstance(exchange.operation, (Connect, Write)):
            writers[exchange.operation.socket.fileno()] = exchange

    # Windows has no `poll`. Elsewhere, `select` fails in a process with more than 1,024 files.
    if hasattr(select, "poll"):
        poll = select.poll()
        for descriptor in readers:
            poll.register(descriptor, select.POLLIN)
        for descriptor in writers:
            poll.register(descriptor, select.POLLOUT)
        descriptors = [descriptor for descriptor, _ in poll.poll(seconds * 1000)]
    else:
        readable, writable, failed = select.select(readers, writers, writers, seconds)
        descriptors = list({*readable, *writable, *failed})
    return [readers.get(descriptor) or writers[descriptor] for descriptor in descriptors]
