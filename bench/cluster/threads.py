"""Measures what I/O threads gain, and what they cost."""

import contextlib
import json
import os
import pathlib
import re
import statistics
import time
from dataclasses import dataclass

from http_costs import Connection, write_all
from measuring import bench, cluster
from servers import cpu_seconds, fail, table

CLIENTS = 512
IO_THREADS = 3
KEYS = 2_000
HTTP_GET = "HTTP get"


@dataclass
class Usage:
    """What the nodes of a cluster have used so far."""

    all_seconds: float = 0
    main_seconds: float = 0
    io_seconds: float = 0
    #: How often a main thread or an I/O thread has gone to sleep.
    sleeps: int = 0


def usage_of(servers):
    usage = Usage()
    for pid in servers.pids():
        usage.all_seconds += cpu_seconds(pid)
        for task in pathlib.Path(f"/proc/{pid}/task").iterdir():
            # Readers end when they are idle.
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                add_thread(usage, task)
    return usage


def add_thread(usage, task):
    name = (task / "comm").read_text()
    seconds = int((task / "schedstat").read_text().split()[0]) / 1e9
    if name.startswith("shoal node"):
        usage.main_seconds += seconds
    elif name.startswith("shoal-io-"):
        usage.io_seconds += seconds
    else:
        return
    status = (task / "status").read_text()
    usage.sleeps += int(re.search(r"^voluntary_ctxt_switches:\s*(\d+)", status, re.MULTILINE)[1])


def native_load(servers, op, seconds):
    """Runs `shoal bench`. Returns the number of operations, and their rate."""
    generators_count = max(1, len(os.sched_getaffinity(0)) // 4)
    load = ["--json", "bench", "--mix", op, "--keys", KEYS, "--filled", "--rounds", 1]
    load += ["--clients", CLIENTS // generators_count, "--connections", 16]
    generators = [servers.begin(*load, "--seconds", seconds) for _ in range(generators_count)]
    phases = [json.loads(generator.communicate()[0]) for generator in generators]
    if any(phase["errors"] for phase in phases):
        fail("requests have failed")
    return sum(phase["count"] for phase in phases), sum(phase["ops_per_s"] for phase in phases)


@contextlib.contextmanager
def http_clients(servers):
    """Writes a key for each client, and connects the clients. Gives a token and the connections."""
    token = servers.run("token", "create", "threads", "--grant", "write:cache")[0]["token"]
    items = [{"at": f"cache/http{number}", "put": "x" * 254} for number in range(CLIENTS)]
    write_all(servers, token, items)
    with contextlib.ExitStack() as stack:
        ports = (servers.ports[number % servers.count] for number in range(CLIENTS))
        yield token, [stack.enter_context(contextlib.closing(Connection(port))) for port in ports]


def http_load(token, connections, seconds):
    """Keeps a get in flight on each connection. Returns the number of gets, and their rate."""
    began = time.monotonic()
    count = 0
    while time.monotonic() - began < seconds:
        for number, connection in enumerate(connections):
            connection.send(token, f"GET /v1/data/cache/http{number}")
        for connection in connections:
            connection.receive()
        count += len(connections)
    return count, count / (time.monotonic() - began)


def measure(servers, op, seconds, http):
    """Runs one load. Returns the figures of a line of the table."""
    before = usage_of(servers)
    if op == HTTP_GET:
        count, rate = http_load(*http, seconds)
    else:
        count, rate = native_load(servers, op, seconds)
    after = usage_of(servers)

    main_seconds = after.main_seconds - before.main_seconds
    io_seconds = after.io_seconds - before.io_seconds
    # A get visits two replicas, and a put three.
    visits = min(servers.count, 3 if op == "put" else 2)
    return {
        "ops_per_s": rate,
        "cpu_us": 1e6 * (after.all_seconds - before.all_seconds) / count,
        "main_share": main_seconds / (main_seconds + io_seconds),
        "wake_ups": (after.sleeps - before.sleeps) / count / visits,
    }


def compare(binary, nodes_count, rounds, seconds):
    """Returns the lines for clusters of one size."""
    with (
        cluster(binary, nodes_count, settings="io_threads = 0\n") as without,
        cluster(binary, nodes_count, settings=f"io_threads = {IO_THREADS}\n") as threaded,
        http_clients(without) as http_without,
        http_clients(threaded) as http_threaded,
    ):
        for servers in (without, threaded):
            bench(servers, "--keys", KEYS, "--count", 1)
        lines = []
        # HTTP is first, because nodes close connections that are idle.
        for op in (HTTP_GET, "get", "put"):
            pairs = [
                (
                    measure(threaded, op, seconds, http_threaded),
                    measure(without, op, seconds, http_without),
                )
                for _ in range(rounds)
            ]
            median = lambda name: statistics.median(own[name] for own, _ in pairs)
            ratio = lambda name: statistics.median(own[name] / other[name] for own, other in pairs)
            lines.append(
                [
                    nodes_count,
                    op,
                    round(median("ops_per_s")),
                    f"{ratio('ops_per_s'):.2f}",
                    f"{median('cpu_us'):.1f}",
                    f"{ratio('cpu_us'):.2f}",
                    f"{median('main_share'):.0%}",
                    f"{median('wake_ups'):.2f}",
                ]
            )
        return lines


def threads(binary, rounds=3, seconds=3):
    lines = [line for count in (1, 3) for line in compare(binary, count, rounds, seconds)]
    print(f"with {IO_THREADS} I/O threads")
    head = [
        "NODES",
        "OP",
        "OPS/S",
        "OPS/S / WITHOUT",
        "CPU us",
        "CPU / WITHOUT",
        "MAIN THREAD",
        "WAKE-UPS",
    ]
    table(head, lines)
