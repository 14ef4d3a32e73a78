"""64 concurrent callers add to counters under `shoal dev chaos`, and each addition must count once.
They are first the tasks of an `AsyncClient`, and then the threads of a `Client`. Part of the
release tier.

    counters_under_chaos.py [DURATION]
"""

import asyncio
import random
import subprocess
import sys
from collections import Counter
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from typing import Any

from cluster import TIMEOUT
from dev import Dev

from shoal_client import AsyncClient, Client, Operation, ShoalError, UnknownOutcome, Written

CALLERS_COUNT = 64
#: The callers share so many keys in `app`, and as many in the consistent keyspace `core`.
KEYS_COUNT = 48
#: Short enough that attempts time out during a fault.
CALL_SECONDS = 20

#: Calls a method of the client by its name.
Invoke = Callable[..., Awaitable[Any]]


class Callers:
    """The callers of one client, and what they were told."""

    def __init__(self, collection: str, invoke: Invoke) -> None:
        self.collection = collection
        self.invoke = invoke
        #: By key: the additions that have counted, and those to consistent keys that may have.
        self.counted = Counter[str]()
        self.uncertain = Counter[str]()
        self.errors = Counter[str]()

    async def run(self, chaos: "subprocess.Popen[bytes]") -> None:
        await asyncio.gather(*(self.add_during(chaos, seed) for seed in range(CALLERS_COUNT)))
        assert chaos.returncode == 0

    async def add_during(self, chaos: "subprocess.Popen[bytes]", seed: int) -> None:
        dice = random.Random(seed)
        while chaos.poll() is None:
            is_consistent = dice.random() < 0.1
            keyspace = "core" if is_consistent else "app"
            key = f"{keyspace}/{self.collection}/{dice.randrange(KEYS_COUNT)}"
            try:
                await (self.invoke("add", key, 1) if is_consistent else self.add_to_counter(key))
                self.counted[key] += 1
            except ShoalError as error:
                self.errors[error.code] += 1
                if error.code == "unknown":
                    self.uncertain[key] += 1

    async def add_to_counter(self, key: str) -> None:
        """Adds 1, and repeats the write until its outcome is known."""
        call = partial(self.invoke, "apply", key, Operation.counter_add(1))
        while True:
            try:
                written: Written = await call()
            except UnknownOutcome as error:
                self.errors["repeated"] += 1
                call = partial(self.invoke, "repeat", error.write)
            else:
                assert not written.at_least_once, key
                return

    def check(self, reader: Client) -> None:
        print(f"{self.collection}: {self.counted.total()} additions, errors {dict(self.errors)}")
        assert self.counted.total() > CALLERS_COUNT
        for keyspace in "app", "core":
            for number in range(KEYS_COUNT):
                key = f"{keyspace}/{self.collection}/{number}"
                surplus = (reader.get(key).value or 0) - self.counted[key]
                assert 0 <= surplus <= self.uncertain[key], (key, surplus)


async def with_tasks(dev: Dev, duration: str) -> Callers:
    async with AsyncClient(dev.urls, timeout=CALL_SECONDS) as shoal:
        callers = Callers("tasks", lambda name, *given: getattr(shoal, name)(*given))
        await callers.run(dev.chaos(seed=2, duration=duration))
    return callers


async def with_threads(dev: Dev, duration: str) -> Callers:
    loop = asyncio.get_running_loop()
    with Client(dev.urls, timeout=CALL_SECONDS) as shoal, ThreadPoolExecutor(CALLERS_COUNT) as pool:

        def invoke(name: str, *given: Any) -> Awaitable[Any]:
            return loop.run_in_executor(pool, getattr(shoal, name), *given)

        callers = Callers("threads", invoke)
        await callers.run(dev.chaos(seed=3, duration=duration))
    return callers


def main(stack: ExitStack, duration: str = "1m") -> None:
    dev = Dev(stack)
    reader = stack.enter_context(Client(dev.urls, timeout=TIMEOUT))
    asyncio.run(with_tasks(dev, duration)).check(reader)
    asyncio.run(with_threads(dev, duration)).check(reader)


if __name__ == "__main__":
    with ExitStack() as resources:
        main(resources, *sys.argv[1:])
