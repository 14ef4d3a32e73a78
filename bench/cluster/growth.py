"""`bench/cluster/run growth`: what each kind of request costs on clusters of several sizes.

All nodes share this machine, so their throughput says little. But on separate machines, the busiest
node would limit it. So the speed-up is the inverse ratio of that node's CPU time for a request.

The CPU time and the datagrams of idle nodes are subtracted: they grow with the number of links, and
on separate machines they would be spread over many more requests. Datagrams are counted in a
network namespace, which has only the nodes and their clients.
"""

import contextlib
import pathlib
import statistics
import time
from dataclasses import dataclass

from http_costs import Connection, request, write_all
from measuring import bench, cluster
from servers import cpu_seconds, fail, table
from world import metered_network

SIZES = (3, 6, 12, 24)
NATIVE_CLIENTS_PER_NODE = 32
HTTP_CLIENTS_PER_NODE = 2
#: Each link sends a keep-alive every second, so the idle use is measured over whole seconds.
IDLE_SECONDS = 3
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
    datagrams: float


@dataclass
class Usage:
    """The CPU time of each node and the datagrams of all: up to a moment, or in a duration."""

    seconds: float
    cpu_us: list
    datagrams: float

    @classmethod
    def now(cls, servers):
        used = [cpu_seconds(pid) * 1e6 for pid in servers.pids()]
        return cls(time.monotonic(), used, sent_datagrams())

    def less(self, other, times=1):
        return Usage(
            self.seconds - times * other.seconds,
            [own - times * theirs for own, theirs in zip(self.cpu_us, other.cpu_us)],
            self.datagrams - times * other.datagrams,
        )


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
                    f"{cost.datagrams:.2f}",
                    f"{cost.busiest_us:.1f}",
                    f"{costs[SIZES[0]][title].busiest_us / cost.busiest_us:.1f}",
                ]
            )
    head = [
        "REQUEST",
        "NODES",
        "CPU us",
        "GETS",
        "REPLICA REQUESTS",
        "DATAGRAMS",
        "BUSIEST us",
        "SPEED-UP",
    ]
    table(head, lines)


def measure_cluster(binary, size, rounds, seconds):
    """Returns the median cost of each kind of request."""
    with metered_network(), cluster(binary, size) as servers:
        token = fill(servers)
        idle = idle_usage(servers)
        costs = {title: [] for title in [*NATIVE, *HTTP]}
        for _ in range(rounds):
            for title, (keyspace, mix) in NATIVE.items():
                with measured(servers, token, idle, costs[title]) as counts:
                    counts.append(native_load(servers, keyspace, mix, seconds))
            for title, request_of in HTTP.items():
                with measured(servers, token, idle, costs[title]) as counts:
                    counts.append(http_load(servers, token, request_of, seconds))
    share = sum(idle.cpu_us) / idle.seconds / 1e6 / size
    print(f"measured {size} nodes; an idle one uses {100 * share:.2f} % of a CPU", flush=True)
    return {title: median_of(each) for title, each in costs.items()}


def median_of(costs):
    return Cost(
        statistics.median(cost.all_us for cost in costs),
        statistics.median(cost.busiest_us for cost in costs),
        statistics.median(cost.replica_requests for cost in costs),
        statistics.median(cost.datagrams for cost in costs),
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


def idle_usage(servers):
    """Returns the least of a few samples, because the first may have work from earlier requests."""
    samples = []
    for _ in range(3):
        before = Usage.now(servers)
        time.sleep(IDLE_SECONDS)
        samples.append(Usage.now(servers).less(before))
    return min(samples, key=lambda sample: sum(sample.cpu_us))


@contextlib.contextmanager
def measured(servers, token, idle, costs):
    """Gives a list, to which the caller appends its number of requests. Appends their `Cost` to
    `costs`.
    """
    counts = []
    requests_before = replica_requests(servers, token)
    before = Usage.now(servers)
    yield counts
    used = Usage.now(servers).less(before)
    used = used.less(idle, times=used.seconds / idle.seconds)
    requests = replica_requests(servers, token) - requests_before
    totals = [sum(used.cpu_us), max(used.cpu_us), requests, used.datagrams]
    costs.append(Cost(*(total / sum(counts) for total in totals)))


def sent_datagrams():
    """Returns the namespace's count of datagrams. Packets that leave in one call count as one."""
    lines = pathlib.Path("/proc/thread-self/net/snmp").read_text().splitlines()
    names, values = (line.split() for line in lines if line.startswith("Udp:"))
    return int(values[names.index("OutDatagrams")])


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
