"""`bench/cluster/run bulk`: what imports, backups and restores cost, beside refills and `COPY`.

Each figure is the CPU time of the nodes and of the command, until the nodes have written all rows.
"""

import os
import pathlib
import tempfile
import time

import orders
from confined import ConfinedServers
from measuring import postgres
from servers import fail, table

AS_DOCUMENTS = ("--key", "_key", "--collection", "orders", "--documents")
JOBS = 8
MEMORY_BYTES = 4 << 30


def bulk(binary, records=200_000):
    with tempfile.TemporaryDirectory(prefix="shoal-bulk-") as directory:
        directory = pathlib.Path(directory)
        rows = write_orders(directory, records)

        costs = {}
        with ConfinedServers(binary, directory / "cluster", MEMORY_BYTES) as servers:
            servers.start_all()
            servers.wait_until_ready()
            costs |= commands(servers, rows, records)
            costs["three refills"] = (3 * refill(servers, records), 0, None)
        costs["COPY"] = (copy(records), 0, None)

    total = {name: nodes + command for name, (nodes, command, _) in costs.items()}
    lines = [
        [
            name,
            f"{nodes / records * 1e6:.0f}",
            f"{command / records * 1e6:.0f}",
            f"{total[name] / total['three refills']:.2f}",
            f"{total[name] / total['COPY']:.1f}",
            f"{100 * share:.0f} %" if share else "",
        ]
        for name, (nodes, command, share) in costs.items()
    ]
    table(["", "SERVERS µs", "COMMAND µs", "/ REFILLS", "/ COPY", "BUSIEST THREAD"], lines)


def disk(binary, against=None, records=50_000):
    programs = {"this": binary, "other": against or fail("disk needs --against PROGRAM")}
    sizes = {}
    with tempfile.TemporaryDirectory(prefix="shoal-disk-") as directory:
        directory = pathlib.Path(directory)
        rows = write_orders(directory, records)
        for name, program in programs.items():
            with ConfinedServers(program, directory / name, MEMORY_BYTES) as servers:
                servers.start_all()
                servers.wait_until_ready()
                servers.must("keyspace", "create", "shop", "--conflict", "lww")
                servers.must("import", "shop", rows, *AS_DOCUMENTS)
                wait_until_flushed(servers)
                sizes[name] = servers.metric(0, "rows_bytes") / records

    lines = [[name, f"{size:.0f}", f"{size / sizes['other']:.3f}"] for name, size in sizes.items()]
    table(["BUILD", "BYTES OF A ROW", "/ OTHER"], lines)


def write_orders(directory, records):
    path = directory / "orders.ndjson"
    with path.open("w") as file:
        for number in range(records):
            file.write(f'{{"_key":"{orders.key(number)}",{orders.order(number)[1:]}\n')
    return path


def commands(servers, rows, records):
    """Measures each command, and leaves only the restored keyspace."""
    source = [rows, *AS_DOCUMENTS]
    costs = {}

    servers.must("keyspace", "create", "existing", "--conflict", "lww")
    costs["import"] = measure(servers, "import", "existing", *source)
    drop(servers, "existing")

    create = ["--create", "--conflict", "lww"]
    costs["import --create"] = measure(servers, "import", "shop", *source, *create)
    servers.must("backup", "init", "backups")
    costs["backup"] = measure(servers, "backup", "create", "backups", "--jobs", JOBS)
    drop(servers, "shop")

    costs["restore"] = measure(servers, "restore", "backups", "--jobs", JOBS)
    if servers.must("count", "shop/orders")["rows"] != records:
        fail("the restore lacks records")
    return costs


def measure(servers, *arguments):
    """Runs a command. Returns the CPU seconds of the nodes and of the command, and the share of the
    command's busiest thread.
    """
    before = nodes_seconds(servers)
    command = servers.begin("--json", *arguments)

    # A thread's time is gone when it has ended, so it is sampled. The command prints one line.
    threads = {}
    while not (ended := os.wait4(command.pid, os.WNOHANG))[0]:
        threads |= threads_seconds(command.pid)
        time.sleep(0.02)
    _, status, usage = ended
    if status != 0:
        fail(f"`shoal {arguments[0]}` has failed")

    wait_until_flushed(servers)
    seconds = usage.ru_utime + usage.ru_stime
    return nodes_seconds(servers) - before, seconds, max(threads.values()) / seconds


def threads_seconds(pid):
    seconds = {}
    try:
        for thread in pathlib.Path(f"/proc/{pid}/task").iterdir():
            seconds[thread.name] = int((thread / "schedstat").read_text().split()[0]) / 1e9
    except OSError:
        # The thread has just ended.
        pass
    return seconds


def nodes_seconds(servers):
    return sum(servers.usage(index).cpu for index in servers.running())


def wait_until_flushed(servers):
    def is_flushed(index):
        return servers.metric(index, "storage_memtable_bytes") == 0

    servers.wait_until(lambda: all(map(is_flushed, servers.running())) and servers.is_quiet())


def drop(servers, keyspace):
    servers.must("keyspace", "drop", keyspace, "--now", "--yes")
    servers.wait_until(
        lambda: all(servers.metric(index, "rows_bytes") < 1 << 20 for index in servers.running())
    )
    wait_until_flushed(servers)


def refill(servers, records):
    """Wipes a node, and returns the CPU seconds of all nodes until it has its rows again."""
    servers.wipe(2)
    before = nodes_seconds(servers)
    servers.start(2)
    servers.wait_until(lambda: servers.metric(2, "live_rows") >= records and servers.is_repaired(2))
    wait_until_flushed(servers)
    return nodes_seconds(servers) - before


def copy(records):
    """Returns the CPU seconds of PostgreSQL and its two standbys for the same orders as `jsonb`."""
    with postgres(1) as servers:
        path = servers.directory / "orders"
        with path.open("w") as file:
            for number in range(records):
                file.write(f"{orders.key(number)}\t{orders.order(number)}\n")
        servers.sql("CREATE TABLE orders (key text PRIMARY KEY, value jsonb NOT NULL)", check=True)

        before = servers.cpu_seconds()
        servers.sql(f"COPY orders FROM '{path}'", check=True)
        servers.sql("CHECKPOINT", check=True)
        return servers.cpu_seconds() - before
