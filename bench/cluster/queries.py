"""`bench/cluster/run queries`: the CPU time of each kind of query over HTTP, in gets, beside
PostgreSQL's.

The run fails unless both systems return the same keys.
"""

import collections
import contextlib
import json
import random
import statistics
import time

from http_costs import Connection, cpu_us, write_all
from measuring import cluster, postgres
from servers import fail, table

ROUNDS = 5
PHASE_SECONDS = 0.5
#: Five owners have 20 documents.
OWNERS = [3, 14, 15, 92, 65]
FIRST_KEY = "k0000100"

#: `path` follows `/v1/`. A `body` makes the request a query. The cost of one that `reads_all` rows
#: is given for each 1,000.
Query = collections.namedtuple("Query", "title path body sql reads_all", defaults=[False])

RANGE = f"WHERE key >= '{FIRST_KEY}' ORDER BY key LIMIT 50"
BY_SIZE = {"where": {"size": {"ge": 100}}, "order": "size", "limit": 20}
BY_SIZE_SQL = (
    "SELECT * FROM documents WHERE value -> 'size' >= '100' ORDER BY value -> 'size' LIMIT 20"
)
QUERIES = {
    "get": Query(
        "cached get",
        f"data/docs/all/{FIRST_KEY}?as=document",
        None,
        f"SELECT * FROM documents WHERE key = '{FIRST_KEY}'",
    ),
    "values": Query(
        "50 plain values",
        f"data/plain/all/?from={FIRST_KEY}&limit=50",
        None,
        f"SELECT * FROM plain {RANGE}",
    ),
    "documents": Query(
        "50 documents",
        f"data/docs/all/?from={FIRST_KEY}&limit=50&as=document",
        None,
        f"SELECT * FROM documents {RANGE}",
    ),
    "index": Query("20 rows by index, in a collection", "query/docs/all", BY_SIZE, BY_SIZE_SQL),
    "across": Query("20 rows by index, across a keyspace", "query/spread", BY_SIZE, BY_SIZE_SQL),
    "in": Query(
        "`in` with five values, across a keyspace",
        "query/spread",
        {"where": {"owner": {"in": OWNERS}}},
        f"SELECT * FROM documents WHERE value -> 'owner' IN {tuple(map(str, OWNERS))} ORDER BY key",
    ),
    "filter": Query(
        "filter, for each 1,000 rows",
        "query/docs/all",
        {"where": {"essential": True}},
        "SELECT * FROM documents WHERE value -> 'essential' = 'true' ORDER BY key",
        reads_all=True,
    ),
    "count": Query(
        "count, for each 1,000 rows",
        "query/docs/all",
        {"count": True},
        "SELECT count(*) FROM documents",
        reads_all=True,
    ),
    "compound": Query(
        "two equal fields and an order",
        "query/docs/all",
        {"where": {"section": 1, "priority": 2}, "order": "size", "limit": 20},
        "SELECT * FROM documents WHERE value -> 'section' = '1' AND value -> 'priority' = '2' ORDER BY value -> 'size' LIMIT 20",
    ),
    "additions": Query(
        "by a number with additions",
        "query/counted/all",
        {"order": "size", "limit": 20},
        "SELECT * FROM counted ORDER BY value -> 'size' LIMIT 20",
    ),
}


def queries(binary, records=4_000, row=None, seconds=30):
    if records < 500:
        fail("the queries need at least 500 records")
    documents = generate(records)
    with cluster(binary, 3) as servers:
        shoal = Shoal(servers, documents, [row] if row else QUERIES)
        if row:
            print(
                f"repeating `{row}` for {seconds} s; the nodes are {','.join(map(str, servers.pids()))}",
                flush=True,
            )
            print(f"{shoal.cpu_us(QUERIES[row], seconds):.0f} CPU us for each query")
            return
        results = {name: shoal.result(query) for name, query in QUERIES.items()}
        rounds = [
            {name: shoal.cpu_us(query, PHASE_SECONDS) for name, query in QUERIES.items()}
            for _ in range(ROUNDS)
        ]

    lines = []
    with postgres(1) as servers:
        fill_postgres(servers, documents)
        for name, query in QUERIES.items():
            found, examined = results[name]
            expected = [
                line.split("|")[0].strip()
                for line in servers.sql(query.sql, check=True).splitlines()
            ]
            if found != expected:
                fail(f"{name}: Shoal returns {found}, and PostgreSQL {expected}")
            scale = 1_000 / records if query.reads_all else 1
            own, gets = (
                statistics.median(one[name] for one in rounds),
                sorted(scale * one[name] / one["get"] for one in rounds),
            )
            cells = (
                f"{statistics.median(gets):.1f}",
                f"{gets[0]:.1f} to {gets[-1]:.1f}",
                f"{scale * own:.0f}",
            )
            lines.append(
                [
                    name,
                    query.title,
                    *cells,
                    f"{scale * servers.cpu_us(query.sql, 1):.0f}",
                    examined or "-",
                ]
            )
    table(
        ["ROW", f"{records} DOCUMENTS", "GETS", "ROUNDS", "CPU us", "POSTGRESQL", "EXAMINED"], lines
    )


