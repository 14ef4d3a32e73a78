"""What the tests of the clients against three real nodes share."""

import asyncio
import time
import unittest
from collections.abc import Callable, Iterator
from contextlib import (
    contextmanager,
)
from typing import Any

import httpx
from cluster import TIMEOUT, start
from scripted import through

from shoal_client import (
    Client,
    ShoalError,
)

KEYSPACES = [
    "docs --conflict delete-wins",
    "app --conflict siblings",
    "core --consistent",
    "brief --conflict lww --ttl-max 86400",
]


class ModuleCluster:
    """The nodes of the module whose tests run, with a token that has all grants."""

    servers: Any = None
    token: str
    urls: list[str]

    def start_once(self) -> None:
        if self.servers:
            return
        self.servers, self.token, self.urls = start()
        unittest.addModuleCleanup(setattr, self, "servers", None)
        for keyspace in KEYSPACES:
            created = self.servers.run(
                "--timeout", TIMEOUT, "keyspace", "create", *keyspace.split()
            )
            assert created is not None, keyspace


CLUSTER = ModuleCluster()


def start_again(node: int) -> None:
    """Starts a node, and waits until it sees all members. Before that, its listings can be
    incomplete.
    """
    CLUSTER.servers.start(node)
    deadline = time.monotonic() + TIMEOUT
    while True:
        members = CLUSTER.servers.run(
            "--via", f"127.0.0.1:{CLUSTER.servers.ports[node]}", "members"
        ) or [[]]
        if [member["state"] for member in members[0]] == ["alive"] * CLUSTER.servers.count:
            return
        assert time.monotonic() < deadline, members


class Lossy(httpx.HTTPTransport):
    """Loses the responses to those writes for which `loses` returns true. The nodes have stored
    them.
    """

    def __init__(self, loses: Callable[[], bool]) -> None:
        super().__init__()
        self.loses = loses

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        response = super().handle_request(request)
        if (
            request.method != "GET"
            and response.is_success
            and "sessions" not in request.url.path
            and self.loses()
        ):
            response.close()
            raise httpx.ReadError("lost")
        return response


class BlockingCase(unittest.TestCase):
    @classmethod
    def setUpClass(cls) -> None:
        CLUSTER.start_once()

    def setUp(self) -> None:
        self.shoal = self.connect()
        self.collection = f"app/{self._testMethodName}"
        self.key = f"{self.collection}/key"

    def connect(self, transport: httpx.BaseTransport | None = None, **options: Any) -> Client:
        client = Client(CLUSTER.urls, **{"token": CLUSTER.token, "timeout": TIMEOUT, **options})
        if transport:
            through(transport, client)
        self.addCleanup(client.close)
        return client

    @contextmanager
    def failing(self, code: str) -> Iterator[None]:
        with self.assertRaises(ShoalError) as raised:
            yield
        self.assertEqual(raised.exception.code, code, raised.exception)

    def latest_node(self) -> int:
        """Returns the number of the node that has got the latest request."""
        turns = [node.last_turn for node in self.shoal._cluster.balancer.nodes]
        return turns.index(max(turns))

    def document(self, key: str) -> Any:
        read = self.shoal.get_document(key)
        return read and read.value


class WithLoop(unittest.IsolatedAsyncioTestCase):
    @classmethod
    def setUpClass(cls) -> None:
        CLUSTER.start_once()

    async def asyncSetUp(self) -> None:
        # The debug mode records a stack for each callback, which takes longer than the requests.
        asyncio.get_running_loop().set_debug(False)
