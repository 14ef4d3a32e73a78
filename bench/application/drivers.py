"""The Python drivers that are compared, each in a blocking form and for asyncio.

Shape: each is a context manager that yields `get(key)` and `put(key, value)`. A value is a `dict`,
so all drivers pay for its JSON. A library is imported only by the process that measures it.
"""

import asyncio
import collections
import contextlib
import http.client
import itertools
import json
import urllib.parse

Driver = collections.namedtuple("Driver", "get put")

#: Connections to PostgreSQL. Each is a process there, so a service has a small pool of them.
POOL_CONNECTIONS = 20
SELECT = "SELECT value FROM application WHERE key = %s"
UPSERT = (
    "INSERT INTO application VALUES (%s, %s) ON CONFLICT (key) DO UPDATE SET value = excluded.value"
)


@contextlib.contextmanager
def blocking_shoal(settings):
    from shoal_client import Client

    keyspace = settings["keyspace"]

    def get(key):
        return shoal.get(f"{keyspace}/{key}").value

    def put(key, value):
        shoal.put(f"{keyspace}/{key}", value)

    with Client(settings["url"], token=settings["token"]) as shoal:
        yield Driver(get, put)


@contextlib.asynccontextmanager
async def asyncio_shoal(settings):
    from shoal_client import AsyncClient

    keyspace = settings["keyspace"]

    async def get(key):
        entry = await shoal.get(f"{keyspace}/{key}")
        return entry.value

    async def put(key, value):
        await shoal.put(f"{keyspace}/{key}", value)

    async with AsyncClient(settings["url"], token=settings["token"]) as shoal:
        yield Driver(get, put)


@contextlib.contextmanager
def blocking_http(settings):
    """`http.client` with one connection, and without sessions or retries."""
    node = nodes_of(settings)[0]
    connection = http.client.HTTPConnection(node.hostname, node.port)
    headers = {"Authorization": f"Bearer {settings['token']}"}
    prefix = f"/v1/data/{settings['keyspace']}/"

    def request(method, key, body=None):
        try:
            connection.request(method, prefix + key, body, headers)
            response = connection.getresponse()
            return document_of(response.status, response.read())
        except OSError:
            # The node has closed an idle connection. The next request opens another one.
            connection.close()
            raise

    def get(key):
        return value_of(request("GET", key))

    def put(key, value):
        request("PUT", key, json.dumps(value).encode())

    with contextlib.closing(connection):
        yield Driver(get, put)


@contextlib.asynccontextmanager
async def asyncio_http(settings):
    """The streams of asyncio, with a connection for each call in flight. They read only as much of
    HTTP as the responses of a node need.
    """
    nodes = itertools.cycle(nodes_of(settings))
    headers = f"Host: localhost\r\nAuthorization: Bearer {settings['token']}\r\n"
    prefix = f"/v1/data/{settings['keyspace']}/"
    idle = []

    async def take_connection():
        while idle:
            reader, writer = idle.pop()
            if not reader.at_eof():
                return reader, writer
            writer.close()
        node = next(nodes)
        return await asyncio.open_connection(node.hostname, node.port)

    async def request(method, key, body=""):
        reader, writer = await take_connection()
        length = f"Content-Length: {len(body)}\r\n" if body else ""
        writer.write(f"{method} {prefix}{key} HTTP/1.1\r\n{headers}{length}\r\n{body}".encode())

        head = await reader.readuntil(b"\r\n\r\n")
        status_line, *lines = head.decode().rstrip().split("\r\n")
        fields = dict(line.split(": ", 1) for line in lines)
        content = await reader.readexactly(int(fields["content-length"]))

        if fields.get("connection") == "close":
            writer.close()
        else:
            idle.append((reader, writer))
        return document_of(int(status_line.split()[1]), content)

    async def get(key):
        return value_of(await request("GET", key))

    async def put(key, value):
        await request("PUT", key, json.dumps(value))

    yield Driver(get, put)


def nodes_of(settings):
    return [urllib.parse.urlsplit(url) for url in settings["url"].split(",")]


def document_of(status, content):
    if status != 200:
        raise ValueError(f"status {status}: {content!r}")
    return json.loads(content)


def value_of(record):
    return record["values"][0]["json"]


@contextlib.contextmanager
def blocking_postgres(settings):
    """psycopg prepares a statement by itself once it was used a few times."""
    from psycopg.types.json import Jsonb
    from psycopg_pool import ConnectionPool

    def get(key):
        with pool.connection() as connection:
            row = connection.execute(SELECT, [key]).fetchone()
        return row[0]

    def put(key, value):
        with pool.connection() as connection:
            connection.execute(UPSERT, [key, Jsonb(value)])

    with ConnectionPool(settings["url"], min_size=1, kwargs={"autocommit": True}) as pool:
        pool.wait()
        yield Driver(get, put)


@contextlib.asynccontextmanager
async def asyncio_postgres(settings):
    from psycopg.types.json import Jsonb
    from psycopg_pool import AsyncConnectionPool

    async def get(key):
        async with pool.connection() as connection:
            cursor = await connection.execute(SELECT, [key])
            row = await cursor.fetchone()
        return row[0]

    async def put(key, value):
        async with pool.connection() as connection:
            await connection.execute(UPSERT, [key, Jsonb(value)])

    async with AsyncConnectionPool(
        settings["url"], min_size=POOL_CONNECTIONS, kwargs={"autocommit": True}
    ) as pool:
        await pool.wait()
        yield Driver(get, put)


@contextlib.contextmanager
def blocking_redis(settings):
    from redis import Redis

    def get(key):
        return json.loads(redis.get(key))

    def put(key, value):
        redis.set(key, json.dumps(value))

    with Redis.from_url(settings["url"]) as redis:
        yield Driver(get, put)


@contextlib.asynccontextmanager
async def asyncio_redis(settings):
    """The pool of redis-py opens a connection for each call in flight."""
    from redis.asyncio import Redis

    async def get(key):
        return json.loads(await redis.get(key))

    async def put(key, value):
        await redis.set(key, json.dumps(value))

    async with Redis.from_url(settings["url"]) as redis:
        yield Driver(get, put)


BLOCKING_DRIVERS = {
    "shoal": blocking_shoal,
    "http": blocking_http,
    "postgres": blocking_postgres,
    "redis": blocking_redis,
}
ASYNCIO_DRIVERS = {
    "shoal": asyncio_shoal,
    "http": asyncio_http,
    "postgres": asyncio_postgres,
    "redis": asyncio_redis,
}
