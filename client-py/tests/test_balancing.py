"""Runs balancing.json, which balancing.md describes. `Client` runs the cases with one caller."""

import asyncio
import copy
import inspect
import json
import pathlib
import unittest
from collections import Counter
from typing import Any
from unittest import mock

import httpx
from scripted import through
from virtual_cluster import (
    Json,
    Received,
    VirtualAsyncTransport,
    VirtualBlockingTransport,
    VirtualCluster,
    VirtualSelector,
)

from shoal_client import AsyncClient, Client, Operation, ShoalError, UnknownOutcome
from shoal_client._calls import Sleep, Start
from shoal_client._http.exchange import Exchange

CASES = json.loads(pathlib.Path(__file__).with_name("balancing.json").read_text())


def argument(value: Any, caller: int) -> Any:
    match value:
        case str():
            return value.replace("{n}", str(caller))
        case {"$text": length}:
            return "x" * length
        case {"$operation": [[name, *given]]}:
            return getattr(Operation, name)(*argument(given, caller))
        case dict():
            return {name: argument(one, caller) for name, one in value.items()}
        case list():
            return [argument(one, caller) for one in value]
    return value


def is_sequential(case: Json) -> bool:
    """Returns whether a case can do without concurrent calls and background work that waits."""
    runs = [step["run"] for step in case["steps"] if "run" in step]
    return all(
        len(run) == 1 and "callers" not in run[0] and run[0]["call"] != "lock" for run in runs
    )


class Balancing(unittest.TestCase):
    def test_each_case_holds_for_the_client_for_asyncio(self) -> None:
        for case in CASES:
            with self.subTest(case["name"]):
                self.play(case, AsyncClient)

    def test_each_case_with_one_caller_holds_for_the_blocking_client(self) -> None:
        for case in filter(is_sequential, CASES):
            with self.subTest(case["name"]):
                self.play(case, Client)

    def test_the_repetition_of_a_hedged_write_never_falls_back(self) -> None:
        cluster = VirtualCluster({"a": {}, "b": {}})
        cluster.keys["k"] = {"first": [{"hang": True}], "crowded": True}
        with mock.patch("time.monotonic", lambda: cluster.now):
            client = connect(Client, cluster, {})
            with self.assertRaises(UnknownOutcome) as raised:
                client.apply("app/c/k", Operation.counter_add(1))
            self.assertRaises(UnknownOutcome, client.repeat, raised.exception.write)
        self.assertEqual(counts_of(cluster.received)["may_fall_back"], 0)

    def test_a_client_sees_its_own_change_of_the_keyspaces(self) -> None:
        hosts_that_know = set()

        def respond(request: httpx.Request) -> httpx.Response:
            keyspace = {"name": "app", "n": 3, "r": 2, "w": 2, "layout": "collection"}
            if request.method == "DELETE":
                hosts_that_know.add(request.url.host)
                return httpx.Response(200, json=keyspace)
            listed = [] if request.url.host in hosts_that_know else [keyspace]
            return httpx.Response(200, json=listed)

        client = through(httpx.MockTransport(respond), Client("http://a,http://b,http://c"))
        client.drop_keyspace("app")
        for _ in range(3):
            self.assertEqual(client.keyspaces(), [])

    def test_a_response_that_keeps_trickling_does_not_outlast_the_timeout(self) -> None:
        cluster = VirtualCluster({"a": {}, "b": {}})
        with mock.patch("time.monotonic", lambda: cluster.now):
            client = connect(Client, cluster, {"options": {"timeout": 10}})
            client.get("app/c/k")
            cluster.keys["k"] = {"hang": True}
            began = cluster.now
            # Each exchange seems to have received a byte just now.
            active_at = property(lambda _: cluster.now, lambda _, __: None)
            with mock.patch.object(Exchange, "active_at", active_at, create=True):
                self.assertRaises(ShoalError, client.get, "app/c/k")
        self.assertAlmostEqual(cluster.now - began, 10)

    def play(self, case: Json, kind: type) -> None:
        self.cluster = VirtualCluster(case.get("nodes", {"a": {}, "b": {}, "c": {}}))
        loop = asyncio.SelectorEventLoop(VirtualSelector(self.cluster))
        self.addCleanup(loop.close)
        with mock.patch("time.monotonic", lambda: self.cluster.now):
            self.client = connect(kind, self.cluster, case)
            try:
                loop.run_until_complete(self.play_steps(copy.deepcopy(case["steps"])))
            finally:
                if kind is AsyncClient:
                    loop.run_until_complete(self.client.close())

    async def play_steps(self, steps: list[Json]) -> None:
        previous_nodes = None
        for step in steps:
            self.cluster.nodes |= step.get("nodes", {})
            self.cluster.keys |= step.get("keys", {})
            await asyncio.sleep(step.get("wait_ms", 0) / 1000)
            if "run" not in step:
                continue

            self.cluster.received = []
            await asyncio.gather(*map(self.run_callers, step["run"]))
            counts = counts_of(self.cluster.received)
            for name in counts.keys() & step.keys() - {"at"}:
                self.assert_within(counts[name], step[name], (name, step))
            for node, expected in step.get("at", {}).items():
                self.assert_within(counts["at"][node], expected, (counts["at"], step))
            if step.get("same_nodes"):
                self.assertEqual(set(counts["at"]), previous_nodes, step)
            previous_nodes = set(counts["at"])

    async def run_callers(self, callers: Json) -> None:
        numbers = range(callers.get("callers", 1))
        errors: Counter[str | None] = Counter()
        longest = max(await asyncio.gather(*(self.run_caller(callers, n, errors) for n in numbers)))
        if "successes" in callers:
            self.assert_within(errors.pop(None, 0), callers["successes"], callers)
        self.assertEqual(set(errors), {callers.get("error")}, callers)
        if "longest_ms" in callers:
            self.assert_within(round(longest * 1000), callers["longest_ms"], callers)

    async def run_caller(self, callers: Json, number: int, errors: Counter[str | None]) -> float:
        """Makes the calls of one caller, counts their errors, and returns the longest duration."""
        longest = 0.0
        for _ in range(callers.get("times", 1)):
            began = self.cluster.now
            error = await self.error_of_call(callers, number)
            errors[error] += 1
            longest = max(longest, self.cluster.now - began)
            if "pause_ms" in callers:
                await asyncio.sleep(callers["pause_ms"] / 1000)
        return longest

    async def error_of_call(self, callers: Json, number: int) -> str | None:
        task = asyncio.current_task()
        if task and "cancel_ms" in callers:
            asyncio.get_running_loop().call_later(callers["cancel_ms"] / 1000, task.cancel)

        target = self.client.files(callers["files"]) if "files" in callers else self.client
        method = getattr(target, callers["call"])
        try:
            result = method(*argument(callers["args"], number), **callers.get("options", {}))
            if callers["call"] == "lock":
                async with result:
                    pass
            elif inspect.isawaitable(result):
                result = await result
        except ShoalError as error:
            self.assertIn(callers.get("message", ""), str(error))
            return error.code
        except asyncio.CancelledError:
            return "cancelled"

        for name, expected in callers.get("result", {}).items():
            self.assertEqual(getattr(result, name), expected, callers)
        return None

    def assert_within(self, found: int, expected: int | list[int], context: object) -> None:
        least, most = expected if isinstance(expected, list) else (expected, expected)
        self.assertTrue(least <= found <= most, f"{found} is not {expected}: {context}")


