"""The ten goals for regions. Each function yields what it measures, the figure, and the most that
is allowed.

1. `local` puts and gets have a p50 and a p99 within 1.5 times those of three nodes alone, also while
   a region is slow, cut off or returning.
2. `global`, `each` and conditional updates take at most 1.2 times the round trip that they need, and
   a conditional create 2.2 times.
3. In a split, each region takes 200,000 writes and restarts every node. No request fails, and
   counters are exact.
4. Values of 20 KB cross to each region at most 1.15 times; 1.5 times after a split, or to a new
   region.
5. The p99 of the lag is below 1 s. After ten minutes of split at 1,000 writes a second, all regions
   are equal within two minutes.
6. While a region is added, wiped or removed, no read misses an `each` write. Only the wipe loses
   writes: `local` ones of that region.
7. After sloppy writes, a drain and a move, no confined data is in a file outside its region, and no
   copy of it has crossed a link.
8. With one of three regions lost, consistent keys stay linearizable, and go on within 10 s.
9. 3,000 simulated histories with regions and all faults pass, and each mutant is caught.
10. A cluster without regions is within 3 % of the speed of the build before them.
"""

import base64
import collections
import contextlib
import itertools
import json
import math
import os
import random
import statistics
import subprocess
import time

from measuring import builds_ratios
from servers import ROOT, fail, table
from world import REGIONS, metered_network, ready, repeating, request, together, until, world

OF_CORRECTNESS = {3, 6, 7, 8, 9}
# From eu.
NEAR_MS, FAR_MS = 80, 220
VALUE_BYTES = 20_000

Options = collections.namedtuple("Options", "binary scaled against simulator")


def goals(text):
    numbers = [int(part) for part in text.split(",")]
    if not set(numbers) <= GOALS.keys():
        raise ValueError(text)
    return numbers


def regions(binary, goal=(), scale=1.0, against=None, simulator=None):
    options, missed = (
        Options(binary, lambda amount: math.ceil(amount * scale), against, simulator),
        set(),
    )
    unfinished = []
    if 10 in goal and not against:
        fail("goal 10 needs --against PROGRAM")
    for number in goal or GOALS:
        print(
            f"\ngoal {number}: {GOALS[number].__name__.replace('_', ' ')}"
            + (f", at scale {scale}" if scale != 1 else ""),
            flush=True,
        )
        lines, began = [], time.monotonic()
        try:
            for what, figure, most in GOALS[number](options):
                is_met = most is None or figure <= most
                lines.append(
                    [
                        what,
                        round(figure, 2),
                        "-" if most is None else most,
                        "" if is_met else "MISSED",
                    ]
                )
                missed |= set() if is_met else {number}
        except SystemExit as failure:
            # A number comes from a signal.
            if not isinstance(failure.code, str):
                raise
            print(failure.code)
            unfinished.append(number)
        finally:
            table(["MEASURE", "FIGURE", "AT MOST", ""], lines)
            print(f"took {time.monotonic() - began:.0f} s", flush=True)
    if unfinished or missed & OF_CORRECTNESS:
        fail(
            f"missed goals of correctness: {sorted(missed & OF_CORRECTNESS)}; unfinished goals: {unfinished}"
        )


def local_latency(options):
    # A low, fixed rate, because all regions share this machine's processors.
    load = lambda cluster, *more: cluster.bench(
        *more, "--rate", 200, "--keys", 2_000, "--seconds", options.scaled(10)
    )
    with world(options.binary, ()) as cluster:
        alone = load(cluster)

    def compared(state, phases):
        for (op, phase), part in itertools.product(phases.items(), ("p50", "p99")):
            own, other = phase["latency_us"][part], alone[op]["latency_us"][part]
            yield f"{state}: {op} {part}, {own} us over {other} us alone", own / other, 1.5
        yield f"{state}: failed requests", sum(phase["errors"] for phase in phases.values()), 0

    with world(options.binary, in_memory=REGIONS[1:]) as cluster:
        cluster.sync()
        for region in REGIONS[1:]:
            cluster.deprioritize(region)
        yield from compared("connected", load(cluster))
        cluster.dev("delay", "ap", "500ms")
        yield from compared("ap is slow", load(cluster, "--filled"))
        cluster.dev("isolate", "ap")
        yield from compared("ap is cut off", load(cluster, "--filled"))
        cluster.dev("heal")
        until(
            "ap is back",
            lambda: all(
                member["linked"]
                for member in cluster.run("status")[0]["members"]
                if member["region"] == "ap"
            ),
        )
        yield from compared("ap returns", load(cluster, "--filled"))


