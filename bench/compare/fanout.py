"""`bench/compare/run --watchers N`: what one write costs when N event streams watch its collection,
each on a connection of its own.
"""

import base64
import contextlib
import json
import resource
import selectors
import socket
import statistics
import time
import urllib.request

from servers import WAIT_SECONDS, cpu_seconds, fail, table

WRITES = 10
# A write has ended when each stream has its event, and no repeated event has come for so long.
QUIET_SECONDS = 0.3


class ShoalStreams:
    opened = b"caught_up"

    def __init__(self, system):
        self.system, self.authorization = system, f"Bearer {system.credential}"
        head = f"Host: localhost\r\nAccept: text/event-stream\r\nAuthorization: {self.authorization}\r\n"
        self.request = f"GET /v1/data/cache/room/ HTTP/1.1\r\n{head}\r\n"

    def write(self, value):
        """Writes a value, and returns the text by which its events are recognized."""
        url = f"http://{self.system.endpoints[0]}/v1/data/cache/room/key"
        request = urllib.request.Request(
            url, json.dumps(value).encode(), {"Authorization": self.authorization}, method="PUT"
        )
        urllib.request.urlopen(request, timeout=WAIT_SECONDS).close()
        return value


class EtcdStreams:
    opened = b'"created":true'

    def __init__(self, system):
        body = json.dumps(
            {"create_request": {"key": encoded("room/"), "range_end": encoded("room0")}}
        )
        self.system = system
        self.request = f"POST /v3/watch HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(body)}\r\n\r\n{body}"

    def write(self, value):
        self.system.post(
            self.system.endpoints[0],
            "kv/put",
            {"key": encoded("room/key"), "value": encoded(value)},
            WAIT_SECONDS,
        )
        return encoded(value)


def encoded(text):
    return base64.b64encode(text.encode()).decode()


def fanout(systems, options):
    resource.setrlimit(resource.RLIMIT_NOFILE, [resource.getrlimit(resource.RLIMIT_NOFILE)[1]] * 2)
    rounds = {system.name: [] for system in systems}
    for number in range(options.rounds):
        for system in systems:
            streams = (EtcdStreams if system.name == "etcd" else ShoalStreams)(system)
            rounds[system.name].append(measure(streams, number, options))

    lines = []
    for name, results in rounds.items():
        ratio = statistics.median(own[1] / etcd[1] for own, etcd in zip(results, rounds["etcd"]))
        lines.append(
            [
                name,
                *(f"{statistics.median(column):.2f}" for column in zip(*results)),
                f"{ratio:.2f}",
            ]
        )
    print(
        f"{options.watchers} watchers, {options.rounds} rounds of {WRITES} writes; events and CPU are for each write and watcher"
    )
    table(["SYSTEM", "EVENTS", "SERVERS CPU us", "ms UNTIL ALL HAVE IT", "CPU / ETCD"], lines)


def measure(streams, round_number, options):
    """Returns the events and the CPU microseconds for each write and watcher, and the median delay
    in milliseconds.
    """
    endpoints, processes = streams.system.endpoints, streams.system.processes
    with contextlib.ExitStack() as stack:
        selector = stack.enter_context(selectors.DefaultSelector())
        for number in range(options.watchers):
            connection = stack.enter_context(
                socket.create_connection(endpoints[number % len(endpoints)].split(":"))
            )
            connection.sendall(streams.request.encode())
            selector.register(connection, selectors.EVENT_READ)
        receive(selector, streams.opened)
        # The first write warms up, and is not measured.
        receive(selector, streams.write(f"warm-up {round_number}").encode())

        events, delays = 0, []
        before = sum(cpu_seconds(process.pid) for process in processes)
        for number in range(WRITES):
            began = time.monotonic()
            count, ended = receive(
                selector,
                streams.write(f"{round_number} {number} ".ljust(options.value_bytes, "x")).encode(),
            )
            events += count
            delays.append(ended - began)
        used = sum(cpu_seconds(process.pid) for process in processes) - before
    return (
        events / WRITES / options.watchers,
        1e6 * used / WRITES / options.watchers,
        1e3 * statistics.median(delays),
    )


def receive(selector, mark):
    """Reads until each stream has sent `mark`. Returns how often they have, and when the last
    stream first did.
    """
    texts = dict.fromkeys(selector.get_map(), b"")
    waiting, deadline = set(texts), time.monotonic() + WAIT_SECONDS
    while (ready := selector.select(QUIET_SECONDS)) or waiting:
        if time.monotonic() > deadline:
            fail(f"{len(waiting)} streams lack an event")
        for key, _ in ready:
            texts[key.fd] += key.fileobj.recv(1 << 16) or fail(
                f"a stream has ended: {texts[key.fd][-200:]}"
            )
            if key.fd in waiting and mark in texts[key.fd]:
                waiting.remove(key.fd)
                ended = time.monotonic()
    return sum(text.count(mark) for text in texts.values()), ended
