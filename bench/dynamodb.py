#!/usr/bin/env python3
"""Compares the gateway for DynamoDB's API with Shoal's own HTTP API, and with two emulators.

    scripts/setup emulators && bench/dynamodb.py

Three durable nodes, two gateways, dynalite and dynoxide run on loopback. Each emulator is one
process with its data in memory. Each client has one connection without TLS. Requests to a gateway
are signed, and those to a node have a token. All are prepared before the clock starts, so that the
load costs little. Items have 256 bytes, and a query returns the ten of one partition key.

The native API works on the keyspace of the same table, through all three nodes. CPU time is that of
the nodes and the gateways together. Ratios are computed within a round, and the medians of all
rounds are printed. At the end, all clients add to one item through both gateways.
"""

import argparse
import asyncio
import contextlib
import hashlib
import hmac
import json
import os
import pathlib
import random
import re
import socket
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

import servers

TABLE = "bench"
PARTITIONS_COUNT = 100
SORT_KEYS = [str(number) for number in range(10)]
PADDING = "x" * 240
OPERATIONS = ["PutItem", "GetItem", "Query", "UpdateItem"]
#: The command of each emulator, without its address.
EMULATORS = {
    "dynalite": [
        "node",
        str(servers.ROOT / "bench/dynamodb/node_modules/dynalite/cli.js"),
        "--createTableMs=0",
    ],
    "dynoxide": [str(servers.ROOT / "target/dynoxide/bin/dynoxide"), "serve"],
}

Json = dict[str, Any]


@dataclass(frozen=True)
class Target:
    """Something that serves requests."""

    ports: list[int]
    pids: list[int]
    # Makes the request for a port, an operation, a partition key and a sort key.
    request: Callable[[int, str, str, str], bytes]


@dataclass(frozen=True)
class Measurement:
    done_count: int
    errors_count: int
    seconds: float
    cpu_seconds: float

    def rate(self) -> float:
        return self.done_count / self.seconds

    def cpu_us(self) -> float:
        return 1e6 * self.cpu_seconds / self.done_count