def connect(kind: type, cluster: VirtualCluster, case: Json) -> Any:
    authorities = [f"{host}:7400" for host in case.get("hosts", cluster.nodes)]
    if case.get("pinned"):
        urls = f"shoal://{','.join(authorities)}/?ca=sha256:{'0' * 64}"
    else:
        urls = ",".join(f"http://{authority}" for authority in authorities)
    client = kind(urls, **case.get("options", {}))
    if kind is AsyncClient:
        client._new_transport = lambda: VirtualAsyncTransport(cluster)
        return client

    usual = client._perform

    def perform(step: Any, held: Any) -> Any:
        # Virtual time has one thread, so background work runs at once.
        if isinstance(step, Start):
            client._run(step.call)
        elif isinstance(step, Sleep):
            cluster.now += step.seconds
        else:
            return usual(step, held)

    client._transport = VirtualBlockingTransport(cluster)
    client._perform = perform
    return client


def counts_of(received: list[Received]) -> Json:
    at = Counter(request.node for request in received for _ in request.items)
    numbered = [
        (item["session"], request.parameters.get("fallback"))
        for request in received
        for item in request.items
        if item.get("session")
    ]
    return {
        "requests": len(received),
        "batches": sum(request.is_batch for request in received),
        "attempts": at.total(),
        "at": at,
        "nodes_count": len(at),
        "numbers_count": len({number for number, _ in numbered}),
        "may_fall_back": sum(fallback != "false" for _, fallback in numbered),
    }
