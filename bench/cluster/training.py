"""`bench/cluster/run training`: the mixed workload by whose profile scripts/release lays out the
program. Code that this workload does not run still works, but gains nothing.
"""

import contextlib
import signal

from http_costs import CONNECTIONS, Connection
from measuring import bench, cluster
from servers import fail

KEYS = 2_000
#: Each keyspace with the options that create it, and the mixes of `shoal bench` that run in it.
KEYSPACES = {
    "values": (["--conflict", "lww", "--layout", "key"], "put,get,a,b"),
    "counters": (["--conflict", "lww"], "counter"),
    "ranges": (["--conflict", "lww"], "e"),
    "documents": (["--conflict", "lww"], "json,patch,find"),
    "accounts": (["--consistent", "--layout", "key"], "replace,get,pair"),
}


def training(binary, seconds=3):
    for io_threads in (0, 2):
        # With little memory, the nodes flush and read their files, too.
        limits = f"memory_bytes_max = {16 << 20}\n"
        with cluster(binary, 3, limits, settings=f"io_threads = {io_threads}\n") as servers:
            send_native_requests(servers, seconds)
            send_http_requests(servers)
            # A process writes its profile when it exits, so it must not be killed.
            for index in range(servers.count):
                servers.end(index, signal.SIGTERM)


def send_native_requests(servers, seconds):
    for keyspace, (options, mixes) in KEYSPACES.items():
        servers.run("keyspace", "create", keyspace, *options) or fail(f"no keyspace {keyspace}")
        if keyspace == "documents":
            servers.run("index", "create", keyspace, "f0", "--wait") or fail("no index")
        load = ["--keyspace", keyspace, "--mix", mixes, "--keys", KEYS, "--clients", 64]
        for mix, phase in bench(servers, *load, "--seconds", seconds).items():
            print(f"{keyspace}, {mix}: {phase['count']} operations", flush=True)


def send_http_requests(servers):
    token = servers.run("token", "create", "training", "--grant", "write:*")[0]["token"]
    with contextlib.ExitStack() as stack:
        connections = [
            stack.enter_context(contextlib.closing(Connection(servers.ports[0])))
            for _ in range(CONNECTIONS)
        ]
        for first in range(0, KEYS, CONNECTIONS):
            rounds = zip(*(http_requests(first + offset) for offset in range(CONNECTIONS)))
            for requests in rounds:
                for connection, request in zip(connections, requests):
                    connection.send(token, *request)
                for connection in connections:
                    connection.receive()


def http_requests(number):
    """Returns the request line and the body of some requests for one document."""
    address = f"documents/orders/{number}"
    order = {"f0": number, "customer": f"customer {number}", "items": ["tea", "milk"]}
    json_type = "Content-Type: application/json\r\n"
    return [
        (f"PUT /v1/data/{address}", order, json_type),
        (f"GET /v1/data/{address}",),
        (f"GET /v1/data/{address}",),
        ("POST /v1/batch", [{"at": address, "patch": {"paid": True}}], json_type),
        ("POST /v1/query/documents/orders", {"where": {"f0": number}}, json_type),
    ]
