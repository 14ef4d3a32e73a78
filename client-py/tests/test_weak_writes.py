"""Tests of writes against a scripted node that has no quorum for reads."""

import unittest

import httpx
from scripted import through

from shoal_client import Client, Operation, ShoalError


class WeakWrites(unittest.TestCase):
    def setUp(self) -> None:
        self.settings: dict[str, object] = {}
        self.sent: list[str] = []
        self.delay_ms = 0

    def respond(self, request: httpx.Request) -> httpx.Response:
        if request.url.path == "/v1/keyspaces/app":
            settings = {
                "n": 3,
                "r": "majority",
                "w": "majority",
                "conflict": "siblings",
                "layout": "key",
                "quorum": "strict",
                "ttl": None,
            }
            return httpx.Response(200, json={"name": "app", "id": "1", **settings, **self.settings})
        if request.url.path == "/v1/sessions":
            return httpx.Response(200, json={"session": "s"})
        self.sent.append(
            request.method
            + "".join(
                f" {name}={value}"
                for name, value in request.url.params.items()
                if name in ("r", "w")
            )
        )
        if request.url.path == "/v1/batch":
            return httpx.Response(200, json=[{"acks": 1, "fallbacks": 0, "weak": True}])
        if request.method == "POST":
            self.assertRegex(request.content, b'"context":"seen"|"delete"')
            return httpx.Response(200, json={"acks": 1, "fallbacks": 0, "weak": True})
        if request.url.params.get("r") == "1":
            return httpx.Response(
                200,
                json={"key": "k", "type": "register", "values": [{"json": 1}], "context": "seen"},
            )
        problem = {"code": "unavailable", "detail": "", "retry_after_ms": self.delay_ms}
        return httpx.Response(
            503, json=problem, headers={"Content-Type": "application/problem+json"}
        )

    def test_only_a_weak_put_replaces_what_one_replica_has(self) -> None:
        client = through(httpx.MockTransport(self.respond), Client("http://a"))
        self.assertTrue(client.put("app/k", 2, w=1).weak)
        # The delay is beyond the deadline, so the client does not wait.
        self.delay_ms = 10**9
        for w in None, 2:
            with self.assertRaisesRegex(ShoalError, "unavailable"):
                client.put("app/k", 2, w=w)

    def test_a_relaxed_write_asks_for_a_quorum_once(self) -> None:
        for settings, w in ({}, 1), ({"w": 1}, None), ({"w": 1}, 1), ({"quorum": "sloppy"}, None):
            self.settings, self.sent = {**settings}, []
            client = through(httpx.MockTransport(self.respond), Client("http://a"))
            client.put("app/k", 2, w=w)
            client.update("app/k", sum, w=w)
            self.assertEqual(self.sent, ["GET", "GET r=1", "POST w=1" if w else "POST"] * 2)

    def test_deletes_and_batches_take_w(self) -> None:
        client = through(httpx.MockTransport(self.respond), Client("http://a"))
        client.delete("app/k", w=1)
        client.apply_many([("app/k", Operation.delete())], w=1)
        self.assertEqual(self.sent, ["POST w=1"] * 2)
