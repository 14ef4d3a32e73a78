"""Measures the bytes that changes of the cluster metadata move between 12 nodes with 1,000
keyspaces.
"""

import concurrent.futures
import pathlib
import time

from http_costs import request
from measuring import cluster
from servers import WAIT_SECONDS, fail, table

NODES = 12
KEYSPACES = 1_000
# Time for the last nodes to pass a change on.
SETTLE_SECONDS = 3


def loopback_bytes():
    lines = (line.partition(":") for line in pathlib.Path("/proc/net/dev").read_text().splitlines())
    return next(int(counts.split()[0]) for name, _, counts in lines if name.strip() == "lo")


def measure(name, action):
    before, began = loopback_bytes(), time.monotonic()
    action()
    time.sleep(SETTLE_SECONDS)
    return [name, f"{(loopback_bytes() - before) / 1e6:.2f}", f"{time.monotonic() - began:.0f}"]


def metadata(binary):
    with cluster(binary, NODES) as servers:
        token = (servers.run("token", "create", "bench", "--grant", "admin:*") or fail("no token"))[
            0
        ]["token"]

        def create(number):
            request(
                servers.ports[0],
                token,
                f"PUT /v1/keyspaces/tenant-{number:05}",
                {"conflict": "lww"},
            )

        def layouts():
            return (servers.run("cluster", "status") or fail("no status"))[0]["active"]

        def join():
            before = layouts()
            servers.start(servers.add())
            for _ in range(WAIT_SECONDS):
                time.sleep(2)
                if len(active := layouts()) == 1 and active != before:
                    return
            fail("the join does not end")

        with concurrent.futures.ThreadPoolExecutor(20) as pool:
            list(pool.map(create, range(1, KEYSPACES)))
        # A new cluster first compares all its partitions.
        time.sleep(WAIT_SECONDS)
        actions = {
            "nothing": lambda: None,
            "create a keyspace": lambda: create(KEYSPACES),
            "join without data": join,
        }
        lines = [measure(name, action) for name, action in actions.items()]
    table(["CHANGE", "LOOPBACK MB", "SECONDS"], lines)
