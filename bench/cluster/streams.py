"""Measures what a change stream costs its writers, and how soon and how fast a reader gets records.

Shape: two consistent keyspaces on three nodes get the same load in turn. Only one has a stream.
"""

import http.client
import json
import pathlib
import statistics
import subprocess
import threading
import time

from measuring import bench, cluster
from servers import WAIT_SECONDS, Servers, fail, table

#: Each addition changes its key. A write that left the value equal would have no record.
LOAD = ["--mix", "add", "--clients", "64", "--keys", "2000"]
#: The pause between two writes whose records are timed.
PROBE_PAUSE_SECONDS = 0.005


def stream_goals(binary: pathlib.Path, seconds: int, rounds: int) -> None:
    with cluster(binary, 3) as servers:
        for keyspace in ("plain", "logged"):
            run(servers, "keyspace", "create", keyspace, "--consistent", "--layout", "key")
            bench(servers, *LOAD, "--keyspace", keyspace, "--seconds", 1)
        run(servers, "stream", "create", "logged")

        plain_rates = []
        logged_rates = []
        writes_count = 0
        for _ in range(rounds):
            plain_rates.append(load(servers, "plain", seconds)["ops_per_s"])
            logged = load(servers, "logged", seconds)
            logged_rates.append(logged["ops_per_s"])
            writes_count += int(logged["count"])
            # The next phase must not pay for the backlog of this one.
            await_records(servers, writes_count)
        plain_rate = statistics.median(plain_rates)
        logged_rate = statistics.median(logged_rates)

        began = time.monotonic()
        read_rate = records_count(servers) / (time.monotonic() - began)
        writes, delays = probe_times_ms(servers, max(1, round(logged_rate / 2)), seconds * rounds)

    table(
        ["", "result", "goal", "from"],
        [
            [
                "writes with a stream / without",
                f"{logged_rate / plain_rate:.2f}",
                "0.4",
                f"{logged_rate:,.0f} and {plain_rate:,.0f} a second",
            ],
            [
                "response to record, p99, at half that load",
                f"{p99(delays):.0f} ms",
                "50 ms",
                f"{len(delays):,} writes, median {statistics.median(delays):.0f} ms",
            ],
            [
                "request to response of these writes, p99",
                f"{p99(writes):.0f} ms",
                "",
                f"median {statistics.median(writes):.0f} ms",
            ],
            [
                "records that one reader catches up / writes",
                f"{read_rate / logged_rate:.1f}",
                "3",
                f"{read_rate:,.0f} a second",
            ],
        ],
    )


def p99(times: list[float]) -> float:
    return statistics.quantiles(times, n=100, method="inclusive")[-1]


def run(servers: Servers, *arguments: str) -> None:
    if servers.run(*arguments) is None:
        fail(f"`shoal {' '.join(arguments)}` has failed")


def load(servers: Servers, keyspace: str, seconds: int, *more: object) -> dict[str, float]:
    options = ["--filled", "--keyspace", keyspace, "--seconds", seconds, *more]
    result: dict[str, float] = bench(servers, *LOAD, *options)["add"]
    if result["errors"]:
        print(f"{result['errors']} writes to `{keyspace}` have failed")
    return result


def records_count(servers: Servers) -> int:
    """Reads the whole stream."""
    with servers.begin("stream", "read", "logged", "--no-wait") as reader:
        count = sum(chunk.count(b"\n") for chunk in iter(lambda: reader.stdout.read(1 << 20), b""))
    if reader.returncode != 0:
        fail("the stream cannot be read")
    return count


def await_records(servers: Servers, count: int) -> None:
    deadline = time.monotonic() + WAIT_SECONDS
    while (found := records_count(servers)) < count:
        if time.monotonic() > deadline:
            fail(f"{count} writes have only {found} records")


def probe_times_ms(servers: Servers, rate: int, seconds: int) -> tuple[list[float], list[float]]:
    """Returns how long single writes take beside a load, and the times from their responses to
    their records. The reader gets the records of the load, too.
    """
    token = servers.run("token", "create", "probes", "--grant", "write:logged")[0]["token"]
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    connection = http.client.HTTPConnection("127.0.0.1", servers.ports[0], timeout=WAIT_SECONDS)
    requested: dict[str, float] = {}
    responded: dict[str, float] = {}
    arrived: dict[str, float] = {}

    def probe() -> None:
        key = f"probe-{len(responded)}"
        requested[key] = time.monotonic()
        connection.request("PUT", f"/v1/data/logged/{key}", b"1", headers)
        response = connection.getresponse()
        body = response.read()
        if response.status != 200:
            fail(f"a write has failed: {body!r}")
        responded[key] = time.monotonic()
        time.sleep(PROBE_PAUSE_SECONDS)

    def note_arrivals(reader: "subprocess.Popen[bytes]") -> None:
        for line in reader.stdout or ():
            if line.startswith(b'{"key":"probe-'):
                arrived[json.loads(line)["key"]] = time.monotonic()

    def await_arrivals() -> None:
        deadline = time.monotonic() + WAIT_SECONDS
        while missing := responded.keys() - arrived.copy().keys():
            if time.monotonic() > deadline:
                fail(f"{len(missing)} writes have no record")
            time.sleep(PROBE_PAUSE_SECONDS)

    reader = servers.begin("stream", "read", "logged", "--from", "end")
    try:
        threading.Thread(target=note_arrivals, args=[reader], daemon=True).start()
        # The reader has found the end of all shards when it prints its first record.
        deadline = time.monotonic() + WAIT_SECONDS
        while not arrived and time.monotonic() < deadline:
            probe()
        early = set(responded)
        arrived.update(dict.fromkeys(early, 0.0))

        loading = threading.Thread(target=load, args=[servers, "logged", seconds, "--rate", rate])
        loading.start()
        while loading.is_alive():
            probe()
        await_arrivals()
    finally:
        reader.kill()
        reader.wait()
        connection.close()
    timed = responded.keys() - early
    return (
        [1000 * (responded[key] - requested[key]) for key in timed],
        [1000 * (arrived[key] - responded[key]) for key in timed],
    )