def far_latency(options):
    with world(options.binary) as cluster:
        cluster.create("locks", "--consistent", "--regions", "eu,us,ap")
        loads = {
            "global": (NEAR_MS, "--level", "global"),
            "each": (FAR_MS, "--level", "each"),
            "conditional": (NEAR_MS, "--keyspace", "locks", "--mix", "replace"),
        }
        for name, (needed_ms, *load) in loads.items():
            for op, phase in cluster.bench(
                *load, "--clients", 4, "--keys", 16, "--seconds", options.scaled(10)
            ).items():
                yield (
                    f"{name} {op}: p50 over {needed_ms} ms",
                    at_least_one(phase["latency_us"]["p50"] / 1000 / needed_ms),
                    1.2,
                )
                yield f"{name} {op}: failed requests", phase["errors"], 0
        creates = [
            succeeded(
                request(cluster.nodes[0], "PUT", f"/v1/data/locks/{key}", 1, {"If-None-Match": "*"})
            )
            for key in range(30)
        ]
        yield (
            f"conditional create: p50 over {NEAR_MS} ms",
            statistics.median(one.ended - one.began for one in creates) * 1000 / NEAR_MS,
            2.2,
        )


def writes_in_a_split(options):
    count = options.scaled(200_000)
    with world(options.binary) as cluster:
        add = lambda region, *load: cluster.bench(
            "--mix", "counter", "--keys", 100, "--filled", *load, region=region
        )["counter"]
        cluster.dev("isolate", "ap")
        cluster.dev("isolate", "us")
        phases = together(
            lambda region: add(
                region, "--sessionless", "--count", count, "--seconds", 1500, "--clients", 32
            ),
            REGIONS,
        )
        yield (
            f"writes short of {count} in a region",
            count - min(phase["count"] for phase in phases),
            0,
        )

        for region in REGIONS:
            with repeating(
                lambda load: add(region, *load, "--clients", 8, "--seconds", 10),
                [["--sessionless"], []],
            ) as more:
                for node in cluster.nodes_in(region):
                    cluster.restart(node)
            phases += more
        yield "failed requests", sum(phase["errors"] for phase in phases), 0

        cluster.dev("heal")
        cluster.sync()
        added = sum(phase["count"] for phase in phases)
        for region in REGIONS:
            counted = sum(row["value"] for row in cluster.run("scan", "cache", region=region))
            yield (
                f"{region}: error of the counters after {added} additions",
                abs(counted - added),
                0,
            )


def far_bytes(options):
    count = options.scaled(3_000)
    with metered_network() as meter, world(options.binary) as cluster:
        cluster.create("grows", "--regions", "eu,us")
        cluster.sync()
        write = lambda prefix: fill(cluster.nodes_in("eu"), prefix, count)

        def copies(what, regions, most, work):
            meters = [
                (to, meter(cluster.nodes_outside(to), cluster.nodes_in(to)), cluster.sent_bytes(to))
                for to in regions
            ]
            work()
            # The proof of `sync` has its own traffic, which counts.
            cluster.sync()
            for to, crossed, before in meters:
                yield (
                    f"{what}: copies to {to}",
                    at_least_one(crossed() / (count * VALUE_BYTES)),
                    most,
                )
                yield (
                    f"{what}: the same by the nodes' metric",
                    (cluster.sent_bytes(to) - before) / (count * VALUE_BYTES),
                    None,
                )

        yield from copies("connected", ["us", "ap"], 1.15, lambda: write("cache/first"))

        cluster.dev("isolate", "ap")
        write("cache/missed")
        yield from copies("after a split", ["ap"], 1.5, lambda: cluster.dev("heal"))

        write("grows/old")
        cluster.sync()
        yield from copies(
            "new region",
            ["ap"],
            1.5,
            lambda: cluster.run("keyspace", "set", "grows", "--regions", "eu,us,ap", "--wait"),
        )


