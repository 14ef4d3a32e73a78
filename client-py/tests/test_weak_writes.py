"""Tests of writes against a scripted node that has no quorum for reads."""

import unittest

import httpx

from shoal_client import Client, ShoalError


class WeakWrites(unittest.TestCase):
    def respond(self, request: httpx.Request) -> httpx.Response:
        if request.url.path == "/v1/keyspaces/app":
            settings = {"n": 3, "r": "majority", "w": "majority", "conflict": "siblings", "layout": "key", "quorum": "strict", "ttl": None}
            return httpx.Response(200, json={"name": "app", "id": "1", **settings})
        if request.url.path == "/v1/sessions":
            return httpx.Response(200, json={"session": "s"})
        if request.method == "POST":
            self.assertIn(b'"context":"seen"', request.content)
            return httpx.Response(200, json={"acks": 1, "fallbacks": 0, "weak": True})
        if request.url.params.get("r") == "1":
            return httpx.Response(200, json={"key": "k", "type": "register", "values": [{"json": 1}], "context": "seen"})
        # The delay is beyond the deadline, so the client does not wait.
        problem = {"code": "unavailable", "detail": "", "retry_after_ms": 10**9}
        return httpx.Response(503, json=problem, headers={"Content-Type": "application/problem+json"})

    def test_only_a_weak_put_replaces_what_one_replica_has(self) -> None:
        client = Client("http://a", transport=httpx.MockTransport(self.respond))
        self.assertTrue(client.put("app/k", 2, w=1).weak)
        for w in None, 2:
            with self.assertRaisesRegex(ShoalError, "unavailable"):
                client.put("app/k", 2, w=w)