@dataclass(frozen=True)
class AccessKey:
    id: str
    secret: str

    def signed(self, port: int, operation: str, request: Json) -> bytes:
        body = json.dumps(request)
        now = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        scope = f"{now[:8]}/us-east-1/dynamodb/aws4_request"
        headers = {
            "content-type": "application/x-amz-json-1.0",
            "host": f"127.0.0.1:{port}",
            "x-amz-date": now,
            "x-amz-target": f"DynamoDB_20120810.{operation}",
        }
        names = ";".join(headers)
        lines = "".join(f"{name}:{value}\n" for name, value in headers.items())
        canonical = f"POST\n/\n\n{lines}\n{names}\n{sha256(body)}"
        signature = f"AWS4{self.secret}".encode()
        for part in [*scope.split("/"), f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{sha256(canonical)}"]:
            signature = hmac.digest(signature, part.encode(), "sha256")
        headers["authorization"] = (
            f"AWS4-HMAC-SHA256 Credential={self.id}/{scope}, SignedHeaders={names}, "
            f"Signature={signature.hex()}"
        )
        return http("POST /", headers, body)

    def dynamodb(self, port: int, operation: str, partition: str, sort: str) -> bytes:
        key = {"pk": {"S": partition}, "sk": {"S": sort}}
        requests: dict[str, Json] = {
            "PutItem": {"Item": key | {"text": {"S": PADDING}}},
            "GetItem": {"Key": key},
            "Query": {
                "KeyConditionExpression": "pk = :pk",
                "ExpressionAttributeValues": {":pk": key["pk"]},
            },
            "UpdateItem": {
                "Key": key,
                "UpdateExpression": "ADD n :one",
                "ExpressionAttributeValues": {":one": {"N": "1"}},
            },
        }
        return self.signed(port, operation, {"TableName": TABLE} | requests[operation])

    def native(self, port: int, operation: str, partition: str, sort: str) -> bytes:
        path = f"/v1/data/{TABLE}/{partition}/"
        line, body = {
            "PutItem": (f"PUT {path}{sort}", {"pk": partition, "sk": sort, "text": PADDING}),
            "GetItem": (f"GET {path}{sort}", None),
            "Query": (f"GET {path}", None),
            "UpdateItem": (f"PATCH {path}{sort}", {"n": 1}),
        }[operation]
        headers = {
            "host": f"127.0.0.1:{port}",
            "authorization": f"Bearer {self.secret}",
            "content-type": "application/json",
        }
        return http(line, headers, json.dumps(body) if body else "")


class Client(asyncio.Protocol):
    """Sends random ones of its requests, one after the other, until a time."""

    def __init__(self, requests: list[bytes]) -> None:
        self.requests = requests
        self.received = b""
        self.done_count = 0
        self.errors_count = 0
        self.ended = asyncio.Event()

    def begin(self, transport: asyncio.Transport, until: float) -> None:
        self.transport = transport
        self.until = until
        transport.write(random.choice(self.requests))

    def data_received(self, data: bytes) -> None:
        self.received += data
        if body_of(self.received) is None:
            return
        if self.received.startswith(b"HTTP/1.1 2"):
            self.done_count += 1
        else:
            self.errors_count += 1
        self.received = b""
        if time.monotonic() < self.until:
            self.transport.write(random.choice(self.requests))
        else:
            self.transport.close()

    def connection_lost(self, _: Exception | None) -> None:
        self.ended.set()


def sha256(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()


def http(line: str, headers: dict[str, str], body: str) -> bytes:
    lines = [f"{line} HTTP/1.1", *(f"{name}: {value}" for name, value in headers.items())]
    return "\r\n".join([*lines, f"content-length: {len(body)}", "", body]).encode()


def body_of(response: bytes) -> bytes | None:
    """Returns the body of a response; `None` if that has not arrived completely."""
    head, is_complete, body = response.partition(b"\r\n\r\n")
    length = re.search(rb"content-length: (\d+)", head, re.IGNORECASE)
    return body if is_complete and len(body) >= (int(length[1]) if length else 0) else None


def call(port: int, request: bytes) -> Any:
    """Sends one request, also again while the server is starting."""
    deadline = time.monotonic() + servers.WAIT_SECONDS
    response = b""
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port)) as link:
            link.sendall(request)
            response = b""
            while (body := body_of(response)) is None and (data := link.recv(1 << 16)):
                response += data
            if body and response.startswith(b"HTTP/1.1 200"):
                return json.loads(body)
        time.sleep(0.1)
    raise RuntimeError(f"port {port} responds with {response!r}")


async def measure(
    target: Target, operation: str, keys: list[tuple[str, str]], options: argparse.Namespace
) -> Measurement:
    requests = {
        port: [target.request(port, operation, *key) for key in keys] for port in target.ports
    }
    connections = []
    for number in range(options.clients):
        port = target.ports[number % len(target.ports)]
        connecting = asyncio.get_running_loop().create_connection(
            lambda: Client(requests[port]), "127.0.0.1", port
        )
        connections.append(await connecting)

    began = time.monotonic()
    cpu_before = sum(map(servers.cpu_seconds, target.pids))
    for transport, client in connections:
        client.begin(transport, began + options.seconds)
    for _, client in connections:
        await client.ended.wait()
    return Measurement(
        done_count=sum(client.done_count for _, client in connections),
        errors_count=sum(client.errors_count for _, client in connections),
        seconds=time.monotonic() - began,
        cpu_seconds=sum(map(servers.cpu_seconds, target.pids)) - cpu_before,
    )


@contextlib.contextmanager
def running(command: list[str], directory: pathlib.Path) -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen(
        command, cwd=directory, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
    ) as process:
        try:
            yield process
        finally:
            process.terminate()