def lag(options):
    with world(options.binary) as cluster:
        numbers, p99 = itertools.count(), lambda values: sorted(values)[len(values) * 99 // 100]

        def load(state, seconds):
            count = 1000 * seconds
            phase = cluster.bench(
                "--mix",
                "put",
                "--rate",
                1000,
                "--clients",
                256,
                "--keys",
                2 * count,
                "--filled",
                "--seconds",
                seconds,
            )["put"]
            return (
                f"{state}: percent of {count} writes that were not served",
                100 - 100 * phase["count"] / count,
                1,
            )

        def crossing_seconds(node):
            path, reader = (
                f"/v1/data/cache/probe-{next(numbers)}",
                random.choice(cluster.nodes_in("ap")),
            )
            written = succeeded(request(node, "PUT", path, 1))
            until("a write has crossed", lambda: request(reader, "GET", path).status == 200, 0.05)
            return time.monotonic() - written.ended

        cluster.sync()
        writers, reported = (
            cluster.nodes_in("eu"),
            lambda node: cluster.metric("lag_seconds", nodes=[node]),
        )
        with (
            repeating(crossing_seconds, writers, 0.25) as crossings,
            repeating(reported, writers, 0.5) as samples,
        ):
            yield load("connected", options.scaled(60))
        yield "p99 of the seconds until ap shows a write of eu", p99(crossings), 1
        yield (
            "p99 of the lag by the nodes' metric",
            p99([math.inf if math.isnan(one) else one for sample in samples for one in sample]),
            1,
        )

        cluster.dev("isolate", "ap")
        yield load("split", options.scaled(600))
        began = time.monotonic()
        cluster.dev("heal")
        cluster.sync()
        yield "seconds until all are equal", time.monotonic() - began, 120


def changes_of_regions(options):
    with world(options.binary, REGIONS[:2]) as cluster:
        cluster.create("shop", "--regions", "eu,us")
        # The keys of acknowledged writes, by level and region.
        acked, numbers = (
            {(level, region): [] for level in ("local", "each") for region in REGIONS},
            itertools.count(),
        )
        # The keys that were begun between the last sync and the wipe.
        unsynced = set()
        get = lambda node, key: request(node, "GET", f"/v1/data/shop/{key}").status

        def step(level):
            node, key = random.choice(cluster.nodes), next(numbers)
            if (
                request(
                    node, "PUT", f"/v1/data/shop/{key}?level={level}&timeout_ms=2000", key
                ).status
                == 200
            ):
                acked[level, node.region].append(key)
            keys = acked["each", node.region]
            return (
                get(random.choice(cluster.nodes), random.choice([keys[-1], random.choice(keys)]))
                if keys
                else None
            )

        def add():
            for _ in range(3):
                cluster.add("ap")
            cluster.run("keyspace", "set", "shop", "--regions", "eu,us,ap", "--wait")

        def wipe():
            cluster.kill("ap")
            unsynced.update(range(first_key, next(numbers)))
            for node in cluster.nodes_in("ap"):
                cluster.dev("wipe", node.name)
            together(ready, cluster.nodes_in("ap"))
            cluster.sync()
            if any(
                "accept-data-loss" in warning for warning in cluster.run("status")[0]["warnings"]
            ):
                cluster.run("cluster", "accept-data-loss", "--yes")

        def remove():
            cluster.run("region", "remove", "us", "--wait")
            cluster.kill("us")
            cluster.nodes = cluster.nodes_outside("us")

        for change in (add, wipe, remove):
            first_key = next(numbers)
            with repeating(step, ["local", "each", "each"], 0.05) as reads:
                until(
                    "writes are acknowledged and read",
                    lambda: reads.count(200) >= options.scaled(200),
                )
                change()
            name = change.__name__
            yield (
                f"{name}: `each` writes called absent, beside {reads.count(200)} found",
                reads.count(404),
                0,
            )

            cluster.sync()
            rows = [
                cluster.run("scan", "shop", region=region)
                for region in {node.region for node in cluster.nodes}
            ]
            everywhere = set.intersection(*({int(row["key"]) for row in some} for some in rows))
            if change is wipe:
                kept = [
                    key for key in acked["local", "ap"] if key in everywhere or key not in unsynced
                ]
                yield (
                    "wipe: lost `local` writes of the wiped region",
                    len(acked["local", "ap"]) - len(kept),
                    None,
                )
                acked["local", "ap"] = kept
            promised = set().union(*acked.values())
            yield (
                f"{name}: lost writes of {len(promised)} that must stay",
                len(promised - everywhere),
                0,
            )


def residency(options):
    """Links are encrypted, so this counts their bytes. The simulator of goal 9 looks into each
    message.
    """
    marker, count = base64.urlsafe_b64encode(os.urandom(18)).decode(), 2_000
    with metered_network() as meter, world(options.binary) as cluster:
        cluster.create("homed", "--regions", "eu", "--quorum", "sloppy")
        cluster.create("confined", "--regions", "eu", "--quorum", "sloppy", "--confined")
        cluster.add("eu")
        inside, outside, marked = cluster.nodes_in("eu"), cluster.nodes_outside("eu"), set()

        def search():
            for node in [inside[0], *outside]:
                for file in (cluster.directory / "nodes" / node.name).rglob("*"):
                    with contextlib.suppress(FileNotFoundError, IsADirectoryError):
                        marked.update([node] if marker.encode() in file.read_bytes() else [])

        def write(round_):
            targets = [(inside[0], "homed"), (inside[0], "confined"), (outside[0], "homed")] * 20
            put = lambda key, node, keyspace: request(
                node, "PUT", f"/v1/data/{keyspace}/{marker}-{round_}-{key}?timeout_ms=3000", marker
            )
            responses = together(lambda one: put(one[0], *one[1]), enumerate(targets))
            search()
            return sum(
                json.loads(one.body).get("fallbacks", 0) for one in responses if one.status == 200
            )

        # In the last round, only other regions could complete a quorum.
        hints = write(0)
        for round_, node in enumerate(inside[1:], 1):
            cluster.dev("stop", node.name)
            hints += write(round_)

        # Two of four nodes are not ready, but take sloppy writes.
        cluster.dev("start", inside[1].name)
        # Gossip and the anti-entropy of other keyspaces count, too, but are far less than one copy.
        left, stayed = meter(inside, outside), meter(inside, inside)
        fill(inside[:2], f"confined/{marker}", count)
        served = sum(
            request(node, "GET", f"/v1/data/confined/{marker}-0").status != 421 for node in outside
        )
        cluster.start(inside[2:])
        together(ready, inside)
        cluster.run("drain", inside[1].name, "--force")
        write("drained")
        cluster.restart(inside[1])
        cluster.run("cluster", "leave", inside[2].name, "--wait")
        yield (
            "bytes between the nodes of eu, over the confined bytes",
            at_least_one(stayed() / (count * VALUE_BYTES)),
            None,
        )
        yield "bytes that left eu, over the confined bytes", left() / (count * VALUE_BYTES), 0.2

        search()
        if inside[0] not in marked or hints == 0:
            fail(
                "the check is void: the marker was not found in its own region, or no write went to a fallback"
            )
        yield "outside nodes with the marker in a file", len(marked) - 1, 0
        yield "outside nodes that do not refuse the confined keyspace", served, 0


def consistent_keys(options):
    with world(options.binary) as cluster:
        cluster.create("stock", "--consistent", "--regions", "eu,us,ap")
        keys = range(4)
        for key in keys:
            succeeded(request(cluster.nodes[0], "PUT", f"/v1/data/stock/{key}", 0))

        def step(client):
            (region, key), adds = client, random.random() < 0.7
            node, path = (
                random.choice(cluster.nodes_in(region)),
                f"/v1/data/stock/{key}?timeout_ms=3000",
            )
            return (
                client,
                adds,
                request(node, "POST", path, {"add": 1}) if adds else request(node, "GET", path),
            )

        with repeating(step, list(itertools.product(REGIONS, keys)), 0.1) as history:
            time.sleep(options.scaled(10))
            # This region has the proposers.
            cluster.kill("eu")
            lost_at = time.monotonic()
            time.sleep(12 + options.scaled(18))

        # A request to a dead node has no unknown outcome, and must not excuse a wrong number.
        history = [
            (key, adds, response)
            for (region, key), adds, response in history
            if region != "eu" or response.began < lost_at or response.status
        ]
        histories = [
            [(adds, response) for of, adds, response in history if of == key] for key in keys
        ]
        done = sum(response.status == 200 for _, _, response in history)
        yield (
            f"violations of linearizability in {done} operations",
            sum(map(violations, histories)),
            0,
        )
        resumed = lambda one: min(
            (r.ended for adds, r in one if adds and r.status == 200 and r.began > lost_at),
            default=math.inf,
        )
        yield (
            "seconds until every key takes writes again",
            max(map(resumed, histories)) - lost_at,
            10,
        )


def violations(history):
    """Checks the reads and increments of a number. Their results give the only possible order,
    which must agree with time.
    """
    number = lambda body: body["value"] if "value" in body else body["values"][0]["json"]
    done = [
        (number(json.loads(response.body)), adds, response)
        for adds, response in history
        if response.status == 200
    ]
    results = [value for value, adds, _ in done if adds]
    count = len(results) - len(set(results))
    for value, adds, response in done:
        count += any(
            earlier.ended < response.began and seen + adds > value for seen, _, earlier in done
        )
        # A step that no response shows needs an increment whose outcome is unknown.
        unknown = sum(
            is_add and other.status != 200 and other.began < response.ended
            for is_add, other in history
        )
        count += value - sum(result <= value for result in results) > unknown
    return count


def simulated_histories(options):
    count, cargo = options.scaled(3_000), ["--locked", "--profile", "sim", "-p", "shoal-sim"]
    fails = lambda *command: int(subprocess.run(command, cwd=ROOT, check=False).returncode != 0)
    simulator = (
        [options.simulator] if options.simulator else ["cargo", "run", *cargo, "--bin", "sim", "--"]
    )
    yield (
        f"whether one of {count} histories fails",
        fails(*simulator, "0", "--count", str(count), "--regions"),
        0,
    )
    if options.simulator:
        print("the mutants were not run: they are tests of shoal-sim")
    else:
        yield (
            "whether a mutant survives",
            fails(
                "env",
                "TEST_TIER=release",
                "cargo",
                "test",
                *cargo,
                "--test",
                "sim",
                "--",
                "regions::",
                "a_relay_repairs",
            ),
            0,
        )


def speed_without_regions(options):
    if not options.against:
        print("not measured: it needs --against PROGRAM, a build from before regions")
        return
    for op, rounds in builds_ratios(options.binary, options.against).items():
        speed, cpu = map(statistics.median, zip(*rounds))
        yield f"{op}: the other build's throughput over this one's", 1 / speed, 1.03
        yield f"{op}: CPU time over the other build's", cpu, 1.03


def fill(nodes, prefix, count):
    """Writes values that cannot be compressed, through these nodes in turn."""
    for key, node in zip(range(count), itertools.cycle(nodes)):
        succeeded(
            request(
                node,
                "PUT",
                f"/v1/data/{prefix}-{key}",
                os.urandom(VALUE_BYTES),
                {"Content-Type": "application/octet-stream"},
            )
        )


def at_least_one(ratio):
    """Returns a number of round trips or of copies. With less than one, the wrong thing was
    measured.
    """
    return (
        ratio if ratio >= 0.99 else fail(f"the check is void: a ratio of {ratio:.2f} is impossible")
    )


def succeeded(response):
    return response if response.status == 200 else fail(f"a request has failed: {response.body}")


GOALS = dict(
    enumerate(
        [
            local_latency,
            far_latency,
            writes_in_a_split,
            far_bytes,
            lag,
            changes_of_regions,
            residency,
            consistent_keys,
            simulated_histories,
            speed_without_regions,
        ],
        1,
    )
)
