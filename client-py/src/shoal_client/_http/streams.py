"""Streams of bytes: TCP, and TLS inside any other stream. This module waits for no socket.

Shape: each function that would block is a generator. It yields an operation, and the transport
sends back its result, or throws its `OSError`.
"""

from __future__ import annotations

import socket
import ssl
from collections.abc import Generator
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, TypeVar

T = TypeVar("T")

RECEIVE_BYTES_MAX = 65_536
#: A large body is sent in parts, and each part that is accepted shows that the node is alive.
SEND_BYTES_MAX = 65_536


@dataclass(slots=True)
class Resolve:
    """Look up a host. The result is that of `getaddrinfo`."""

    host: str
    port: int


@dataclass(slots=True)
class Connect:
    socket: socket.socket
    address: Any


@dataclass(slots=True)
class Write:
    """Send all of these bytes."""

    socket: socket.socket
    data: bytes


@dataclass(slots=True)
class Read:
    """Receive some bytes. The result is empty at the end of the stream."""

    socket: socket.socket


SocketOperation = Resolve | Connect | Write | Read
Io = Generator[SocketOperation, Any, T]


class TcpStream:
    """A connected socket."""

    def __init__(self, connected: socket.socket) -> None:
        self.socket = connected

    def send(self, data: bytes) -> Io[None]:
        for start in range(0, len(data), SEND_BYTES_MAX):
            yield Write(self.socket, data[start : start + SEND_BYTES_MAX])

    def receive(self) -> Io[bytes]:
        data: bytes = yield Read(self.socket)
        return data


class TlsStream:
    """TLS inside another stream, which can be the TLS of a proxy."""

    def __init__(self, inner: Stream, context: ssl.SSLContext, name: str) -> None:
        self.socket: socket.socket = inner.socket
        self._inner = inner
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self.tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname=name)

    def handshake(self) -> Io[None]:
        while True:
            try:
                # The last message of the handshake leaves with the first request.
                return self.tls.do_handshake()
            except ssl.SSLWantReadError:
                pass
            yield from self._inner.send(self._outgoing.read())
            if not (yield from self._fill()):
                raise ConnectionError("the connection was closed during the TLS handshake")

    def send(self, data: bytes) -> Io[None]:
        self.tls.write(data)
        yield from self._inner.send(self._outgoing.read())

    def receive(self) -> Io[bytes]:
        while True:
            if self._incoming.pending or self.tls.pending():
                # The bytes may be only a part of a record, or a record without data.
                with suppress(ssl.SSLWantReadError):
                    return self.tls.read(RECEIVE_BYTES_MAX)
            if not (yield from self._fill()):
                return b""

    def _fill(self) -> Io[bool]:
        """Receives encrypted bytes. Returns false at the end of the stream."""
        data = yield from self._inner.receive()
        self._incoming.write(data)
        return bool(data)


Stream = TcpStream | TlsStream


def connect(host: str, port: int, unreachable: set[Any]) -> Io[TcpStream]:
    """Connects to the first address of a host that accepts. Those in `unreachable` come last."""
    found = yield Resolve(host, port)
    error = OSError(f"{host} has no address")
    for family, _, _, _, address in sorted(found, key=lambda one: one[4] in unreachable):
        # A silent address never fails: the attempt is abandoned. So it is noted beforehand.
        unreachable.add(address)
        try:
            connected = yield from _connect_to(family, address)
        except OSError as refusal:
            error = refusal
            continue
        unreachable.discard(address)
        return TcpStream(connected)
    raise error


def _connect_to(family: int, address: Any) -> Io[socket.socket]:
    connecting = socket.socket(family, socket.SOCK_STREAM)
    try:
        connecting.setblocking(False)
        connecting.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        yield Connect(connecting, address)
    except BaseException:
        connecting.close()
        raise
    return connecting