def start(stack: contextlib.ExitStack, program: str) -> tuple[AccessKey, dict[str, Target]]:
    directory = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))

    def serve(*arguments: str) -> tuple[int, Json]:
        process = stack.enter_context(running([program, "--json", *arguments], directory))
        assert process.stdout
        return process.pid, json.loads(process.stdout.readline())

    def output(*arguments: str, **variables: str) -> str:
        variables = os.environ | variables | {"XDG_STATE_HOME": str(directory)}
        return subprocess.check_output(
            [program, *arguments], cwd=directory, env=variables, text=True
        )

    nodes = serve("dev", "--port-base=0", "--auth=on")[1]["nodes"]
    token = output("token", "create", "bench", "--grant=admin:*").strip()
    printed = json.loads(output("dynamodb", "key", "--json", SHOAL_TOKEN=token))
    key = AccessKey(printed["AccessKeyId"], printed["SecretAccessKey"])
    gateway = ["dynamodb", "--listen=127.0.0.1:0", "--gateway-secret-file=shoal-dev/secret"]
    gateways = [serve(*gateway), serve(*gateway)]

    emulators = {}
    for (name, command), port in zip(EMULATORS.items(), servers.free_ports(len(EMULATORS))):
        address = ["--host=127.0.0.1", f"--port={port}"]
        process = stack.enter_context(running([*command, *address], directory))
        emulators[name] = Target([port], [process.pid], key.dynamodb)

    node_ports = [int(node["address"].rpartition(":")[2]) for node in nodes]
    gateway_ports = [int(each["dynamodb"].rpartition(":")[2]) for _, each in gateways]
    pids = [node["pid"] for node in nodes] + [pid for pid, _ in gateways]
    return key, {
        "gateway": Target(gateway_ports[:1], pids, key.dynamodb),
        "native": Target(node_ports, pids, key.native),
        "both gateways": Target(gateway_ports, pids, key.dynamodb),
        **emulators,
    }


def fill(key: AccessKey, port: int, keys: list[tuple[str, str]]) -> None:
    definition = {
        "TableName": TABLE,
        "BillingMode": "PAY_PER_REQUEST",
        "AttributeDefinitions": [{"AttributeName": n, "AttributeType": "S"} for n in ["pk", "sk"]],
        "KeySchema": [
            {"AttributeName": "pk", "KeyType": "HASH"},
            {"AttributeName": "sk", "KeyType": "RANGE"},
        ],
    }
    call(port, key.signed(port, "CreateTable", definition))
    for partition, sort in keys:
        call(port, key.dynamodb(port, "PutItem", partition, sort))


def compare(
    targets: dict[str, Target], keys: list[tuple[str, str]], options: argparse.Namespace
) -> None:
    lines = []
    for operation in OPERATIONS:
        rounds = []
        errors_count = 0
        for _ in range(options.rounds):
            measured = {
                name: asyncio.run(measure(targets[name], operation, keys, options))
                for name in ["gateway", "native", *EMULATORS]
            }
            errors_count += sum(each.errors_count for each in measured.values())
            rounds.append(figures(measured))
        medians = {title: statistics.median(each[title] for each in rounds) for title in rounds[0]}
        cells = [f"{median:.{2 if ' / ' in title else 0}f}" for title, median in medians.items()]
        lines.append([operation, *cells, errors_count])
    servers.table(["OP", *medians, "ERRORS"], lines)


def figures(measured: dict[str, Measurement]) -> dict[str, float]:
    """Returns the figures of one round, by the titles of their columns."""
    gateway = measured["gateway"]
    native = measured["native"]
    rates = {"OPS/S": gateway.rate()}
    for name in EMULATORS:
        rates[name.upper()] = measured[name].rate()
        rates[f"OPS/S / {name.upper()}"] = gateway.rate() / measured[name].rate()
    return rates | {
        "CPU us": gateway.cpu_us(),
        "NATIVE": native.cpu_us(),
        "CPU / NATIVE": gateway.cpu_us() / native.cpu_us(),
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--program", help="the program to measure [default: a release build]")
    parser.add_argument("--clients", type=int, default=64)
    parser.add_argument("--seconds", type=float, default=5)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    servers.stop_in_order()

    with contextlib.ExitStack() as stack:
        key, targets = start(stack, os.path.abspath(options.program or servers.build()))
        keys = [(f"p{number}", sort) for number in range(PARTITIONS_COUNT) for sort in SORT_KEYS]
        for name in ["gateway", *EMULATORS]:
            fill(key, targets[name].ports[0], keys)
        compare(targets, keys, options)

        hot = asyncio.run(measure(targets["both gateways"], "UpdateItem", [("hot", "0")], options))
        port = targets["gateway"].ports[0]
        total = int(call(port, key.dynamodb(port, "GetItem", "hot", "0"))["Item"]["n"]["N"])
        line = [f"{hot.rate():.0f}", hot.done_count, total, hot.errors_count]
        print()
        servers.table(["additions to one item per s", "acknowledged", "stored", "errors"], [line])
        if (total, hot.errors_count) != (hot.done_count, 0):
            servers.fail("the additions to one item were not exact, or some have failed")


if __name__ == "__main__":
    main()
