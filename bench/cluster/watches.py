"""Opens many watches at one node, checks that each hears of a write, and measures the memory and
CPU time of the nodes.
"""

import asyncio
import io
import json
import pathlib
import re
import resource
import struct
import subprocess
import time
import urllib.request

from measuring import cluster
from servers import ROOT, cpu_seconds, fail, table

WATCHES_PER_CONNECTION = 10
# The deadline of a browser's request for changes.
WAIT_MS = 60_000
# An idle poll is renewed after 15 s and 75 s, which the warm-up of a third of this covers, and then
# with this period.
RENEWAL_SECONDS = 240
PATIENCE_SECONDS = 300
VALUE = "a new value"
HELLO, WELCOME, REQUEST, RESPONSE = 1, 2, 3, 4
PROTOCOL = int(
    re.search(
        r"PROTOCOL_VERSIONS.* = \((\d+)", (ROOT / "protocol/src/messages/client.rs").read_text()
    )[1]
)


def pack(value):
    """Returns the canonical MessagePack of a short request."""
    if value is None:
        return b"\xc0"
    if isinstance(value, int):
        size = next(size for size in range(4) if value < 1 << (8 << size))
        return (
            bytes([value])
            if value < 0x80
            else bytes([0xCC + size]) + value.to_bytes(1 << size, "big")
        )
    if isinstance(value, bytes):
        return bytes([0xC4, len(value)]) + value
    if isinstance(value, str):
        return (
            bytes([0xA0 + len(value)] if len(value) < 32 else [0xD9, len(value)]) + value.encode()
        )
    if isinstance(value, dict):
        return bytes([0x80 + len(value)]) + b"".join(
            pack(name) + pack(field) for name, field in value.items()
        )
    return bytes([0x90 + len(value)]) + b"".join(map(pack, value))


def unpack(stream):
    """Reads the MessagePack of a response to a watch."""
    tag = stream.read(1)[0]
    number = lambda first_tag: int.from_bytes(stream.read(1 << tag - first_tag), "big")
    if tag < 0x80:
        return tag
    if tag < 0x90:
        return {unpack(stream): unpack(stream) for _ in range(tag & 15)}
    if tag < 0xA0:
        return [unpack(stream) for _ in range(tag & 15)]
    if tag < 0xC0 or tag == 0xD9:
        return stream.read(tag & 31 if tag < 0xC0 else number(0xD9)).decode()
    if tag == 0xC0:
        return None
    return stream.read(number(0xC4)) if tag <= 0xC6 else number(0xCC)


class Watchers:
    """The clients of the first node. Watch `n` follows the collection `n % collections`."""

    def __init__(self, servers, collections):
        self.port, self.collections = servers.ports[0], collections
        created = servers.begin(
            "token", "create", "watches", "--grant", "admin:*", stderr=subprocess.DEVNULL
        )
        self.token = created.communicate()[0].decode().strip()
        self.keyspace = int(self.call("PUT", "/v1/keyspaces/app", {"conflict": "lww"})["id"], 16)
        # The events of each watch that has begun.
        self.events = {}
        self.errors = []
        self.tasks = []

    def call(self, method, path, body):
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": "application/json"}
        request = urllib.request.Request(
            f"http://127.0.0.1:{self.port}{path}", json.dumps(body).encode(), headers, method=method
        )
        with urllib.request.urlopen(request) as response:
            return json.load(response)

    def write(self):
        for first in range(0, self.collections, 200):
            numbers = range(first, min(first + 200, self.collections))
            for response in self.call(
                "POST",
                "/v1/batch",
                [{"at": f"app/c{number}/k", "put": VALUE} for number in numbers],
            ):
                if response["status"] != 200:
                    fail(f"a write was refused: {response}")

    async def until(self, is_done, what):
        end = time.monotonic() + PATIENCE_SECONDS
        while not is_done():
            for task in filter(asyncio.Task.done, self.tasks):
                fail(f"a connection has ended: {task.exception()!r}")
            if time.monotonic() > end:
                fail(
                    f"not every watch has {what}; {len(self.errors)} errors, the last ones {self.errors[-3:]}"
                )
            await asyncio.sleep(0.05)

    async def get(self, path, headers):
        reader, writer = await asyncio.open_connection("127.0.0.1", self.port)
        writer.write(f"GET {path} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n".encode())
        head = await reader.readuntil(b"\r\n\r\n")
        if head.split()[1] not in (b"101", b"200"):
            fail(head.decode())
        return reader, writer

    async def stream(self, number):
        """Follows an event stream, and continues it whenever it ends."""
        headers, position = (
            f"Accept: text/event-stream\r\nAuthorization: Bearer {self.token}\r\nConnection: close\r\n",
            "",
        )
        while True:
            reader, writer = await self.get(
                f"/v1/data/app/c{number % self.collections}/?position={position}", headers
            )
            async for line in reader:
                if line.startswith(b"id: "):
                    position = line[4:].strip().decode()
                elif line.startswith(b"position: "):
                    _, kept, added = line.rstrip(b"\n").decode().split(" ")
                    position = position[: int(kept)] + added
                elif line == b"event: caught_up\n":
                    self.events.setdefault(number, 0)
                elif line == b"event: error\n":
                    self.errors.append(await reader.readline())
                elif VALUE.encode() in line:
                    self.events[number] += 1
            writer.close()

    async def connect(self):
        """Opens a WebSocket, and returns its writer. The id of a request is the number of its
        watch.
        """
        key = "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n"
        reader, writer = await self.get(
            "/shoal/ws", f"Upgrade: websocket\r\nConnection: Upgrade\r\n{key}"
        )
        send(writer, HELLO, 0, [[PROTOCOL, PROTOCOL], None, self.token, "bench", 0])
        incoming = frames(reader, writer)
        if (first := await anext(incoming))[0] != WELCOME:
            fail(f"a connection was refused: {first}")
        self.tasks.append(asyncio.create_task(self.follow(incoming, writer)))
        return writer

    def ask(self, writer, number, cursor):
        place = [self.keyspace, f"c{number % self.collections}".encode(), b""]
        send(writer, REQUEST, number, [WAIT_MS, {"D": {"Watch": [place, cursor]}}])

    async def follow(self, incoming, writer):
        cursors = {}
        async for kind, number, body in incoming:
            if kind != RESPONSE:
                raise ConnectionError(body)
            result = unpack(io.BytesIO(body))
            if "Err" in result:
                self.errors.append(result)
                asyncio.get_running_loop().call_later(
                    1, self.ask, writer, number, cursors.get(number)
                )
            else:
                rows, cursors[number], *_ = result["Ok"]["Changes"]
                self.events[number] = self.events.get(number, 0) + sum(
                    VALUE.encode() in row[2] for row in rows
                )
                self.ask(writer, number, cursors[number])


