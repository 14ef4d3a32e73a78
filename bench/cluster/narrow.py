"""Counts how often a written byte crosses a full link between nodes.

Source: docs/design/wire.md#narrow-links.
"""

import collections
import concurrent.futures
import http.client
import json
import pathlib
import secrets
import subprocess
import time
from dataclasses import dataclass

from measuring import cluster
from servers import fail, table
from world import metered_network

#: Only UDP is limited, which the nodes use among themselves. The callers use TCP.
LIMIT_COMMANDS = """\
qdisc add dev lo root handle 1: htb default 2
class add dev lo parent 1: classid 1:1 htb rate 16mbit burst 64k quantum 1500
class add dev lo parent 1: classid 1:2 htb rate 10gbit quantum 1500
qdisc add dev lo parent 1:1 bfifo limit 100000
filter add dev lo parent 1: protocol ip u32 match ip protocol 17 0xff flowid 1:1
"""
TIMEOUT_SECONDS = 20
#: A write is acknowledged before its last replica has it. The links are at rest when they carry
#: fewer bytes in half a second.
REST_BYTES_MAX = 20_000


@dataclass(frozen=True)
class Load:
    keyspace: str
    callers_count: int
    writes_each: int
    value_bytes: int
    is_transaction: bool = False


LOADS = [
    Load("merging", 16, 3, 100_000),
    Load("consistent", 16, 3, 100_000),
    Load("consistent", 1, 3, 1_000_000),
    Load("consistent", 8, 3, 100_000, is_transaction=True),
    Load("consistent", 1, 2, 1_000_000, is_transaction=True),
]


def narrow(binary: pathlib.Path) -> None:
    with metered_network(), cluster(binary, 3) as servers:
        tokens = servers.run("token", "create", "narrow", "--grant", "admin:*")
        merging = servers.run("keyspace", "create", "merging", "--conflict", "lww")
        consistent = servers.run("keyspace", "create", "consistent", "--consistent")
        if tokens is None or merging is None or consistent is None:
            fail("cannot create the token and the keyspaces")

        subprocess.run(["ip", "link", "set", "lo", "mtu", "1500"], check=True)
        subprocess.run(["tc", "-batch", "-"], input=LIMIT_COMMANDS, text=True, check=True)
        lines = [measure(load, servers.ports, tokens[0]["token"]) for load in LOADS]
    table(["keyspace", "request", "callers", "bytes", "outcomes", "seconds", "copies"], lines)


def measure(load: Load, ports: list[int], token: str) -> list[str]:
    """Runs a load, and returns its line of the table."""

    def call(number: int) -> list[str]:
        return [write(load, ports[number % len(ports)], token) for _ in range(load.writes_each)]

    bytes_before = sent_bytes_at_rest()
    began = time.monotonic()
    outcomes: collections.Counter[str] = collections.Counter()
    with concurrent.futures.ThreadPoolExecutor(load.callers_count) as pool:
        for codes in pool.map(call, range(load.callers_count)):
            outcomes.update(codes)
    seconds = time.monotonic() - began

    copies = (sent_bytes_at_rest() - bytes_before) / (outcomes.total() * load.value_bytes)
    return [
        load.keyspace,
        "transaction" if load.is_transaction else "put",
        str(load.callers_count),
        f"{load.value_bytes:,}",
        ", ".join(f"{count} {code}" for code, count in outcomes.items()),
        f"{seconds:.1f}",
        f"{copies:.1f}",
    ]


def write(load: Load, port: int, token: str) -> str:
    """Writes a new key. Returns `ok`, or the code of the error."""
    address = f"{load.keyspace}/{secrets.token_hex(8)}/value"
    value = secrets.token_hex(load.value_bytes // 2)
    if load.is_transaction:
        actions = [{"at": address, "put": value}, {"at": f"{address}-note", "put": 1}]
        method, path, body = "POST", "transaction", json.dumps({"actions": actions})
    else:
        method, path, body = "PUT", f"data/{address}", json.dumps(value)

    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=2 * TIMEOUT_SECONDS)
    try:
        connection.request(method, f"/v1/{path}?timeout_ms={TIMEOUT_SECONDS * 1000}", body, headers)
        return str(json.load(connection.getresponse()).get("code", "ok"))
    finally:
        connection.close()


def sent_bytes_at_rest() -> int:
    """Waits until the links are at rest, and returns the bytes that they have carried."""
    before = sent_bytes()
    while True:
        time.sleep(0.5)
        now = sent_bytes()
        if now - before <= REST_BYTES_MAX:
            return now
        before = now


def sent_bytes() -> int:
    command = ["tc", "-json", "-stats", "qdisc", "show", "dev", "lo", "parent", "1:1"]
    return int(json.loads(subprocess.check_output(command))[0]["bytes"])
