"""Compares HTTP libraries by the CPU time that this process needs for a get
(docs/design/requests.md#transports).

    pip install aiohttp h11 httptools httpx urllib3 ./client-py
    shoal dev & shoal put app/bench/key '"value"'
    python3 client-py/bench/transports.py 127.0.0.1:7400 app/bench/key

Each library reads the key and parses its JSON. The figures are medians of interleaved rounds.
"""

import asyncio
import http.client
import json
import socket
import statistics
import sys
import time
from collections import defaultdict

import aiohttp
import h11
import httptools
import httpx
import urllib3

import shoal_client

ADDRESS, KEY = sys.argv[1:]
HOST, PORT = ADDRESS.split(":")
PATH = f"/v1/data/{KEY}"
URL = f"http://{ADDRESS}{PATH}"
ROUNDS_COUNT = 3
GETS_COUNT = 256
TASKS_COUNT = 64


class H11:
    """One connection, parsed by h11."""

    def __init__(self):
        self.parser = h11.Connection(h11.CLIENT)

    def request(self):
        self.body = b""
        head = h11.Request(method="GET", target=PATH, headers=[("Host", ADDRESS)])
        return self.parser.send(head) + self.parser.send(h11.EndOfMessage())

    def is_complete_after(self, data):
        self.parser.receive_data(data)
        while (event := self.parser.next_event()) is not h11.NEED_DATA:
            if isinstance(event, h11.Data):
                self.body += event.data
            elif isinstance(event, h11.EndOfMessage):
                self.parser.start_next_cycle()
                return True
        return False


class Httptools:
    """One connection, parsed by httptools."""

    def __init__(self):
        self.parser = httptools.HttpResponseParser(self)

    def request(self):
        self.body = b""
        self.headers = {}
        self.is_complete = False
        return f"GET {PATH} HTTP/1.1\r\nHost: {ADDRESS}\r\n\r\n".encode()

    def is_complete_after(self, data):
        self.parser.feed_data(data)
        return self.is_complete

    def on_header(self, name, value):
        self.headers[name.decode().lower()] = value.decode()

    def on_body(self, body):
        self.body += body

    def on_message_complete(self):
        self.is_complete = True


def on_socket(parser):
    connection = socket.create_connection((HOST, PORT), timeout=60)

    def get():
        connection.sendall(parser.request())
        while not parser.is_complete_after(connection.recv(65536)):
            pass
        return json.loads(parser.body)

    return get


def on_streams(parser_class):
    idle = []

    async def get():
        if not idle:
            idle.append((parser_class(), *await asyncio.open_connection(HOST, PORT)))
        parser, reader, writer = idle.pop()
        writer.write(parser.request())
        while not parser.is_complete_after(await reader.read(65536)):
            pass
        idle.append((parser, reader, writer))
        return json.loads(parser.body)

    return get


def blocking_get(name):
    """Returns a function that gets the key with this library."""
    if name == "http.client":
        connection = http.client.HTTPConnection(ADDRESS, timeout=60)

        def get():
            connection.request("GET", PATH)
            return json.loads(connection.getresponse().read())

        return get
    if name == "urllib3":
        pool = urllib3.HTTPConnectionPool(HOST, PORT, timeout=60)
        return lambda: pool.request("GET", PATH).json()
    if name == "httpx":
        client = httpx.Client(trust_env=False, timeout=60)
        return lambda: client.get(URL).json()
    if name == "shoal_client":
        shoal = shoal_client.Client(f"http://{ADDRESS}", timeout=60)
        return lambda: shoal.get(KEY)
    return on_socket(H11() if name == "h11" else Httptools())


def measure_blocking(name):
    get = blocking_get(name)
    get()
    before = time.process_time()
    for _ in range(GETS_COUNT):
        get()
    return (time.process_time() - before) / GETS_COUNT


async def measure_concurrent(name):
    async with (
        aiohttp.ClientSession() as session,
        httpx.AsyncClient(trust_env=False, timeout=60) as client,
        shoal_client.AsyncClient(f"http://{ADDRESS}", timeout=60) as shoal,
    ):

        async def with_aiohttp():
            async with session.get(URL) as response:
                return json.loads(await response.read())

        async def with_httpx():
            return (await client.get(URL)).json()

        get = {
            "aiohttp": with_aiohttp,
            "httpx": with_httpx,
            "h11": on_streams(H11),
            "httptools": on_streams(Httptools),
            "shoal_client": lambda: shoal.get(KEY),
        }[name]

        async def repeat(count):
            for _ in range(count):
                await get()

        await asyncio.gather(*(repeat(1) for _ in range(TASKS_COUNT)))
        before = time.process_time()
        await asyncio.gather(*(repeat(GETS_COUNT // TASKS_COUNT) for _ in range(TASKS_COUNT)))
        return (time.process_time() - before) / GETS_COUNT


def main():
    seconds = defaultdict(list)
    for _ in range(ROUNDS_COUNT):
        for name in "http.client", "urllib3", "httpx", "h11", "httptools", "shoal_client":
            seconds[f"blocking, {name}"].append(measure_blocking(name))
        for name in "aiohttp", "httpx", "h11", "httptools", "shoal_client":
            seconds[f"{TASKS_COUNT} tasks, {name}"].append(asyncio.run(measure_concurrent(name)))
    for name, rounds in seconds.items():
        print(f"{name:24} {statistics.median(rounds) * 1e6:6.0f} µs")


main()
