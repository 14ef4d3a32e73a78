"""`bench/cluster/run resilience`: how the clients spread their calls, and leave a bad node.

Shape: each round has a new cluster of six nodes for each checkout. Three scenarios run on it, each
with new clients. They yield a `Figure` for each client. Its value is `None` if calls have failed.
"""

import collections
import contextlib
import dataclasses
import re
import statistics
import time

from applications import ASYNCIO, BLOCKING, NODE, RUST, Checkout, Target, fill
from servers import ROOT, fail, table
from world import request, together, until, world

NODES_COUNT = 6
RUNTIMES = [RUST, BLOCKING, ASYNCIO, NODE]
CALLERS = 64
KEYS = 2_000
VALUE_BYTES = 256
#: Queries run through a whole rolling restart. They are few and short, so that they leave the
#: processors to the nodes and the other clients.
QUERY_CALLERS = 1
QUERY_KEYS = 100
#: The clients get this time after a rolling restart, because a circuit breaker probes a node about
#: every 10 s.
RETURN_SECONDS = 12
#: Requests are counted so long to find the node that a client uses most. That node then hangs.
CHOICE_SECONDS = 1
#: The calls go on so much longer, because busy nodes are slow to send their counts.
LEAD_SECONDS = 3
DELAY = "200ms"
LEARNING_RUNS = 4
#: The labels `operation` under which nodes count gets and puts, and queries.
KEY_OPERATIONS = "get|write|operate|batch"
QUERY_OPERATIONS = "query"

#: `summary` turns the figures of all rounds into one, which may be at most `limit`.
Goal = collections.namedtuple("Goal", "title summary limit")
SHARE = Goal("busiest node / mean", statistics.median, 1.5)
SHARE_AFTER = Goal("busiest node / mean, after a rolling restart", statistics.median, 1.5)
GAP = Goal("longest gap when a node hangs, s", max, 0.5)
LATE = {
    op: Goal(f"median {op}, begun at a late node / at a healthy one", statistics.median, 2)
    for op in ("get", "put")
}
GOALS = [SHARE, SHARE_AFTER, GAP, *LATE.values()]

Figure = collections.namedtuple("Figure", "goal client value")


def resilience(binary, before=None, rounds=3, seconds=5):
    checkouts = {"shoal": Checkout(ROOT, binary)}
    if before:
        checkouts["before"] = Checkout.earlier(before)

    # The values of all rounds, by goal, client and checkout.
    results = {goal: collections.defaultdict(dict) for goal in GOALS}
    for round_index in range(rounds):
        for name, checkout in checkouts.items():
            for goal, client, value in one_round(checkout, seconds):
                results[goal][client].setdefault(name, []).append(value)
                print(
                    f"round {round_index + 1} {name}, {client}: {goal.title}: {cell(value)}",
                    flush=True,
                )

    print(f"\n{rounds} rounds of {seconds} s, {NODES_COUNT} nodes")
    report(results, checkouts)


def one_round(checkout, seconds):
    with world(checkout.program, regions=(), nodes_count=NODES_COUNT) as cluster:
        cluster.create("bench")
        cluster.create("queried")
        url = url_of(cluster, cluster.nodes)
        target = Target("shoal", url, KEYS, VALUE_BYTES, checkout, keyspace="bench")
        fill(dataclasses.replace(target, driver="http", url=f"http://{cluster.nodes[0].address}"))
        RUST.start(target).fill("put")

        yield from spreading(cluster, target, seconds)
        yield from hung_node(cluster, target, seconds)
        yield from late_node(cluster, target, seconds)


def spreading(cluster, target, seconds):
    """All clients go through one rolling restart. Nodes do not count by client, so each one is
    measured while no other makes calls of its kind.
    """
    # The Rust client sends a get to a replica of its key. For a query, it must choose a node.
    queries = RUST.start(dataclasses.replace(target, keyspace="queried", keys=QUERY_KEYS))
    queries.fill("find")

    with contextlib.ExitStack() as stack:
        scripts = {}
        for runtime in (BLOCKING, ASYNCIO, NODE):
            scripts[runtime] = stack.enter_context(contextlib.closing(runtime.start(target)))
        yield from script_shares(SHARE, cluster, scripts, seconds)

        # `shoal bench` cannot pause, so it is measured right before and after the restart.
        with RUST.start(target).running("a", CALLERS), queries.running("find", QUERY_CALLERS):
            yield from rust_shares(SHARE, cluster, seconds)
            restart_under_load(cluster, scripts)
            yield from rust_shares(SHARE_AFTER, cluster, seconds)

        yield from script_shares(SHARE_AFTER, cluster, scripts, seconds)


