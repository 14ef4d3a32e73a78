"""Tests connections, TLS and proxies, with servers that stand in for a node."""

import asyncio
import itertools
import os
import pathlib
import select
import socket
import ssl
import threading
import unittest
from collections.abc import Callable
from contextlib import closing, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from unittest import mock

from scripted import start_at_node

from shoal_client import AsyncClient, Client, ShoalError
from shoal_client._cluster.cluster import Cluster
from shoal_client._cluster.request import Request

#: A self-signed certificate for `node.test` and 127.0.0.1, with its key.
CERTIFICATE = pathlib.Path(__file__).with_name("node.test.pem")
HEAD = b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\n"
EMPTY_LIST = HEAD + b"Content-Length: 2\r\n\r\n[]"


class Handler(BaseHTTPRequestHandler):
    """Acts as a node and as a proxy. Every tunnel leads to the port that it names."""

    protocol_version = "HTTP/1.1"
    server: "Server"

    def do_GET(self) -> None:
        self.server.received.append((self.path, self.connection, self.headers))
        self.server.respond(self)

    def do_CONNECT(self) -> None:
        self.server.received.append((self.path, self.connection, self.headers))
        self.close_connection = True
        port = int(self.path.rpartition(":")[2])
        with socket.create_connection(("127.0.0.1", port)) as node, suppress(OSError):
            self.wfile.write(b"HTTP/1.1 200 OK\r\n\r\n")
            while True:
                source = select.select([self.connection, node], [], [])[0][0]
                if not (data := source.recv(65536)):
                    return
                (self.connection if source is node else node).sendall(data)


class Server(ThreadingHTTPServer):
    def __init__(self, is_tls: bool) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        #: The path, the connection and the headers of each request.
        self.received: list[tuple[str, socket.socket, Any]] = []
        self.respond: Callable[[Handler], object] = lambda handler: handler.wfile.write(EMPTY_LIST)
        self.url = f"{'https' if is_tls else 'http'}://127.0.0.1:{self.server_port}"
        if is_tls:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(CERTIFICATE)
            self.socket = context.wrap_socket(self.socket, server_side=True)

    @property
    def connections_count(self) -> int:
        return len({connection for _, connection, _ in self.received})


