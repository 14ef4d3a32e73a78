"""Tests that mistakes in arguments are errors, and that lifetimes take Python's types."""

import json
import time
import unittest
from datetime import datetime, timedelta, timezone
from typing import Any

import httpx
from scripted import through

from shoal_client import Address, Client, Operation, ShoalError

KEY = "core/c/k"


class Arguments(unittest.TestCase):
    def setUp(self) -> None:
        self.sent: list[httpx.Request] = []
        self.shoal: Any = through(httpx.MockTransport(self.respond), Client("http://a"))

    def respond(self, request: httpx.Request) -> httpx.Response:
        if request.url.path == "/v1/keyspaces/core":
            settings = {"name": "core", "n": 3, "layout": "collection", "consistent": True}
            return httpx.Response(200, json=settings)
        self.sent.append(request)
        return httpx.Response(200, json={"version": 1, "results": [{"version": 1}]})

    def assert_refused(self, pattern: str, method: str, *given: Any, **options: Any) -> None:
        with self.assertRaisesRegex(ShoalError, pattern, msg=f"{method} {given} {options}"):
            getattr(self.shoal, method)(*given, **options)
        self.assertEqual(self.sent, [])

    def test_a_lifetime_is_a_number_of_seconds_a_timedelta_or_a_datetime(self) -> None:
        end = datetime(2100, 1, 1, 1, tzinfo=timezone(timedelta(hours=1)))
        cases: list[tuple[str, Any, int]] = [
            ("expires_in", 3600.0, 3600),
            ("expires_in", 0.2, 1),
            ("expires_in", timedelta(hours=1), 3600),
            ("expires_at", end, 4_102_444_800_000),
            ("expires_at", 4_102_444_800.5, 4_102_444_800_500),
        ]
        for name, given, sent in cases:
            self.shoal.put(KEY, 1, **{name: given})
            self.assertEqual(self.sent[-1].url.params[name], str(sent))
            self.shoal.commit([{"at": KEY, "put": 1, name: given}])
            self.assertEqual(json.loads(self.sent[-1].content)["actions"][0][name], sent)

    def test_a_lifetime_in_the_wrong_unit_or_of_the_wrong_type_is_refused(self) -> None:
        now = time.time()
        aware = datetime.now(timezone.utc)
        wrong = {
            "expires_in": [now + 60, 0, -1, float("nan"), float("inf"), True, "60", aware],
            "expires_at": [60, now * 1000, timedelta(hours=1), aware.replace(tzinfo=None), "2100"],
        }
        for name, values in wrong.items():
            for value in values:
                pattern = f"bad_request: invalid {name}(?!.*millisecond)"
                self.assert_refused(pattern, "put", KEY, 1, **{name: value})
                self.assert_refused(pattern, "patch", KEY, {}, **{name: value})
                self.assert_refused(pattern, "commit", [{"at": KEY, "put": 1, name: value}])
        self.assert_refused("expires_in", "apply", KEY, Operation.put(1), expires_in=now)
        self.assert_refused("expires_in", "invite", "group", "editor", expires_in=now)

    def test_a_condition_that_is_missing_or_of_the_wrong_type_is_refused(self) -> None:
        for version in None, "1", 1.0, True:
            self.assert_refused("invalid version", "replace", KEY, version, 1)
        self.assert_refused("invalid fence", "put", KEY, 1, fence="1")
        self.assert_refused("`after` is None", "put_document", KEY, {}, after=None)
        self.assert_refused("`after` is None", "put", KEY, 1, after=None)
        for condition in {"if_version": "1"}, {"if_absent": None}, {"if_present": False}:
            self.assert_refused("invalid if_", "commit", [{"at": KEY, "put": 1, **condition}])

    def test_an_unknown_option_of_an_action_is_refused_even_if_it_is_none(self) -> None:
        for value in 1, None:
            self.assert_refused("ifVersion", "commit", [{"at": KEY, "put": 1, "ifVersion": value}])

    def test_an_address_that_is_not_text_is_refused(self) -> None:
        for address in None, 7, b"core/c/k", ["core", "c", "k"], {"key": "k"}:
            self.assert_refused("config: invalid address", "get", address)
            self.assert_refused("config: invalid address", "put", address, 1)
            self.assert_refused("config: invalid address", "get_many", [address])
        for addresses in KEY, Address("core", "c", "k"), None:
            self.assert_refused("list of addresses", "get_many", addresses)
