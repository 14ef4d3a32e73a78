"""`bench/cluster/run documents`: the CPU time of queries by index, of patches and of keeping an
index, beside PostgreSQL's.
"""

import statistics

from measuring import bench, cluster, postgres
from queries import queries
from servers import fail

FEW = 10_000
CLIENTS = 16
ROUNDS = 5
SECONDS = 3


def documents(binary, records=1_000_000):
    queries(binary)
    with cluster(binary, 3) as servers:
        measure("Shoal", Shoal(servers), records)
    with postgres(CLIENTS) as servers:
        measure(
            f"PostgreSQL {servers.sql('SHOW server_version').split()[0]}",
            Postgres(servers),
            records,
        )


def measure(name, system, records):
    print(f"{name:52}CPU us of all servers, and the median of their ratios", flush=True)
    compare(
        "put, with an index / without", system.puts("indexed", True), system.puts("plain", False)
    )
    compare("patch of 10 fields / of 1", system.patches("wide", 10), system.patches("narrow", 1))
    compare(
        f"20 rows by index, from {records} / from {FEW}",
        system.finds("many", records),
        system.finds("few", FEW),
    )


def compare(name, *loads):
    """Runs two loads in turn. Each returns the CPU microseconds of an operation. The first round
    warms the caches.
    """
    rounds = [[load() for load in loads] for _ in range(1 + ROUNDS)][1:]
    first, second = map(statistics.median, zip(*rounds))
    ratios = [one / other for one, other in rounds]
    print(
        f"  {name:50}{first:6.0f} / {second:<6.0f}{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})",
        flush=True,
    )


class Shoal:
    """Each load has a keyspace with one collection."""

    def __init__(self, servers):
        self.servers = servers

    def puts(self, name, is_indexed):
        return self.load(name, FEW, is_indexed, "json")

    def patches(self, name, fields_count):
        return self.load(name, FEW, False, "patch", "--fields", fields_count)

    def finds(self, name, count):
        return self.load(name, count, True, "find")

    def load(self, name, count, is_indexed, mix, *options):
        options = [
            "--keyspace",
            name,
            "--collections",
            1,
            "--keys",
            count,
            "--distribution",
            "uniform",
            "--mix",
            mix,
            *options,
        ]
        self.must("keyspace", "create", name, "--conflict", "lww")
        if is_indexed:
            self.must("index", "create", f"{name}/bench-0", "f0", "--wait")
        bench(self.servers, *options, "--clients", 256, "--count", 1)

        def run():
            if is_indexed:
                # Memtables list their terms only for an index that is in use.
                for node in range(3):
                    self.must("find", f"{name}/bench-0", "--order", "f0", "--limit", 1, index=node)
            phase = bench(
                self.servers, *options, "--clients", CLIENTS, "--seconds", SECONDS, "--filled"
            )[mix]
            return (
                fail(f"{phase['errors']} requests have failed")
                if phase["errors"]
                else phase["nodes_cpu_us_per_op"]
            )

        return run

    def must(self, *arguments, index=0):
        if self.servers.run(*arguments, index=index) is None:
            fail(f"`shoal {arguments[0]}` has failed")


class Postgres:
    """Each load has a table with the same documents."""

    def __init__(self, servers):
        self.servers = servers

    def puts(self, name, is_indexed):
        value = "jsonb_build_object('f0', (:number)::bigint, 'pad', repeat('x', 230))"
        return self.load(
            name, FEW, is_indexed, f"UPDATE {name} SET document = {value} WHERE key = :key"
        )

    def patches(self, name, fields_count):
        patch = fields(fields_count, "(:number)::bigint")
        return self.load(
            name, FEW, False, f"UPDATE {name} SET document = document || {patch} WHERE key = :key"
        )

    def finds(self, name, count):
        field = "(document -> 'f0')"
        return self.load(
            name,
            count,
            True,
            f"SELECT * FROM {name} WHERE {field} >= to_jsonb((:number)::bigint) ORDER BY {field}, key LIMIT 20",
        )

    def load(self, name, count, is_indexed, statement):
        servers = self.servers
        servers.sql(
            f"CREATE TABLE {name} (key text PRIMARY KEY, document jsonb NOT NULL)", check=True
        )
        servers.sql(
            f"INSERT INTO {name} SELECT generate_series(1, {count}), {fields(10, '(random() * 2 ^ 32)::bigint')}",
            check=True,
        )
        if is_indexed:
            servers.sql(f"CREATE INDEX ON {name} ((document -> 'f0'), key)", check=True)
        servers.sql(f"VACUUM ANALYZE {name}", check=True)
        return lambda: servers.cpu_us(
            f"\\set key random(1, {count})\n\\set number random(0, {1 << 32})\n{statement}", SECONDS
        )


def fields(count, value):
    members = ", ".join(f"'f{number}', {value}" for number in range(count))
    return f"jsonb_build_object({members})"
