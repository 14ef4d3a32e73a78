"""Measures what the JSON API costs three nodes: gets with each kind of token, and small writes to
large objects.
"""

import base64
import contextlib
import itertools
import json
import socket
import statistics
import subprocess
import time

from measuring import cluster
from servers import WAIT_SECONDS, fail, table

CONNECTIONS = 32
KEYS = 640
ROUNDS = 21
WRITES = 40
# Each kind of object with its sizes, and the operations that add and remove a part of it.
OBJECTS = {
    "set": ((100, 20_000), lambda name: {"set_add": name}, lambda name: {"set_remove": name}),
    "map": (
        (100, 2_000),
        lambda name: {"patch": {name: "x"}},
        lambda name: {"patch": {name: None}},
    ),
}


class Connection:
    """A connection to one node. A request can be sent on each of several before any response is
    read.
    """

    def __init__(self, port):
        self.socket = socket.create_connection(("127.0.0.1", port), WAIT_SECONDS)
        self.reader = self.socket.makefile("rb")

    def close(self):
        self.reader.close()
        self.socket.close()

    def send(self, token, line, body=None, headers=""):
        text = "" if body is None else json.dumps(body)
        headers += f"Content-Length: {len(text)}\r\n" if text else ""
        self.socket.sendall(
            f"{line} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {token}\r\n{headers}\r\n{text}".encode()
        )

    def receive(self):
        status, *lines = iter(lambda: self.reader.readline().strip(), b"")
        body = self.reader.read(
            int(dict(line.split(b": ", 1) for line in lines)[b"content-length"])
        )
        return body if status.startswith(b"HTTP/1.1 2") else fail(body.decode())


def request(port, *parts):
    with contextlib.closing(Connection(port)) as connection:
        connection.send(*parts)
        return connection.receive()


def write_all(servers, token, items):
    for first in range(0, len(items), 100):
        for response in json.loads(
            request(servers.ports[0], token, "POST /v1/batch", items[first : first + 100])
        ):
            if response["status"] != 200:
                fail(response)


def signed_token(servers):
    """Registers a signing key, and returns a token of one of its users."""
    key = servers.run("signing-key", "create", "backend", "--grant", "read:cache")[0]
    text = lambda data: base64.urlsafe_b64encode(data).rstrip(b"=").decode()
    parts = (
        {"alg": "EdDSA", "kid": key["kid"]},
        {"sub": "ada", "exp": int(time.time()) + 3600, "grants": ["read:cache"]},
    )
    message = ".".join(text(json.dumps(part).encode()) for part in parts)
    (servers.directory / "message").write_text(message)
    # The prefix makes the seed a private key (RFC 8410).
    (servers.directory / "key").write_bytes(
        bytes.fromhex("302e020100300506032b657004220420") + base64.urlsafe_b64decode(key["d"] + "=")
    )
    sign = "openssl pkeyutl -sign -rawin -keyform DER -inkey key -in message".split()
    return f"{message}.{text(subprocess.check_output(sign, cwd=servers.directory))}"


def cpu_us(servers):
    # These are the ids of the processes' CPU clocks on Linux.
    return sum(time.clock_gettime(~pid << 3 | 2) for pid in servers.pids()) * 1e6


def allocations(servers, token):
    lines = [
        line
        for port in servers.ports
        for line in request(port, token, "GET /metrics").decode().splitlines()
    ]
    return sum(
        float(line.split()[1]) for line in lines if line.startswith("shoal_allocations_total")
    )


def get_all(servers, token, passes):
    """Gets each key `passes` times. Returns the CPU time of a get."""
    with contextlib.ExitStack() as stack:
        connections = [
            stack.enter_context(contextlib.closing(Connection(servers.ports[0])))
            for _ in range(CONNECTIONS)
        ]
        before = cpu_us(servers)
        for first in range(0, passes * KEYS, CONNECTIONS):
            for number, connection in enumerate(connections, first):
                connection.send(token, f"GET /v1/data/cache/key{number % KEYS}")
            for connection in connections:
                connection.receive()
        return (cpu_us(servers) - before) / (passes * KEYS)


def gets(servers, admin):
    tokens = {"plain": admin, "signed": signed_token(servers)}
    write_all(
        servers, admin, [{"at": f"cache/key{number}", "put": "x" * 254} for number in range(KEYS)]
    )
    rounds = [
        {
            kind: get_all(servers, token, 1)
            for kind, token in sorted(tokens.items(), reverse=number % 2)
        }
        for number in range(ROUNDS)
    ]
    lines = []
    for kind, token in tokens.items():
        before = allocations(servers, admin)
        get_all(servers, token, 10)
        count = (allocations(servers, admin) - before) / (10 * KEYS)
        used, ratio = (
            statistics.median(one[kind] for one in rounds),
            statistics.median(one[kind] / one["plain"] for one in rounds),
        )
        lines.append([kind, f"{used:.0f}", f"{ratio:.2f}", f"{count:.0f}" if count else "-"])
    table(["GET WITH TOKEN", "CPU us", "/ PLAIN", "ALLOCATIONS"], lines)


def writes(servers, token):
    session = json.loads(request(servers.ports[0], token, "POST /v1/sessions"))["session"]
    lines = []
    for kind, (sizes, add, remove) in OBJECTS.items():
        write_all(
            servers,
            token,
            [
                {"at": f"cache/{kind}{size}", **add(f"part-{number}")}
                for size in sizes
                for number in range(size)
            ],
        )
        used = {}
        with contextlib.closing(Connection(servers.ports[0])) as connection:
            for number, size in itertools.product(range(1, WRITES + 1), sizes):
                for name, *write in (
                    ("add", add(f"plain-{number}")),
                    (
                        "numbered add",
                        add(f"numbered-{number}"),
                        f"Shoal-Session: {session}:{number}\r\n",
                    ),
                    ("remove", remove(f"plain-{number}")),
                ):
                    before = cpu_us(servers)
                    connection.send(token, f"POST /v1/data/cache/{kind}{size}", *write)
                    connection.receive()
                    # The third replica can still be at work.
                    time.sleep(0.01)
                    used.setdefault(name, {}).setdefault(size, []).append(cpu_us(servers) - before)
        for name, by_size in used.items():
            small, large = (statistics.median(by_size[size]) for size in sizes)
            lines.append(
                [
                    f"{kind} of {sizes[1]}",
                    name,
                    f"{large:.0f}",
                    f"{small:.0f}",
                    f"{large / small:.2f}",
                ]
            )
    table(["OBJECT", "WRITE", "CPU us", "WITH 100", "RATIO"], lines)


def http(binary):
    with cluster(binary, 3) as servers:
        token = servers.run("token", "create", "bench", "--grant", "admin:*")[0]["token"]
        gets(servers, token)
        writes(servers, token)
