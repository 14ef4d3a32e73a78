"""`bench/compare/run --consistent --cpu`: the goals for the nodes' CPU time, each a ratio of two workloads.

The speed of a shared machine changes by more than the goals allow. So both workloads run at the same time, each on its own
cluster, and are counted over the same interval. Each round has new clusters, so that the rounds are independent.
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
from systems import Shoal

#: The greatest ratio of the CPU times of two workloads.
Goal = collections.namedtuple("Goal", "title mixes limit")
BUILD_GOALS = [Goal("put by version / before", ["replace"] * 2, 1.03), Goal("read / before", ["get"] * 2, 1.03)]
PAIR_GOAL = Goal("two keys / put by version", ["pair", "replace"], 8)
#: The label of each workload in the nodes' metrics.
OPERATIONS = {"replace": "conditional_write", "get": "get", "pair": "transaction"}
#: Student's t for a two-sided confidence of 95 %, from two rounds on.
STUDENT = [12.71, 4.30, 3.18, 2.78, 2.57, 2.45, 2.36, 2.31, 2.26]


def compare_cpu(binary, options):
    """Measures and prints the goals. Those for single keys need `options.before`."""
    series = [(options.before, BUILD_GOALS)] * bool(options.before) + [(binary, [PAIR_GOAL])]
    ratios = collections.defaultdict(list)
    for round_index in range(options.rounds):
        for other, goals in series:
            with clusters([binary, other], options) as systems:
                for goal in goals:
                    own, base = measure(systems, goal.mixes, options)
                    ratios[goal.title, goal.limit].append(own / base)
                    print(f"round {round_index + 1} {goal.title}: {own:.1f} us / {base:.1f} us = {own / base:.3f}", flush=True)

    print(f"\n{options.rounds} rounds of {options.seconds} s, {options.clients[0]} clients, {options.keys} keys, {options.value_bytes} B values")
    lines = [[title, *summary(values, limit)] for (title, limit), values in ratios.items()]
    table(["NODES' CPU", "MEAN", "95 % CONFIDENCE", "ROUNDS", "GOAL", ""], lines)


@contextlib.contextmanager
def clusters(binaries, options):
    with tempfile.TemporaryDirectory(prefix="shoal-compare-") as directory, contextlib.ExitStack() as stack:
        systems = []
        for index, binary in enumerate(binaries):
            systems.append(Shoal(f"shoal-{index}", pathlib.Path(directory), binary, None, options))
            stack.callback(systems[-1].stop)
        for system in systems:
            system.ready()
        yield systems


def measure(systems, mixes, options):
    """Runs one workload on each system. Returns the nodes' CPU time per successful operation of each, in microseconds."""

    def usage(system, mix):
        return system.served(OPERATIONS[mix]), sum(map(cpu_seconds, system.servers.pids()))

    def has_begun(system, mix):
        # The writes that fill the keys have the label of `replace`.
        return system.served(OPERATIONS[mix]) > options.keys * (mix == "replace") + options.clients[0]

    with contextlib.ExitStack() as stack, concurrent.futures.ThreadPoolExecutor() as pool:
        arguments = ["bench", "--clients", options.clients[0], "--keys", options.keys, "--value-bytes", options.value_bytes]
        loads = []
        for system, mix in zip(systems, mixes):
            loads.append(stack.enter_context(system.loaded(*arguments, "--mix", mix, *["--filled"] * (mix == "get"))))
        wait_until(lambda: all(map(has_begun, systems, mixes)), loads, "shoal bench")
        before = list(pool.map(usage, systems, mixes))
        time.sleep(options.seconds)
        after = list(pool.map(usage, systems, mixes))
    return [(b[1] - a[1]) * 1e6 / (b[0] - a[0] or fail("no operation succeeded")) for a, b in zip(before, after)]


def summary(ratios, limit):
    """Returns the cells for a goal. It is undecided if its limit lies in the confidence interval of the mean."""
    mean, count = statistics.mean(ratios), len(ratios)
    margin = STUDENT[: count - 1][-1] * statistics.stdev(ratios) / count**0.5
    verdict = "met" if mean + margin <= limit else "missed" if mean - margin > limit else "undecided"
    spans = [f"{low:.3f} to {high:.3f}" for low, high in [(mean - margin, mean + margin), (min(ratios), max(ratios))]]
    return [f"{mean:.3f}", *spans, f"at most {limit}", verdict]