def script_shares(goal, cluster, scripts, seconds):
    for runtime, application in scripts.items():
        before = coordinated(cluster, KEY_OPERATIONS)
        phase = application.measure("a", callers_of(runtime), seconds)
        counts = coordinated(cluster, KEY_OPERATIONS) - before
        yield Figure(goal, runtime.name, None if phase["errors"] else busiest_share(counts))


def rust_shares(goal, cluster, seconds):
    for client, operations in [("Rust", KEY_OPERATIONS), ("Rust, queries", QUERY_OPERATIONS)]:
        yield Figure(goal, client, busiest_share(sample(cluster, operations, seconds)))


def restart_under_load(cluster, scripts):
    with contextlib.ExitStack() as stack:
        for runtime, application in scripts.items():
            stack.enter_context(application.running("a", callers_of(runtime)))
        for node in cluster.nodes:
            cluster.restart(node)
        time.sleep(RETURN_SECONDS)


def hung_node(cluster, target, seconds):
    """A caller makes its next call at once, so its longest call is its longest gap."""

    def pause_busiest():
        latest = time.monotonic() + LEAD_SECONDS + seconds / 2
        [(node, _)] = sample(cluster, KEY_OPERATIONS, CHOICE_SECONDS).most_common(1)
        cluster.dev("pause", node.name)
        if time.monotonic() > latest:
            fail("the node was paused too late, because the machine is busy; raise --seconds")

    for runtime in RUNTIMES:
        with contextlib.closing(runtime.start(target)) as application:
            phase = application.measure_during(
                pause_busiest, "a", callers_of(runtime), LEAD_SECONDS + seconds
            )
        cluster.dev("heal")
        yield Figure(
            GAP, runtime.name, None if phase["errors"] else phase["latency_us"]["max"] / 1e6
        )


def late_node(cluster, target, seconds):
    """A client begins at a node if its URL names no other. It has one caller, because many would
    mostly wait for each other. The node is late for both clients of a ratio.
    """
    healthy = cluster.nodes[0]
    late = cluster.nodes[-1]
    cluster.dev("delay", late.name, DELAY)

    def medians(runtime, node):
        begun_there = dataclasses.replace(target, url=url_of(cluster, [node]))
        with contextlib.closing(runtime.start(begun_there)) as application:
            phases = {op: application.measure(op, 1, seconds) for op in LATE}
        return {
            op: None if phase["errors"] else phase["latency_us"]["p50"]
            for op, phase in phases.items()
        }

    # The other nodes must first learn which replica is late. Otherwise the first client would pay
    # for that alone.
    for _ in range(LEARNING_RUNS):
        medians(RUST, healthy)

    for runtime in RUNTIMES:
        at_late = medians(runtime, late)
        at_healthy = medians(runtime, healthy)
        for op, goal in LATE.items():
            is_measured = at_late[op] and at_healthy[op]
            yield Figure(goal, runtime.name, at_late[op] / at_healthy[op] if is_measured else None)


def callers_of(runtime):
    return CALLERS if runtime.is_concurrent else 1


def url_of(cluster, nodes):
    return f"shoal://{','.join(node.address for node in nodes)}/{cluster.trust}"


def coordinated(cluster, operations):
    """Returns the number of requests that each node has coordinated since its start."""
    series = rf'^shoal_request_duration_seconds_count{{operation="(?:{operations})".*}} (\d+)$'
    responses = together(lambda node: request(node, "GET", "/metrics"), cluster.nodes)
    counts = collections.Counter()
    for node, response in zip(cluster.nodes, responses):
        if response.status != 200:
            fail(f"{node.name} sends no metrics: {response.body}")
        counts[node] = sum(map(int, re.findall(series, response.body, re.MULTILINE)))
    return counts


def sample(cluster, operations, seconds):
    """Waits until requests arrive. Returns how many each node coordinates in the next seconds."""
    idle = coordinated(cluster, operations)
    until("requests arrive", lambda: coordinated(cluster, operations) != idle, pause=0.05)

    before = coordinated(cluster, operations)
    time.sleep(seconds)
    return coordinated(cluster, operations) - before


def busiest_share(counts):
    """Returns the greatest count over the mean of all nodes; `None` if there was no request."""
    if not counts:
        return None
    return max(counts.values()) / (counts.total() / NODES_COUNT)


def cell(value):
    return "calls failed" if value is None else f"{value:.2f}"


def report(results, checkouts):
    lines = []
    for goal, by_client in results.items():
        for client, by_checkout in sorted(by_client.items()):
            summaries = {
                name: None if None in values else goal.summary(values)
                for name, values in by_checkout.items()
            }
            is_met = summaries["shoal"] is not None and summaries["shoal"] <= goal.limit
            cells = map(cell, summaries.values())
            verdict = "met" if is_met else "missed"
            lines.append([goal.title, client, *cells, f"at most {goal.limit}", verdict])
    table(["", "CLIENT", *(name.upper() for name in checkouts), "GOAL", ""], lines)