def send(writer, kind, request, message):
    body = pack(message)
    frame = struct.pack(">IBQ", len(body) + 9, kind, request) + body
    length = (
        bytes([0x80 + len(frame)]) if len(frame) < 126 else struct.pack(">BH", 0xFE, len(frame))
    )
    writer.write(b"\x82" + length + bytes(4) + frame)


async def frames(reader, writer):
    """Yields the kind, the request id and the body of each frame on a WebSocket, and responds to
    pings.
    """
    unread = b""
    while True:
        code, length = await reader.readexactly(2)
        if length >= 126:
            length = int.from_bytes(await reader.readexactly(2 if length == 126 else 8), "big")
        message = await reader.readexactly(length)
        if code == 0x89:
            writer.write(b"\x8a\x80" + bytes(4))
        elif code == 0x82:
            unread += message
        while len(unread) >= (end := 4 + int.from_bytes(unread[:4], "big")):
            yield *struct.unpack(">BQ", unread[4:13]), unread[13:end]
            unread = unread[end:]


async def measure(servers, connections, per_connection, is_shared, seconds):
    """Returns one line of the table. A connection with one watch is an event stream."""
    count = connections * per_connection
    clients = Watchers(servers, 1 if is_shared else count)
    status = lambda pid: pathlib.Path(f"/proc/{pid}/status").read_text()
    kib = lambda: [int(re.search(r"RssAnon:\s*(\d+)", status(pid))[1]) for pid in servers.pids()]
    cpu = lambda: sum(map(cpu_seconds, servers.pids()))
    await asyncio.sleep(3)

    empty = kib()
    writers = [await clients.connect() for _ in range(connections if per_connection > 1 else 0)]
    connected = kib()
    for number in range(1, count + 1):
        if writers:
            clients.ask(writers[(number - 1) // per_connection], number, None)
        else:
            clients.tasks.append(asyncio.create_task(clients.stream(number)))
        if number % (50 * per_connection) == 0 or number == count:
            await clients.until(lambda: len(clients.events) == number, "begun")

    await asyncio.sleep(seconds / 3)
    before = cpu()
    await asyncio.sleep(seconds)
    idle, watching = (cpu() - before) / seconds, kib()

    began = time.monotonic()
    await asyncio.to_thread(clients.write)
    await clients.until(lambda: all(clients.events.values()), "heard of its write")
    took = time.monotonic() - began
    await asyncio.sleep(2)

    each_connection = f"{(connected[0] - empty[0]) / connections:.1f}" if writers else "-"
    each_watch = [f"{(watching[node] - connected[node]) / count:.1f}" for node in (0, 1)]
    results = [
        f"{100 * idle:.1f}",
        f"{took:.1f}",
        f"{sum(clients.events.values()) / count:.2f}",
        len(clients.errors),
    ]
    return [
        "WebSocket" if writers else "HTTP",
        count,
        clients.collections,
        each_connection,
        *each_watch,
        *results,
    ]


def watches(binary, connections=5_000, seconds=RENEWAL_SECONDS):
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    lines = []
    for per_connection, is_shared in (
        (WATCHES_PER_CONNECTION, True),
        (WATCHES_PER_CONNECTION, False),
        (1, False),
    ):
        with cluster(binary, 3) as servers:
            lines.append(
                asyncio.run(measure(servers, connections, per_connection, is_shared, seconds))
            )
            print(*lines[-1], flush=True)
    memory = ["KiB/CONNECTION", "KiB/WATCH", "AT A REPLICA"]
    table(
        [
            "OVER",
            "WATCHES",
            "COLLECTIONS",
            *memory,
            "IDLE CPU %",
            "ALL WRITTEN AND HEARD s",
            "EVENTS/WATCH",
            "ERRORS",
        ],
        lines,
    )
