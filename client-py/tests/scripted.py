"""Puts a transport of httpx in the place of a client's connections. With it, tests script nodes, or
tamper with the requests to real ones.
"""

from collections.abc import Iterator, Sequence
from typing import Any, TypeVar

import httpx

from shoal_client import AsyncClient, Client
from shoal_client._http.exchange import Exchange
from shoal_client._http.messages import HttpResponse, TransportError

AnyClient = TypeVar("AnyClient", bound=Client | AsyncClient)


def through(transport: Any, client: AnyClient) -> AnyClient:
    """Makes a new client send its requests through `transport`, each as a request of its own."""
    patched: Any = client
    if isinstance(client, Client):
        patched._transport = Blocking(transport)
    else:
        patched._new_transport = lambda: Awaiting(transport)
        patched._cluster.joins_batches = False
    return client


def start_at_node(client: Client | AsyncClient, number: int) -> None:
    """Makes the next request go to this node, and later ones on in the order of the URLs."""
    nodes = client._cluster.balancer.nodes
    for node in nodes[number:] + nodes[:number]:
        node.take_turn()
        node.breaker.close()


class Blocking:
    """Stands in for `BlockingTransport`. A response is there at once, so nothing is hedged."""

    def __init__(self, transport: httpx.BaseTransport) -> None:
        self.transport = transport
        self.is_closed = False
        self.streams: dict[Exchange, Iterator[bytes]] = {}

    def begin(self, exchange: Exchange) -> None:
        if self.is_closed:
            exchange.outcome = TransportError("config", "the client is closed")
            return
        try:
            response = self.transport.handle_request(_request_of(exchange))
            exchange.head = _head_of(response)
            if exchange.streamed_type and exchange.head.has_type(exchange.streamed_type):
                self.streams[exchange] = response.iter_bytes()
            else:
                exchange.head.body = response.read()
                exchange.outcome = exchange.head
        except httpx.RequestError as error:
            exchange.outcome = _error_of(error)

    def wait(self, exchanges: Sequence[Exchange], until: float) -> None:
        for exchange in self.streams.keys() & exchanges:
            if chunk := next(self.streams[exchange], None):
                exchange.chunks.append(chunk)
            else:
                exchange.outcome = exchange.head

    def close(self) -> None:
        self.is_closed = True
        self.transport.close()


class Awaiting:
    """Stands in for `AsyncTransport`."""

    def __init__(self, transport: httpx.AsyncBaseTransport) -> None:
        self.transport = transport

    def begin(self, exchange: Exchange) -> None:
        exchange.sent_at = exchange.active_at

    async def wait(self, exchange: Exchange) -> None:
        request = _request_of(exchange)
        # `close` cannot await the end of idle connections.
        request.headers["Connection"] = "close"
        try:
            response = await self.transport.handle_async_request(request)
            exchange.head = _head_of(response)
            exchange.head.body = await response.aread()
            exchange.outcome = exchange.head
        except httpx.RequestError as error:
            exchange.outcome = _error_of(error)

    def close(self) -> None:
        pass


def _request_of(exchange: Exchange) -> httpx.Request:
    request = exchange.request
    url = f"http://{request.origin.authority}{request.target}"
    return httpx.Request(request.method, url, headers=request.headers, content=request.body)


def _head_of(response: httpx.Response) -> HttpResponse:
    return HttpResponse(response.status_code, dict(response.headers))


def _error_of(error: httpx.RequestError) -> TransportError:
    if isinstance(error, httpx.TimeoutException):
        return TransportError("timeout", str(error), may_have_arrived=True)
    is_refused = isinstance(error, httpx.ConnectError)
    return TransportError("connect", str(error), may_have_arrived=not is_refused)
