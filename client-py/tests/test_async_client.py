"""Tests the client for asyncio against real nodes."""

import asyncio
import itertools
from concurrent.futures import ThreadPoolExecutor
from contextlib import (
    AsyncExitStack,
    aclosing,
)
from typing import Any

import httpx
from client_case import CLUSTER, WithLoop
from cluster import TIMEOUT
from scripted import through

from shoal_client import (
    AsyncClient,
    Client,
    Operation,
    ShoalError,
    Written,
)


class Awaiting(WithLoop):
    async def test_a_lock_has_one_holder(self) -> None:
        async with AsyncClient(CLUSTER.urls, token=CLUSTER.token, timeout=TIMEOUT) as shoal:
            async with shoal.lock("core/tasks/lock", seconds=TIMEOUT) as first:
                with self.assertRaisesRegex(ShoalError, "held"):
                    async with shoal.lock("core/tasks/lock", wait=0):
                        pass
            async with shoal.lock("core/tasks/lock", wait=0) as second:
                self.assertGreater(second.fence, first.fence)

    async def test_the_holder_is_told_when_its_renewed_lease_is_lost(self) -> None:
        key, lost = "core/told/key", asyncio.Event()
        async with AsyncClient(CLUSTER.urls, token=CLUSTER.token, timeout=TIMEOUT) as shoal:
            with self.assertRaisesRegex(ShoalError, "not_held"):
                async with shoal.lock(key, seconds=12, on_lost=lost.set) as lease:
                    while (await shoal.get(key)).version == lease.fence:
                        pass
                    await shoal.delete(key)
                    await asyncio.wait_for(lost.wait(), TIMEOUT)
                    self.assertFalse(lease.is_held)

    async def test_a_cancellation_at_any_point_releases_the_lock(self) -> None:
        async def cancel_at(point: int, cancels_all: bool) -> None:
            points = itertools.count()

            async def pass_point() -> None:
                # Each later point cancels again.
                if next(points) in range(point, 5):
                    for task in asyncio.all_tasks() - before if cancels_all else [holder]:
                        task.cancel()
                await asyncio.sleep(0)

            class Cancelling(httpx.AsyncHTTPTransport):
                async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
                    await pass_point()
                    response = await super().handle_async_request(request)
                    await response.aread()
                    await pass_point()
                    return response

            async def hold() -> None:
                async with shoal.lock(f"core/cancelled/{point}-{cancels_all}", seconds=86400):
                    await pass_point()

            async with through(
                Cancelling(), AsyncClient(CLUSTER.urls, token=CLUSTER.token, timeout=TIMEOUT)
            ) as shoal:
                before, holder = asyncio.all_tasks(), asyncio.create_task(hold())
                await asyncio.wait([holder])
                self.assertTrue(holder.cancelled())

        for point, cancels_all in itertools.product(range(5), [False, True]):
            await cancel_at(point, cancels_all)
        async with AsyncClient(CLUSTER.urls, token=CLUSTER.token, timeout=TIMEOUT) as shoal:
            self.assertEqual([entry.key async for entry in shoal.scan("core/cancelled")], [])

    async def test_a_call_is_served_beside_a_hundred_watches(self) -> None:
        async with (
            AsyncClient(CLUSTER.urls, token=CLUSTER.token, timeout=TIMEOUT) as shoal,
            AsyncExitStack() as watches,
        ):
            for number in range(101):
                await anext(
                    await watches.enter_async_context(aclosing(shoal.watch(f"app/room{number}")))
                )
            self.assertTrue((await shoal.get("app/room0/key")).is_absent)

    async def test_tasks_count_in_one_session_and_a_watch_sees_the_sum(self) -> None:
        async with AsyncClient(CLUSTER.urls, token=CLUSTER.token, timeout=TIMEOUT) as shoal:
            await asyncio.gather(
                *[shoal.apply(f"app/tasks/{n % 2}", Operation.counter_add(1)) for n in range(40)]
            )
            self.assertEqual([entry.value async for entry in shoal.scan("app/tasks")], [20, 20])
            assert shoal._cluster.writer.session
            self.assertEqual(list(shoal._cluster.writer.session.numbers.values()), [20, 20])
            async for change in shoal.watch("app/tasks"):
                if change.entry.value == 20:
                    break

    def test_threads_with_an_event_loop_for_each_call_count_exactly_in_one_session(self) -> None:
        shoal = AsyncClient(CLUSTER.urls, token=CLUSTER.token, timeout=TIMEOUT)

        def add(_: int) -> Written:
            return asyncio.run(shoal.apply("app/loops/key", Operation.counter_add(1)))

        with ThreadPoolExecutor(8) as threads:
            list(threads.map(add, range(24)))
        assert shoal._cluster.writer.session
        self.assertEqual(shoal._cluster.writer.session.numbers, {"data/app/loops/key": 24})
        with Client(CLUSTER.urls, token=CLUSTER.token, timeout=TIMEOUT) as reader:
            self.assertEqual(reader.get("app/loops/key").value, 24)

    async def test_calls_that_share_a_request_get_the_results_of_single_ones(self) -> None:
        keys = ["app/shared/a b", "app/shared/absent", "core/shared/absent", "docs/shared/a"]
        async with AsyncClient(CLUSTER.urls, token=CLUSTER.token, timeout=TIMEOUT) as shoal:
            await shoal.put(keys[0], {"n": 2**63 + 1}, w=3)
            await shoal.put_document(keys[3], {"title": "\u2028"}, w=3)
            for read in shoal.get, shoal.get_document:
                alone = [await read(key) for key in keys]
                self.assertEqual(await asyncio.gather(*map(read, keys)), alone)

            results: list[Any] = await asyncio.gather(
                shoal.apply(keys[0], Operation.counter_add(1)),
                shoal.apply(keys[1], Operation.counter_add(1)),
                return_exceptions=True,
            )
            self.assertEqual((results[0].code, results[1].weak), ("wrong_type", False))

    async def test_many_tasks_fetch_the_settings_and_a_session_once(self) -> None:
        paths = []

        class Noting(httpx.AsyncHTTPTransport):
            async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
                response = await super().handle_async_request(request)
                paths.extend([request.url.path] * response.is_success)
                return response

        async with through(
            Noting(), AsyncClient(CLUSTER.urls[:1], token=CLUSTER.token, timeout=TIMEOUT)
        ) as shoal:
            await asyncio.gather(*[shoal.put(f"app/many/{n}", n) for n in range(200)])
        self.assertEqual(
            [path for path in paths if "/data/" not in path], ["/v1/keyspaces/app", "/v1/sessions"]
        )

    async def test_a_cancelled_write_does_not_swallow_the_next_one(self) -> None:
        class Cancelling(httpx.AsyncHTTPTransport):
            async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
                response = await super().handle_async_request(request)
                if response.is_success and "cancelled" in request.url.path and not first.done():
                    first.cancel()
                return response

        async with through(
            Cancelling(), AsyncClient(CLUSTER.urls, token=CLUSTER.token, timeout=TIMEOUT)
        ) as shoal:
            first = asyncio.create_task(shoal.apply("app/cancelled/key", Operation.counter_add(1)))
            await asyncio.wait([first])
            await shoal.apply("app/cancelled/key", Operation.counter_add(1))
            self.assertEqual(
                (first.cancelled(), (await shoal.get("app/cancelled/key")).value), (True, 2)
            )
