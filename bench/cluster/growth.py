"""`bench/cluster/run growth`: what each kind of request costs on clusters of several sizes.

All nodes share this machine, so their throughput says little. But on separate machines, the busiest
node would limit it. So the speed-up is the inverse ratio of that node's CPU time for a request.
"""

import contextlib
import statistics
import time
from dataclasses import dataclass

from http_costs import Connection, request, write_all
from measuring import bench, cluster
from servers import fail, table

SIZES = (3, 6, 12, 24)
NATIVE_CLIENTS_PER_NODE = 32
HTTP_CLIENTS_PER_NODE = 2
KEYS = 2_000
COLLECTIONS = 200
#: The keyspace and the mix of `shoal bench` for each kind of native request.
NATIVE = {
    "get": ("cache", "get"),
    "put": ("cache", "put"),
    "conditional put": ("accounts", "replace"),
    "transaction on two keys": ("accounts", "pair"),
}
JSON = "Content-Type: application/json\r\n"
#: The request line, and any body and headers, of the request with a number.
HTTP = {
    "HTTP get": lambda number: (f"GET /v1/data/users/user{number % KEYS}",),
    "query in a collection": lambda number: (
        f"POST /v1/query/orders/customer{number % COLLECTIONS}",
        {"where": {"open": True}},
        JSON,
    ),
    "page of a keyspace": lambda _: ("POST /v1/query/users", {"limit": 20}, JSON),
    "one row by index across a keyspace": lambda number: (
        "POST /v1/query/users",
        {"where": {"email": f"{number % KEYS}@example.com"}},
        JSON,
    ),
}


@dataclass
class Cost:
    """What the nodes use for one request."""

    all_us: float
    busiest_us: float
    replica_requests: float


def growth(binary, rounds=3, seconds=2):
    costs = {size: measure_cluster(binary, size, rounds, seconds) for size in SIZES}
    lines = []
    for title in [*NATIVE, *HTTP]:
        for size in SIZES:
            cost = costs[size][title]
            get = costs[size]["HTTP get" if title in HTTP else "get"]
            lines.append(
                [
                    title,
                    size,
                    f"{cost.all_us:.0f}",
                    f"{cost.all_us / get.all_us:.1f}",
                    f"{cost.replica_requests:.1f}",
                    f"{cost.busiest_us:.1f}",
                    f"{costs[SIZES[0]][title].busiest_us / cost.busiest_us:.1f}",
                ]
            )
    head = ["REQUEST", "NODES", "CPU us", "GETS", "REPLICA REQUESTS", "BUSIEST us", "SPEED-UP"]
    table(head, lines)


def measure_cluster(binary, size, rounds, seconds):
    """Returns the median cost of each kind of request."""
    with cluster(binary, size) as servers:
        token = fill(servers)
        costs = {title: [] for title in [*NATIVE, *HTTP]}
        for _ in range(rounds):
            for title, (keyspace, mix) in NATIVE.items():
                with measured(servers, token, costs[title]) as counts:
                    counts.append(native_load(servers, keyspace, mix, seconds))
            for title, request_of in HTTP.items():
                with measured(servers, token, costs[title]) as counts:
                    counts.append(http_load(servers, token, request_of, seconds))
    print(f"measured {size} nodes", flush=True)
    return {title: median_of(each) for title, each in costs.items()}


def median_of(costs):
    return Cost(
        statistics.median(cost.all_us for cost in costs),
        statistics.median(cost.busiest_us for cost in costs),
        statistics.median(cost.replica_requests for cost in costs),
    )


def fill(servers):
    """Creates the keyspaces and their rows. Returns a token."""
    for command in (
        "keyspace create accounts --consistent --layout key",
        "keyspace create users --conflict lww --layout key",
        "keyspace create orders --conflict lww",
        "index create users email --wait",
    ):
        if servers.run(*command.split()) is None:
            fail(f"`shoal {command}` has failed")
    token = servers.run("token", "create", "growth", "--grant", "admin:*")[0]["token"]

    items = []
    for number in range(KEYS):
        items.append({"at": f"users/user{number}", "put": {"email": f"{number}@example.com"}})
        order = f"orders/customer{number % COLLECTIONS}/{number}"
        items.append({"at": order, "put": {"open": number < KEYS / 2}})
    write_all(servers, token, items)
    for keyspace, mix in NATIVE.values():
        bench(servers, "--keyspace", keyspace, "--mix", mix, "--keys", KEYS, "--count", 1)
    return token


@contextlib.contextmanager
def measured(servers, token, costs):
    """Gives a list, to which the caller appends its number of requests. Appends their `Cost` to
    `costs`.
    """
    counts = []
    requests_before = replica_requests(servers, token)
    cpu_before = cpu_us(servers)
    yield counts
    used = [after - before for after, before in zip(cpu_us(servers), cpu_before)]
    requests = replica_requests(servers, token) - requests_before
    count = sum(counts)
    costs.append(Cost(sum(used) / count, max(used) / count, requests / count))


def cpu_us(servers):
    # These are the ids of the processes' CPU clocks on Linux.
    return [time.clock_gettime(~pid << 3 | 2) * 1e6 for pid in servers.pids()]


def replica_requests(servers, token):
    count = 0
    for port in servers.ports:
        for line in request(port, token, "GET /metrics").decode().splitlines():
            if line.startswith("shoal_replica_duration_seconds_count"):
                count += float(line.split()[-1])
    return count


def native_load(servers, keyspace, mix, seconds):
    """Returns the number of requests."""
    load = ["--keyspace", keyspace, "--mix", mix, "--keys", KEYS, "--filled", "--seconds", seconds]
    return bench(servers, *load, "--clients", NATIVE_CLIENTS_PER_NODE * servers.count)[mix]["count"]


def http_load(servers, token, request_of, seconds):
    """Keeps requests in flight at all nodes. Returns their number."""
    with contextlib.ExitStack() as stack:
        ports = servers.ports * HTTP_CLIENTS_PER_NODE
        connections = [stack.enter_context(contextlib.closing(Connection(port))) for port in ports]
        began = time.monotonic()
        count = 0
        while time.monotonic() - began < seconds:
            for number, connection in enumerate(connections, count):
                connection.send(token, *request_of(number))
            for connection in connections:
                connection.receive()
            count += len(connections)
    return count
