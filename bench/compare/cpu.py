"""`bench/compare/run --consistent --cpu`: the goals for the nodes' CPU time, each a ratio of two
workloads.

The speed of a shared machine changes by more than the goals allow. So two builds run at the same
time, and are counted over the same interval. Transactions and puts alternate in short slices
instead: beside a second load, transactions get slow enough to be hedged, which doubles their cost.
Each round has new clusters, so that the rounds are independent.
"""

import collections
import concurrent.futures
import contextlib
import pathlib
import statistics
import tempfile
import time

from peers import wait_until
from servers import cpu_seconds, fail, table
from systems import Shoal, served

#: The title and the greatest ratio for each workload.
GOALS = {
    "replace": ("put by version / before", 1.03),
    "get": ("read / before", 1.03),
    "pair": ("two keys / put by version", 8),
}
SLICE_SECONDS = 1
#: The series that counts the operations of each workload.
OPERATIONS = {"replace": served("conditional_write"), "get": served("get")}
RETRIES = 'shoal_conditional_events_total{event="retry"}'
#: No two clients write one key. So more retries per operation mean that nodes were slow enough for
#: a second proposer to be asked.
RETRIES_MAX = 0.01
#: The nodes' CPU time and their restarted Paxos rounds, per successful operation.
Cost = collections.namedtuple("Cost", "cpu_us retries")
#: Student's t for a two-sided confidence of 95 %, from two rounds on.
STUDENT = [12.71, 4.30, 3.18, 2.78, 2.57, 2.45, 2.36, 2.31, 2.26]


def compare_cpu(binary, options):
    """Measures and prints the goals. Those for single keys need `options.before`."""
    ratios = collections.defaultdict(list)
    for round_index in range(options.rounds):
        for mix, (own, base) in one_round(binary, options):
            ratio, retries = own.cpu_us / base.cpu_us, max(own.retries, base.retries)
            ratios[GOALS[mix]].append(ratio)
            warning = f" (the machine is too busy: {retries:.2f} retries per operation)" * (
                retries > RETRIES_MAX
            )
            print(
                f"round {round_index + 1} {GOALS[mix][0]}: {own.cpu_us:.1f} us / {base.cpu_us:.1f} us = {ratio:.3f}{warning}",
                flush=True,
            )

    print(
        f"\n{options.rounds} rounds of {options.seconds} s, {options.clients[0]} clients, {options.keys} keys, {options.value_bytes} B values"
    )
    lines = [[title, *summary(values, limit)] for (title, limit), values in ratios.items()]
    table(["NODES' CPU", "MEAN", "95 % CONFIDENCE", "ROUNDS", "GOAL", ""], lines)


def one_round(binary, options):
    """Yields each workload with its `Cost` and that of its reference."""
    if options.before:
        with clusters([binary, options.before], options) as systems:
            for mix in OPERATIONS:
                yield mix, simultaneous(systems, mix, options)
    with clusters([binary], options) as [system]:
        yield "pair", alternating(system, options)


@contextlib.contextmanager
def clusters(binaries, options):
    with (
        tempfile.TemporaryDirectory(prefix="shoal-compare-") as directory,
        contextlib.ExitStack() as stack,
    ):
        systems = []
        for index, binary in enumerate(binaries):
            systems.append(Shoal(f"shoal-{index}", pathlib.Path(directory), binary, None, options))
            stack.callback(systems[-1].stop)
        for system in systems:
            system.ready()
        yield systems


def bench(mix, options):
    return [
        "bench",
        "--mix",
        mix,
        "--clients",
        options.clients[0],
        "--keys",
        options.keys,
        "--value-bytes",
        options.value_bytes,
    ]


def alternating(system, options):
    """Returns the `Cost` of `pair` and of `replace`. Both have the retries of the whole run."""
    arguments = [
        "--seconds",
        SLICE_SECONDS,
        "--rounds",
        max(1, round(options.seconds / SLICE_SECONDS)),
    ]
    arguments += [word for pid in system.servers.pids() for word in ("--pid", pid)]
    phases = system.servers.run(*bench("pair,replace", options), *arguments)
    if not phases or any(phase["errors"] for phase in phases):
        fail("shoal bench failed")
    retries = system.metrics()[RETRIES] / sum(phase["count"] for phase in phases)
    return [Cost(phase["nodes_cpu_us_per_op"], retries) for phase in phases]


def simultaneous(systems, mix, options):
    """Runs a workload on all systems. Returns the `Cost` of each."""

    def usage(system):
        metrics = system.metrics()
        return (
            metrics[OPERATIONS[mix]],
            sum(map(cpu_seconds, system.servers.pids())),
            metrics[RETRIES],
        )

    def cost(before, after):
        count, seconds, retries = (end - start for start, end in zip(before, after))
        return (
            Cost(seconds * 1e6 / count, retries / count)
            if count
            else fail("no operation succeeded")
        )

    def has_begun(system):
        # The writes that fill the keys have the label of `replace`.
        return (
            system.metrics()[OPERATIONS[mix]]
            > options.keys * (mix == "replace") + options.clients[0]
        )

    with contextlib.ExitStack() as stack, concurrent.futures.ThreadPoolExecutor() as pool:
        arguments = bench(mix, options) + ["--filled"] * (mix == "get")
        loads = [stack.enter_context(system.loaded(*arguments)) for system in systems]
        wait_until(lambda: all(map(has_begun, systems)), loads, "shoal bench")
        before = list(pool.map(usage, systems))
        time.sleep(options.seconds)
        after = list(pool.map(usage, systems))
    return list(map(cost, before, after))


def summary(ratios, limit):
    """Returns the cells for a goal. It is undecided if its limit lies in the confidence interval of
    the mean.
    """
    mean, count = statistics.mean(ratios), len(ratios)
    margin = STUDENT[: count - 1][-1] * statistics.stdev(ratios) / count**0.5
    verdict = (
        "met" if mean + margin <= limit else "missed" if mean - margin > limit else "undecided"
    )
    spans = [
        f"{low:.3f} to {high:.3f}"
        for low, high in [(mean - margin, mean + margin), (min(ratios), max(ratios))]
    ]
    return [f"{mean:.3f}", *spans, f"at most {limit}", verdict]