def generate(count):
    """Returns documents of 17 fields and about 850 bytes, by key. No two have the same size, and 20
    are essential.
    """
    dice = random.Random(0)
    words = [
        "".join(dice.choices("abcdefghijklmnopqrstuvwxyz", k=dice.randint(3, 9)))
        for _ in range(2_000)
    ]
    essential = dice.sample(range(count), 20)
    return {
        f"k{number:07}": {
            "size": size,
            "owner": number % (count // 4),
            "section": dice.randrange(8),
            "priority": dice.randrange(5),
            "essential": number in essential,
            **{f"text{field}": " ".join(dice.choices(words, k=8)) for field in range(12)},
        }
        for number, size in enumerate(dice.sample(range(count), count))
    }


class Shoal:
    """One client of the first node, with the keyspaces that the queries of these names need."""

    def __init__(self, servers, documents, names):
        self.servers = servers
        self.token = self.must("token", "create", "bench", "--grant", "admin:*")[0]["token"]
        for keyspace in sorted({QUERIES[name].path.split("/")[1] for name in names}):
            self.fill(keyspace, documents)
        # This makes every node flush its memtables.
        self.must("cluster", "plan")

    def fill(self, keyspace, documents):
        layout, place = (
            ("key", keyspace) if keyspace == "spread" else ("collection", f"{keyspace}/all")
        )
        self.must("keyspace", "create", keyspace, "--conflict", "lww", "--layout", layout)
        operation = "put" if keyspace == "plain" else "document"
        write_all(
            self.servers,
            self.token,
            [{"at": f"{place}/{key}", operation: value} for key, value in documents.items()],
        )

        for path in {
            "docs": ["size", "section", "priority"],
            "spread": ["size", "owner"],
            "counted": ["size"],
        }.get(keyspace, []):
            self.must("index", "create", place, path, "--wait")
        if (
            keyspace == "docs"
            and self.servers.run("index", "create", place, "section,priority,size", "--wait")
            is None
        ):
            print("this build has refused the compound index, and runs without it", flush=True)
        if keyspace == "counted":
            write_all(
                self.servers,
                self.token,
                [{"at": f"{place}/{key}", "path": ["size"], "counter_add": 1} for key in documents],
            )

    def must(self, *arguments):
        lines = self.servers.run(*arguments)
        return fail(f"`shoal {' '.join(arguments)}` has failed") if lines is None else lines

    def connect(self):
        return contextlib.closing(Connection(self.servers.ports[0]))

    def pages(self, connection, query):
        """Runs a query to its limit or its end."""
        body, pages = query.body, []
        while True:
            connection.send(self.token, f"{'POST' if body else 'GET'} /v1/{query.path}", body)
            pages.append(page := json.loads(connection.receive()))
            if not body or not page.get("cursor") or len(page.get("rows", [])) == body.get("limit"):
                return pages
            body = {**body, "cursor": page["cursor"]}
            if "limit" in body:
                body["limit"] -= len(page["rows"])

    def result(self, query):
        """Returns the keys or the count as a list of texts, and the number of examined rows."""
        with self.connect() as connection:
            pages = self.pages(connection, query)
        examined = sum(page.get("examined", 0) for page in pages)
        if "count" in pages[0]:
            return [str(sum(page["count"] for page in pages))], examined
        return [row["key"] for page in pages for row in page.get("rows", [page])], examined

    def cpu_us(self, query, seconds):
        """Repeats a query, and returns the CPU time of all nodes for each. The first one fills the
        caches, and does not count.
        """
        with self.connect() as connection:
            self.pages(connection, query)
            before, end, count = cpu_us(self.servers), time.monotonic() + seconds, 0
            while not count or time.monotonic() < end:
                self.pages(connection, query)
                count += 1
            return (cpu_us(self.servers) - before) / count


def fill_postgres(servers, documents):
    path = servers.directory / "documents"
    path.write_text("".join(f"{key}\t{json.dumps(value)}\n" for key, value in documents.items()))
    for name, kind in ("plain", "text"), ("documents", "jsonb"), ("counted", "jsonb"):
        servers.sql(
            f"CREATE TABLE {name} (key text PRIMARY KEY, value {kind} NOT NULL); COPY {name} FROM '{path}'",
            check=True,
        )
    for statement in (
        "CREATE INDEX ON documents ((value -> 'size'))",
        "CREATE INDEX ON documents ((value -> 'owner'))",
        "CREATE INDEX ON documents ((value -> 'section'), (value -> 'priority'), (value -> 'size'))",
        "CREATE INDEX ON counted ((value -> 'size'))",
        "UPDATE counted SET value = value || jsonb_build_object('size', (value -> 'size')::int + 1)",
        "VACUUM ANALYZE",
    ):
        servers.sql(statement, check=True)
