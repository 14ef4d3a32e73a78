"""Tests which connections and proxies requests use, with a server that stands in for a node."""

import asyncio
import itertools
import os
import threading
import unittest
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from unittest import mock

from shoal_client import AsyncClient, Client, ShoalError
from shoal_client._calls import Cluster, Request


class Routes(unittest.TestCase):
    def setUp(self) -> None:
        #: The path and the connection of each request. A proxy gets a whole URL as its path.
        self.received: list[tuple[str, object]] = []
        received = self.received

        class Node(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def do_GET(self) -> None:
                received.append((self.path, self.connection))
                self.wfile.write(
                    b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: 2\r\n\r\n[]"
                )

        server = ThreadingHTTPServer(("127.0.0.1", 0), Node)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        self.port = server.server_port

    def test_a_request_that_gets_its_connection_too_late_gives_it_back(self) -> None:
        call, release = (
            Cluster("http://a", None, 1).request(Request("GET", "keyspaces"), 0, list),
            mock.Mock(),
        )
        next(call)
        self.assertRaisesRegex(ShoalError, "timeout", call.send, release)
        release.assert_called_once()

    def test_a_proxy_gets_no_request_for_loopback_and_no_plain_token(self) -> None:
        async def request(urls: list[str], token: str | None) -> None:
            with Client(urls, token=token, timeout=300) as blocking:
                async with AsyncClient(urls, token=token, timeout=300) as awaiting:
                    blocking._cluster.node = awaiting._cluster.node = 0
                    self.assertEqual(blocking.keyspaces(), await awaiting.keyspaces())

        # The client does not know that 127.1 is another name of this machine.
        cases = [
            ("127.0.0.1", None, True),
            ("localhost", None, True),
            ("127.1", "secret", True),
            ("127.1", None, False),
        ]
        for (host, token, is_direct), others in itertools.product(
            cases, [[], ["https://elsewhere"]]
        ):
            with mock.patch.dict(
                os.environ, {"http_proxy": f"http://127.0.0.1:{self.port}"}, clear=True
            ):
                asyncio.run(request([f"http://{host}:{self.port}", *others], token))
            self.assertEqual(
                [path.startswith("/") for path, _ in self.received[-2:]],
                [is_direct] * 2,
                (host, token, others),
            )

    def test_a_request_that_is_sent_again_gets_a_new_connection(self) -> None:
        first = Request("GET", "keyspaces")
        with Client(f"http://127.0.0.1:{self.port}") as shoal:
            for request in first, first.again(), first.again():
                shoal._http.send(shoal._cluster.prepare(request, 0, 300))
        self.assertEqual(len({connection for _, connection in self.received}), 3)
