"""Starts a temporary cluster, runs `shoal bench` on it, and prints results."""

import concurrent.futures
import contextlib
import pathlib
import shutil
import tempfile
import time

from peers import PostgresServers, find
from relay import Relays
from servers import WAIT_SECONDS, Servers, fail

# The round trip between two regions.
REGIONS_SECONDS = 0.080


@contextlib.contextmanager
def cluster(binary, count, limits="", under=(), regions=None, settings=""):
    """Starts a cluster, waits until it accepts requests, and creates the keyspace for
    `shoal bench`.
    """
    directory = pathlib.Path(tempfile.mkdtemp(prefix="shoal-cluster-"))
    servers = Servers(binary, directory, count, limits, under)
    servers.settings = settings
    try:
        if regions:
            servers.advertised = Relays(dict(zip(servers.ports, regions)), REGIONS_SECONDS).ports
        servers.start_all()
        began = time.monotonic()
        while (
            servers.run("keyspace", "create", "cache", "--conflict", "lww", "--layout", "key")
            is None
        ):
            if time.monotonic() - began > WAIT_SECONDS:
                fail(f"{count} nodes do not serve after {WAIT_SECONDS} s")
        yield servers
    finally:
        servers.stop()
        shutil.rmtree(directory, ignore_errors=True)


@contextlib.contextmanager
def postgres(clients):
    """Starts PostgreSQL with its standbys."""
    if not find("postgres"):
        fail("there is no PostgreSQL; run scripts/setup peers")
    with tempfile.TemporaryDirectory(prefix="shoal-postgres-") as directory:
        servers = PostgresServers(pathlib.Path(directory), clients)
        try:
            servers.ready()
            yield servers
        finally:
            servers.stop()


def bench(servers, *arguments, index=0):
    """Runs `shoal bench`. Returns its results for each mix."""
    pids = [part for pid in servers.pids() for part in ("--pid", pid)]
    phases = servers.run("bench", "--rounds", 1, *pids, *arguments, index=index)
    return {phase["op"]: phase for phase in phases or fail("shoal bench failed")}


def builds_ratios(binary, against):
    """Returns for puts and gets the ratios of throughput and of CPU time between two builds, one
    pair for each round.
    """
    ratios = {}
    with (
        cluster(binary, 3) as first,
        cluster(against, 3) as second,
        concurrent.futures.ThreadPoolExecutor() as pool,
    ):
        load = lambda servers: bench(
            servers, "--mix", "put,get", "--clients", 64, "--keys", 2_000, "--seconds", 3
        )
        rounds = [list(pool.map(load, [first, second])) for _ in range(9)]
    for results in rounds:
        for op, own in results[0].items():
            ratios.setdefault(op, []).append(
                [own[name] / results[1][op][name] for name in ("ops_per_s", "nodes_cpu_us_per_op")]
            )
    return ratios
