"""Tests of the choice of a region, against scripted nodes and a clock that only they advance."""

import json
import unittest
from typing import Any
from unittest import mock

import httpx
from scripted import start_at_node, through

from shoal_client import Client, Operation, PendingWrite, ShoalError, UnknownOutcome, Written
from shoal_client._calls import Sleep, Start, Step
from shoal_client._cluster.cluster import NODE_PART


class Regions(unittest.TestCase):
    def connect(self, urls: str = "http://us1,http://eu1,http://eu2", **options: Any) -> Client:
        self.now, self.balanced = 1.0, "eu"
        self.down: set[str] = set()
        self.delays: dict[str, float] = {}
        self.unavailable: set[str] = set()
        self.settings: dict[str, object] = {"regions": ["us", "eu"]}
        self.refusals: list[str] = []
        self.is_empty = False
        self.sent: list[httpx.Request] = []
        client = through(httpx.MockTransport(self.respond), Client(urls, **options))
        start_at_node(client, 0)
        usual = client._perform

        def perform(step: Step, held: Any) -> Any:
            if isinstance(step, Sleep):
                self.now += step.seconds
                return None
            return client._run(step.call) if isinstance(step, Start) else usual(step, held)

        for patch in (
            mock.patch("time.monotonic", lambda: self.now),
            mock.patch.object(client, "_perform", perform),
        ):
            patch.start()
            self.addCleanup(patch.stop)
        return client

    def respond(self, request: httpx.Request) -> httpx.Response:
        region = self.balanced if request.url.host == "balancer" else request.url.host[:2]
        self.now += 0.08 if region == "us" else 0.001
        seconds = self.delays.get(region, 0)
        limit = int(request.url.params.get("timeout_ms", 1000)) / 1000 / NODE_PART
        self.now += min(seconds, limit)
        if seconds > limit:
            raise httpx.ReadTimeout("silent")
        if request.url.host in self.down:
            raise httpx.ConnectError("down")
        headers = {"Shoal-Region": region}
        if request.url.path == "/v1/batch":
            self.sent.append(request)
            written = {"acks": 2, "fallbacks": 0, "weak": False, "context": region}
            one = {"code": "unavailable", "detail": ""} if region in self.unavailable else written
            results = [
                {"code": self.refusals.pop(), "detail": ""} if self.refusals else one
                for _ in json.loads(request.content)
            ]
            return httpx.Response(200, json=results, headers=headers)
        if request.url.path == "/v1/data/ap/":
            problem = {
                "code": "wrong_region",
                "detail": "",
                "regions": ["ap"],
                "addresses": ["ap1:7400"],
            }
            return httpx.Response(
                421, json=problem, headers={**headers, "Content-Type": "application/problem+json"}
            )
        if request.url.path.endswith("/collections"):
            self.sent.append(request)
            return httpx.Response(200, json={"collections": [], "complete": True}, headers=headers)
        if not request.url.path.startswith(("/v1/data", "/v1/query")):
            settings = {
                "n": 3,
                "r": 2,
                "w": 2,
                "conflict": "siblings",
                "layout": "key",
                "quorum": "strict",
                "ttl": None,
                **self.settings,
            }
            # A keyspace with the name of a region is confined to it.
            if (name := request.url.path.split("/")[-1]) in ("us", "eu", "ap"):
                settings |= {"area": name, "regions": [name], "confined": True}
            return httpx.Response(
                200, json={"name": "app", "id": "1", "session": "s", **settings}, headers=headers
            )
        self.sent.append(request)
        if self.unavailable and request.url.params.get("level") == "each":
            return httpx.Response(
                503,
                json={"code": "unavailable", "detail": ""},
                headers={"Content-Type": "application/problem+json"},
            )
        if self.is_empty and request.method == "GET" and not request.url.path.endswith("/"):
            headers["Content-Type"] = "application/problem+json"
            return httpx.Response(404, json={"code": "not_found", "detail": ""}, headers=headers)
        record = {
            "key": "k",
            "type": "register",
            "values": [{"json": region}],
            "rows": [],
            "complete": True,
        }
        headers["Shoal-Context"] = request.method
        return httpx.Response(
            200, json={**record, "acks": 2, "fallbacks": 0, "weak": False}, headers=headers
        )

    def test_the_first_read_comes_from_the_nearest_or_the_named_region(self) -> None:
        self.assertEqual(self.connect().get("app/k").value, "eu")
        self.assertEqual(self.connect(region="us").get("app/k").value, "us")

    def test_a_client_fails_over_with_its_write_and_returns_after_a_healthy_minute(self) -> None:
        client = self.connect()
        client.put("app/k", 1)
        both = {"eu1", "eu2"}
        for self.down, region in (
            ({"eu1"}, "eu"),
            (both, "us"),
            (both, "us"),
            ({"eu1"}, "us"),
            ({"eu1"}, "eu"),
        ):
            self.now += 40
            self.assertEqual(client.get("app/k").value, region)
            self.assertEqual(self.sent[-1].headers["Shoal-Context"], "POST")

    def carried(self) -> list[tuple[str, str, str]]:
        batches = [request for request in self.sent if request.url.path == "/v1/batch"]
        return [
            (one.url.host[:2], item["at"], item["context"])
            for one in batches
            for item in json.loads(one.content)
            if "get" in item
        ]

    def test_scans_and_queries_first_read_own_writes_after_a_move_and_a_return(self) -> None:
        client = self.connect()
        client.put("app/a", 1)
        client.put("apple/a", 1)
        client.scan_page("app")
        self.down = {"eu1", "eu2"}
        client.scan_page("app")
        client.apply_many([("app/b", Operation.counter_add(1))])
        client.find_page("app")
        self.down, self.now = set(), self.now + 70
        client.find_page("app")
        self.assertEqual(self.carried(), [("us", "app/a", "POST"), ("eu", "app/b", "us")])

    def test_files_and_listings_of_collections_show_own_writes_after_a_move(self) -> None:
        client = self.connect()
        files = client.files("app/photos")
        self.is_empty = True
        files.delete("0" * 96)
        self.down, self.refusals = {"eu1", "eu2"}, ["stale"]
        with self.assertRaisesRegex(ShoalError, "stale"):
            client.collections("app")
        self.assertIsNone(files.info("0" * 96))
        self.assertEqual(self.sent[-1].headers["Shoal-Context"], "DELETE")

    def test_a_write_that_cannot_be_fetched_fails_one_query(self) -> None:
        client = self.connect()
        client.apply_many([(f"app/{key}", Operation.counter_add(1)) for key in range(300)])
        self.down, self.refusals = {"eu1", "eu2"}, ["stale", "limit"]
        with self.assertRaisesRegex(ShoalError, "stale"):
            client.find_page("app")
        client.find_page("app")
        self.assertEqual(len(self.carried()), 301)

    @mock.patch("shoal_client._regions.WRITTEN_KEYS_MAX", 1)
    def test_another_region_is_read_at_each_until_forgotten_writes_are_old(self) -> None:
        client = self.connect()
        client.put("app/a", 1)
        client.put("app/b", 1)
        client.get("app/a")
        self.down = {"eu1", "eu2"}
        client.get("apple/a")
        for seconds in 0, 0, 600, 0:
            self.now += seconds
            client.find_page("app") if seconds else client.get("app/a")
        self.assertEqual(
            [one.url.params.get("level") for one in self.sent[-6:]],
            [None, None, "each", "each", "each", None],
        )

    def test_a_forgotten_write_in_a_lost_region_fails_one_read_and_no_put(self) -> None:
        for is_old in False, True:
            client = self.connect()
            client.put("app/a", 1)
            self.now += 600 * is_old
            client.put("app/b", 1)
            self.down, self.unavailable = {"eu1", "eu2"}, {"eu"}
            if not is_old:
                client.apply_many([("app/a", Operation.counter_add(1))])
            client.put("app/c", 1)
            with self.assertRaisesRegex(ShoalError, "stale"):
                client.get("app/a")
            self.now += 600
            client.find_page("app")

    def test_the_move_of_a_load_balancer_fails_only_the_first_read(self) -> None:
        client = self.connect("http://balancer")
        client.put("app/a", 1)
        self.now, self.balanced, self.unavailable = self.now + 600, "us", {"eu"}
        with self.assertRaisesRegex(ShoalError, "stale"):
            client.get("app/a")
        client.put("app/b", 1)
        self.now += 600
        client.get("app/b")

    def test_a_silent_region_leaves_time_for_a_far_one(self) -> None:
        client = self.connect("http://us1,http://eu1,http://eu2,http://eu3", timeout=2)
        client.get("app/k")
        self.delays = {"eu": 60, "us": 0.25}
        self.assertEqual(client.get("app/k").value, "us")

    def test_without_failover_no_other_region_replaces_a_misspelled_one(self) -> None:
        self.assertEqual(self.connect(region="usa").get("app/k").value, "eu")
        with self.assertRaisesRegex(ShoalError, "config.*usa"):
            self.connect(region="usa", failover=False).get("app/k")

    def test_nothing_leaves_the_region_without_failover_or_in_a_confined_keyspace(self) -> None:
        for is_confined in False, True:
            client = self.connect(failover=is_confined)
            if is_confined:
                self.settings = {"regions": ["eu"], "confined": True}
            client.put("app/k", 1)
            self.down = {"eu1", "eu2"}
            with self.assertRaisesRegex(ShoalError, "connect"):
                client.put("app/k", 2)
            self.assertLessEqual({request.url.host for request in self.sent}, self.down)

    def test_the_level_reaches_every_request_of_a_call(self) -> None:
        client = self.connect()
        client.put("app/k", 1, level="each")
        client.scan_page("app", level="each")
        client.find_page("app", level="each")
        client.collections("app", level="each")
        self.assertEqual([request.url.params["level"] for request in self.sent], ["each"] * 5)

    def test_the_first_request_and_each_item_of_a_batch_stay_in_their_area(self) -> None:
        self.connect().get("eu/k")
        self.assertEqual([request.url.host[:2] for request in self.sent], ["eu"])
        results = self.connect().apply_many(
            [(at, Operation.counter_add(1)) for at in ("eu/a", "us/b", "ap/c", "eu/d")]
        )
        self.assertEqual(
            [getattr(one, "code", None) for one in results], [None, None, "wrong_region", None]
        )
        sent = {
            request.url.host[:2]: [item["at"] for item in json.loads(request.content)]
            for request in self.sent
        }
        self.assertEqual(sent, {"eu": ["eu/a", "eu/d"], "us": ["us/b"]})

    def test_a_batch_of_which_a_region_serves_nothing_moves_to_the_next(self) -> None:
        client = self.connect()
        for self.unavailable, kind in ({"eu"}, Written), ({"eu", "us"}, ShoalError):
            self.assertIsInstance(client.apply_many([("app/k", Operation.counter_add(1))])[0], kind)

    def test_only_a_client_with_a_pinned_ca_follows_the_addresses_of_wrong_region(self) -> None:
        client = self.connect()
        with self.assertRaisesRegex(ShoalError, "wrong_region"):
            client.get("ap/k")
        client._cluster.pin = mock.Mock()
        self.assertEqual(client.get("ap/k").value, "ap")
        self.assertEqual([request.url.host for request in self.sent], ["ap1"])

    def test_a_repeated_write_stays_unknown_if_its_keyspace_cannot_be_looked_up(self) -> None:
        client = self.connect(region="eu")
        self.down = {"us1", "eu1", "eu2"}
        with self.assertRaises(UnknownOutcome):
            client.repeat(PendingWrite("POST", "data/app/k", {}, {}, b""))