class Connections(unittest.TestCase):
    def serve(self, is_tls: bool = False) -> Server:
        server = Server(is_tls)
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        return server

    def list_keyspaces(self, urls: str | list[str], **options: Any) -> None:
        """Makes one request with each kind of client."""

        async def request() -> None:
            async with AsyncClient(urls, timeout=300, **options) as awaiting:
                start_at_node(awaiting, 0)
                self.assertEqual(await awaiting.keyspaces(), [])

        with Client(urls, timeout=300, **options) as blocking:
            start_at_node(blocking, 0)
            self.assertEqual(blocking.keyspaces(), [])
        asyncio.run(request())

    def test_a_request_that_gets_its_turn_too_late_gives_it_back(self) -> None:
        call = Cluster("http://a", None, 1).request(Request("GET", "keyspaces"), 0, list)
        release = mock.Mock()
        next(call)
        self.assertRaisesRegex(ShoalError, "timeout", call.send, release)
        release.assert_called_once()

    def test_a_proxy_gets_no_request_for_loopback_and_no_plain_token(self) -> None:
        server = self.serve()
        # The client does not know that 127.1 is another name of this machine.
        cases = [
            ("127.0.0.1", None, "", True),
            ("localhost", None, "", True),
            ("127.1", "secret", "", True),
            ("127.1", None, "127.1", True),
            ("127.1", None, "", False),
        ]
        for host, token, no_proxy, is_direct in cases:
            environment = {"http_proxy": server.url, "no_proxy": no_proxy}
            with mock.patch.dict(os.environ, environment, clear=True):
                self.list_keyspaces(f"http://{host}:{server.server_port}", token=token)
            # A proxy gets a whole URL as its path.
            paths = [path for path, _, _ in server.received[-2:]]
            self.assertEqual([path.startswith("/") for path in paths], [is_direct] * 2, host)

    def test_a_token_passes_a_proxy_inside_tls_also_if_the_proxy_has_tls(self) -> None:
        for is_tls in False, True:
            node = self.serve(is_tls=True)
            proxy = self.serve(is_tls)
            environment = {
                "https_proxy": proxy.url.replace("//", "//ada:p%40ss@"),
                "SSL_CERT_FILE": str(CERTIFICATE),
            }
            with mock.patch.dict(os.environ, environment, clear=True):
                self.list_keyspaces(f"https://node.test:{node.server_port}", token="secret")

            for server, expected in (
                (proxy, (None, "Basic YWRhOnBAc3M=")),
                (node, ("Bearer secret", None)),
            ):
                found = [
                    (headers["Authorization"], headers["Proxy-Authorization"])
                    for _, _, headers in server.received
                ]
                self.assertEqual(found, [expected] * 2)

    def test_a_node_gets_no_request_unless_the_ca_vouches_for_its_name(self) -> None:
        node = self.serve(is_tls=True)
        other_name = node.url.replace("127.0.0.1", "localhost")
        for url, ca in (
            (node.url, ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)),
            (other_name, CERTIFICATE),
        ):
            self.assertRaisesRegex(ShoalError, "untrusted", self.list_keyspaces, url, ca=ca)
        self.assertEqual(node.received, [])
        self.list_keyspaces(node.url, ca=CERTIFICATE)

    def test_a_body_ends_by_its_length_its_chunks_or_its_connection(self) -> None:
        def respond(handler: Handler) -> None:
            handler.wfile.write(response)
            handler.close_connection = True

        large = b"[" + b" " * 300_000 + b"]"
        responses = [
            HEAD + b"Content-Length: %d\r\n\r\n" % len(large) + large,
            HEAD + b"Transfer-Encoding: chunked\r\n\r\n1\r\n[\r\n1\r\n]\r\n0\r\n\r\n",
            HEAD + b"\r\n[]",
            b"HTTP/1.1 103 Early Hints\r\n\r\n" + EMPTY_LIST,
        ]
        servers = [self.serve(is_tls) for is_tls in (False, True)]
        for server, response in itertools.product(servers, responses):
            server.respond = respond
            self.list_keyspaces(server.url, ca=CERTIFICATE)

    def test_a_response_that_is_cut_short_or_not_http_is_repeated(self) -> None:
        def respond(handler: Handler) -> None:
            handler.wfile.write(next(responses))
            handler.close_connection = True

        server = self.serve()
        server.respond = respond
        for broken in HEAD + b"Content-Length: 3\r\n\r\n[]", b"SSH-2.0\r\n":
            responses = itertools.cycle([broken, EMPTY_LIST])
            server.received.clear()
            self.list_keyspaces(server.url)
            self.assertEqual(len(server.received), 4)

    def test_a_connection_is_reused_unless_the_request_is_sent_again(self) -> None:
        server = self.serve()
        first = Request("GET", "keyspaces")
        with (
            Client(server.url, timeout=300) as shoal,
            mock.patch("shoal_client._http.connection.IDLE_SECONDS_MAX", 300),
        ):
            for request, count in (first, 1), (first, 1), (first.again(), 2), (first.again(), 3):
                shoal._run(shoal._cluster.request(request, shoal._cluster.deadline(), list))
                self.assertEqual(server.connections_count, count)

    def test_the_blocking_client_hedges_while_its_first_connection_is_silent(self) -> None:
        hung = self.serve()
        hung.respond = lambda handler: None
        healthy = self.serve()
        request = Request("GET", "keyspaces", may_hedge=True)
        with Client([hung.url, healthy.url], timeout=300) as shoal:
            start_at_node(shoal, 0)
            shoal._run(shoal._cluster.request(request, shoal._cluster.deadline(), list))
            # An attempt that had timed out would count as a failure.
            self.assertFalse(shoal._cluster.balancer.nodes[0].breaker.has_failed)
        self.assertEqual(len(healthy.received), 1)

    def test_a_watch_leaves_a_silent_stream(self) -> None:
        def respond(handler: Handler) -> None:
            handler.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n")
            handler.wfile.write(b"event: caught_up\ndata: {}\nid: 1\n\n")

        async def watch_twice() -> None:
            async with AsyncClient(server.url, timeout=300) as awaiting:
                awaiting._cluster.regions.are_named = False
                changes = awaiting.watch("app")
                self.assertEqual(await anext(changes), await anext(changes))
                await changes.aclose()

        server = self.serve()
        server.respond = respond
        with (
            mock.patch("shoal_client._client.SILENCE_SECONDS", 0.05),
            mock.patch("shoal_client._async_client.SILENCE_SECONDS", 0.05),
            Client(server.url, timeout=300) as blocking,
        ):
            blocking._cluster.regions.are_named = False
            with closing(blocking.watch("app")) as changes:
                self.assertEqual(next(changes), next(changes))
            asyncio.run(watch_twice())
