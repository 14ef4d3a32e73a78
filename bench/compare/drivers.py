"""`bench/compare/run --drivers`: what one process of an application gets from each store.

Shape: there is an application for each runtime and store. In a round, the stores of one runtime are
measured right after each other, so that a ratio has the same noise above and below.
"""

import collections
import contextlib
import dataclasses
import os
import pathlib
import statistics
import tempfile

from applications import ASYNCIO, BLOCKING, NODE, RUST, Checkout, Target, fill
from servers import ROOT, table
from systems import Postgres, Redis, Shoal

OPERATIONS = ["get", "put"]
#: Node.js optimises the code of a driver only after thousands of calls.
OPTIMISING_CALLS = 5_000

#: What is measured in a phase, but for the store.
Case = collections.namedtuple("Case", "runtime op callers")

RATE = "CALLS/S"
CPU = "CLIENT CPU us"
METRICS = {
    RATE: lambda phase: phase["ops_per_s"],
    CPU: lambda phase: phase["client_cpu_us_per_op"],
    "P50 us": lambda phase: phase["latency_us"]["p50"],
}

#: A goal for the ratio of a metric between Shoal and another store, in gets.
Goal = collections.namedtuple("Goal", "runtime callers metric other bound limit")
GOALS = [
    Goal(ASYNCIO, 64, RATE, "before", "at least", 12),
    Goal(NODE, 64, RATE, "before", "at least", 6),
    Goal(ASYNCIO, 64, RATE, "postgres", "at least", 0.7),
    Goal(NODE, 64, RATE, "postgres", "at least", 0.7),
    Goal(BLOCKING, 1, CPU, "http", "at most", 2),
    Goal(NODE, 1, CPU, "http", "at most", 4),
    Goal(RUST, 64, CPU, "before", "at most", 0.5),
]


def compare_drivers(program, options):
    checkouts = {"shoal": Checkout(ROOT, program)}
    if options.before:
        checkouts["before"] = Checkout.earlier(options.before)

    with contextlib.ExitStack() as stack:
        directory = pathlib.Path(
            stack.enter_context(tempfile.TemporaryDirectory(prefix="shoal-compare-"))
        )
        systems = start_systems(checkouts, directory, options, stack)
        applications = start_applications(checkouts, systems, options, stack)

        print(f"load average {os.getloadavg()[0]:.1f} at the start", flush=True)
        results = run(applications, options)
        print(f"load average {os.getloadavg()[0]:.1f} at the end\n")
        print("; ".join(dict.fromkeys(system.version() for system in systems.values())))

    print(
        f"{options.rounds} rounds of {options.seconds} s, {options.keys} keys, "
        f"{options.value_bytes} B values"
    )
    report(results)
    report_goals(results)


def start_systems(checkouts, directory, options, stack):
    """Starts the servers, and lets `stack` stop them. Returns the systems by name."""
    systems = {}

    def add(system):
        stack.callback(system.stop)
        system.ready()
        systems[system.name] = system

    for name, checkout in checkouts.items():
        add(Shoal(name, directory, checkout.program, None, options))
    add(Postgres(directory, None, max(options.clients)))
    add(Redis(directory, None))
    create = "CREATE TABLE application (key text PRIMARY KEY, value jsonb NOT NULL)"
    systems["postgres"].sql(create, check=True)
    return systems


def start_applications(checkouts, systems, options, stack):
    """Writes all keys, and returns the applications by runtime and store."""
    size = {"keys": options.keys, "value_bytes": options.value_bytes}
    targets = {}
    applications = collections.defaultdict(dict)

    for name, checkout in checkouts.items():
        system = systems[name]
        # The scripts go without TLS, as those of all other stores do.
        urls = ",".join(f"http://{endpoint}" for endpoint in system.endpoints)
        targets[name] = Target(
            "shoal", urls, **size, checkout=checkout, keyspace="cache", token=system.credential
        )
        fill(dataclasses.replace(targets[name], driver="http"))

        rust = RUST.start(dataclasses.replace(targets[name], url=system.servers.url(0)))
        rust.fill("put")
        applications[RUST][name] = rust

    targets["http"] = dataclasses.replace(targets["shoal"], driver="http")
    postgres_url = f"postgresql://bench@{systems['postgres'].endpoints[0]}/postgres"
    targets["postgres"] = Target("postgres", postgres_url, **size)
    targets["redis"] = Target("redis", f"redis://{systems['redis'].endpoints[0]}", **size)
    fill(targets["postgres"])
    fill(targets["redis"])

    for runtime in (BLOCKING, ASYNCIO, NODE):
        for name, target in targets.items():
            applications[runtime][name] = runtime.start(target)
            stack.callback(applications[runtime][name].close)
    return applications


