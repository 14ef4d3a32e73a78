"""The HTTP connections of a client.

Shape: there are two pools. Calls reuse the connections of one. In the other, each stream and each
request with `Connection: close` gets a new connection.
Invariants: no request waits for a connection; `REQUESTS_MAX` limits calls only. No proxy of the
environment can read a token.
"""

from __future__ import annotations

import asyncio
import ipaddress
import os
import ssl
from collections.abc import Generator
from contextlib import contextmanager
from typing import Any

import httpx

from ._calls import Cluster
from ._errors import ShoalError
from ._pin import PinnedCa

REUSED = httpx.Limits(max_connections=None, max_keepalive_connections=None)
SINGLE_USE = httpx.Limits(max_connections=None, max_keepalive_connections=0)


class Connections:
    """The pools of a `Client`."""

    def __init__(self, options: dict[str, Any], pin: PinnedCa | None) -> None:
        self.pin = pin
        with _configuring("proxy"):
            self.reused, self.single_use = (
                httpx.Client(limits=limits, **options) for limits in (REUSED, SINGLE_USE)
            )

    def send(self, request: httpx.Request, *, stream: bool = False) -> httpx.Response:
        """Sends a request, or raises `httpx.RequestError`."""
        pool = self.single_use if stream or "Connection" in request.headers else self.reused
        with _sending(request, pool.is_closed):
            if self.pin and not self.pin.is_fetched:
                self.pin.fetch(request)
            return pool.send(request, stream=stream)

    def close(self) -> None:
        self.reused.close()
        self.single_use.close()


class AsyncConnections:
    """The pools of an `AsyncClient`."""

    def __init__(self, options: dict[str, Any], pin: PinnedCa | None) -> None:
        self.pin = pin
        with _configuring("proxy"):
            self.reused, self.single_use = (
                httpx.AsyncClient(limits=limits, **options) for limits in (REUSED, SINGLE_USE)
            )

    async def send(self, request: httpx.Request, *, stream: bool = False) -> httpx.Response:
        """Sends a request, or raises `httpx.RequestError`."""
        pool = self.single_use if stream or "Connection" in request.headers else self.reused
        with _sending(request, pool.is_closed):
            if self.pin and not self.pin.is_fetched:
                await asyncio.to_thread(self.pin.fetch, request)
            return await pool.send(request, stream=stream)

    async def aclose(self) -> None:
        await self.reused.aclose()
        await self.single_use.aclose()


def pool_options(
    cluster: Cluster, ca: str | os.PathLike[str] | None, transport: object
) -> dict[str, Any]:
    """Returns the arguments for httpx, or raises `config`."""
    with _configuring("URL"):
        urls = [httpx.URL(url) for url in cluster.urls]
        if any((url.port or 0) > 65_535 for url in urls):
            raise ValueError("the port must be at most 65535")
    if cluster.pin:
        if ca or transport:
            raise ShoalError(
                "config", "a shoal:// URL pins its CA; use https:// URLs with `ca` or `transport`"
            )
        return {"verify": cluster.pin.context, "trust_env": False}
    with _configuring("ca"):
        # Loading the system's certificates is slow. The other context trusts none.
        uses_tls = ca or any(url.scheme == "https" for url in urls)
        verify = (
            ssl.create_default_context(cafile=ca)
            if uses_tls
            else ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        )

    # A node accepts a token without TLS only from its own machine, by whatever name the client
    # knows it.
    direct = [
        url
        for url in urls
        if _is_loopback(url.host) or url.scheme == "http" and "Authorization" in cluster.headers
    ]
    mounts = {f"{url.scheme}://{url.netloc.decode()}": None for url in direct}
    return {"verify": verify, "transport": transport, "mounts": mounts, "trust_env": direct != urls}


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host.removeprefix("::ffff:")).is_loopback
    except ValueError:
        return host.rstrip(".").split(".")[-1] == "localhost"


@contextmanager
def _configuring(what: str) -> Generator[None, None, None]:
    try:
        yield
    # A SOCKS proxy needs a further package.
    except (OSError, ValueError, ImportError, httpx.InvalidURL) as error:
        raise ShoalError("config", f"invalid {what}: {error}") from error


@contextmanager
def _sending(request: httpx.Request, is_closed: bool) -> Generator[None, None, None]:
    """Converts the errors that httpx leaves as they are."""
    if is_closed:
        raise httpx.LocalProtocolError("the client is closed", request=request)
    try:
        yield
    except ssl.SSLError as error:
        raise httpx.ReadError(str(error), request=request) from error
