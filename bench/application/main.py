"""A Python application that gets and puts through one driver. bench/applications.py starts it.

Shape: the first line of the input has the settings, in JSON. Each further line orders a phase, in
which each caller makes its next call when the last one has ended. A line of output has its results,
with the names of `shoal bench`. The driver stays connected between the phases. main.mjs does the
same in Node.js.
Invariant: a call without success counts as an error, not as an operation.
"""

import asyncio
import json
import random
import sys
import time

from drivers import ASYNCIO_DRIVERS, BLOCKING_DRIVERS

#: The share of puts in each mix of `shoal bench` that is used here.
PUT_SHARES = {"get": 0, "a": 0.5, "put": 1}


class Phase:
    """Chooses the calls of a phase, and collects their results."""

    def __init__(self, settings, order):
        self.keys = [f"application-{number:08}" for number in range(settings["keys"])]
        self.value = {"text": "x" * (settings["value_bytes"] - len('{"text":""}'))}
        self.put_share = PUT_SHARES[order["mix"]]
        self.latencies = []
        self.errors = 0
        self.last_error = None
        self.began_cpu = time.process_time()
        self.began = time.monotonic()
        self.end = self.began + order["seconds"]

    def record(self, call_began):
        self.latencies.append(time.monotonic() - call_began)

    def record_error(self, error):
        self.errors += 1
        self.last_error = repr(error)

    def print_results(self):
        seconds = time.monotonic() - self.began
        cpu_seconds = time.process_time() - self.began_cpu
        count = len(self.latencies)
        latencies = sorted(self.latencies) or [0]
        results = {
            "count": count,
            "errors": self.errors,
            "last_error": self.last_error,
            "ops_per_s": count / seconds,
            "client_cpu_us_per_op": 1e6 * cpu_seconds / max(count, 1),
            "latency_us": {"p50": 1e6 * latencies[count // 2], "max": 1e6 * latencies[-1]},
        }
        print(json.dumps(results), flush=True)


def serve_blocking(settings):
    with BLOCKING_DRIVERS[settings["driver"]](settings) as driver:
        for line in sys.stdin:
            phase = Phase(settings, json.loads(line))
            blocking_caller(driver, phase)
            phase.print_results()


def blocking_caller(driver, phase):
    while (began := time.monotonic()) < phase.end:
        key = random.choice(phase.keys)
        try:
            if random.random() < phase.put_share:
                driver.put(key, phase.value)
            else:
                check(driver.get(key), phase.value)
        except Exception as error:
            phase.record_error(error)
        else:
            phase.record(began)


async def serve_asyncio(settings):
    async with ASYNCIO_DRIVERS[settings["driver"]](settings) as driver:
        # The event loop goes on between the phases, because a driver may have background work.
        while line := await asyncio.to_thread(sys.stdin.readline):
            order = json.loads(line)
            phase = Phase(settings, order)
            callers = [asyncio_caller(driver, phase) for _ in range(order["callers"])]
            await asyncio.gather(*callers)
            phase.print_results()


async def asyncio_caller(driver, phase):
    while (began := time.monotonic()) < phase.end:
        key = random.choice(phase.keys)
        try:
            if random.random() < phase.put_share:
                await driver.put(key, phase.value)
            else:
                check(await driver.get(key), phase.value)
        except Exception as error:
            phase.record_error(error)
            # A call that fails without waiting would keep the other callers from running.
            await asyncio.sleep(0)
        else:
            phase.record(began)


def check(value, expected):
    if value != expected:
        raise ValueError(f"a get returned {value!r}")


def main():
    settings = json.loads(sys.stdin.readline())
    if settings["is_blocking"]:
        serve_blocking(settings)
    else:
        asyncio.run(serve_asyncio(settings))


main()