def run(applications, options):
    """Runs all rounds. Returns the phases of each `Case` and store, in the order of the rounds."""
    for application in applications[NODE].values():
        optimise(application, max(options.clients))

    cases = [
        Case(runtime, op, callers)
        for runtime in (BLOCKING, ASYNCIO, NODE, RUST)
        for op in OPERATIONS
        for callers in options.clients
        if runtime.is_concurrent or callers == 1
    ]
    results = {case: {name: [] for name in applications[case.runtime]} for case in cases}
    for round_index in range(options.rounds):
        for case in cases:
            stores = collections.deque(applications[case.runtime].items())
            stores.rotate(round_index)
            for name, application in stores:
                phase = application.measure(case.op, case.callers, options.seconds)
                results[case][name].append(phase)
                print(
                    f"round {round_index + 1} {case.runtime.name}, {case.op}, "
                    f"{case.callers} in flight, {name}: {METRICS[RATE](phase):.0f}/s, "
                    f"CPU {METRICS[CPU](phase):.1f} us",
                    flush=True,
                )
    return results


def optimise(application, callers):
    """Warms up by a count, because a slow driver would get fewer calls in a fixed time."""
    calls_count = 0
    while calls_count < OPTIMISING_CALLS:
        phase = application.run("a", callers, 0.5)
        calls_count += phase["count"] + phase["errors"]


def ratio(metric, own, other):
    """Returns the median of a metric's ratios within each round; `None` if calls have failed."""
    if any(phase["errors"] or not phase["count"] for phase in own + other):
        return None
    of = METRICS[metric]
    return statistics.median(of(above) / of(below) for above, below in zip(own, other))


def cell(value):
    return "-" if value is None else f"{value:.2f}"


def report(results):
    lines = []
    for case, stores in results.items():
        for name, phases in stores.items():
            line = [case.runtime.name, case.op, case.callers, name]
            line += [f"{statistics.median(map(of, phases)):.0f}" for of in METRICS.values()]
            for metric in (RATE, CPU):
                line.append("" if name == "shoal" else cell(ratio(metric, stores["shoal"], phases)))
            line.append(sum(phase["errors"] for phase in phases))
            lines.append(line)
    ratios = ["CALLS: SHOAL / IT", "CPU: SHOAL / IT"]
    table(["RUNTIME", "OP", "IN FLIGHT", "STORE", *METRICS, *ratios, "ERRORS"], lines)


def report_goals(results):
    lines = []
    for goal in GOALS:
        stores = results.get(Case(goal.runtime, "get", goal.callers))
        value = None
        if stores is None:
            verdict = f"not measured: needs --clients {goal.callers}"
        elif goal.other not in stores:
            verdict = "not measured: needs --before"
        elif (value := ratio(goal.metric, stores["shoal"], stores[goal.other])) is None:
            verdict = "not measured: calls failed"
        else:
            is_met = value <= goal.limit if goal.bound == "at most" else value >= goal.limit
            verdict = "met" if is_met else "missed"

        quantity = "gets a second" if goal.metric == RATE else "CPU for a get"
        title = f"{goal.runtime.name}, {goal.callers} in flight: {quantity} / {goal.other}"
        lines.append([title, cell(value), f"{goal.bound} {goal.limit}", verdict])
    print("\nGoals:")
    table(["", "MEASURED", "GOAL", ""], lines)
