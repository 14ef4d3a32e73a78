"""`bench/cluster/run large`: what one cold partition costs, in bytes and CPU time."""

import concurrent.futures
import pathlib
import random
import signal
import subprocess
import tempfile
import time

import orders
from confined import ConfinedServers, SteadyWriter, allocated_bytes, require_space
from servers import fail

PLACE = "shop/orders"
# A repair that has not ended after this time is reported as unfinished, with what it has cost until
# then.
REPAIR_SECONDS = 120
SLOW_READ_MICROSECONDS = 4000
SLOW_DISK = """
#define _GNU_SOURCE
#include <sys/syscall.h>
#include <unistd.h>
ssize_t pread64(int file, void *to, size_t count, off64_t at) {
  if (access("disk-is-slow", F_OK) == 0) usleep(DELAY);
  return syscall(SYS_pread64, file, to, count, at);
}
"""


def large(binary, records=1_000_000, memory_mib=512, directory=None):
    with tempfile.TemporaryDirectory(prefix="shoal-large-", dir=directory) as place:
        require_space(place, 10_000 * records)
        with ConfinedServers(binary, pathlib.Path(place), memory_mib << 20) as servers:
            servers.start_all()
            servers.wait_until_ready()
            servers.must("keyspace", "create", "shop", "--conflict", "lww")
            print(
                f"{records} records in one collection; three nodes of {memory_mib} MiB", flush=True
            )

            plain_bytes = load(servers, range(records // 10))
            at_a_tenth = repair(servers, records // 10, 20)
            plain_bytes += load(servers, range(records // 10, records))
            disk(servers, plain_bytes)
            cold_gets(servers, records)
            backups(servers, records, plain_bytes)
            show(
                "reads for 20 differences, with ten times the rows",
                f"{repair(servers, records, 20) / at_a_tenth:.2f} times",
            )
            repair(servers, records, 700)
            wiped_node(servers, records)


def show(name, *figures):
    print(f"{name:52}{', '.join(figures)}", flush=True)


def write(servers, numbers, version):
    return servers.load(
        PLACE, ((orders.key(number), orders.order(number, version)) for number in numbers)
    )


def change(servers, records, count):
    write(
        servers,
        random.Random(records + count).sample(range(records), count),
        version=records + count,
    )


def settle(servers):
    """Empties the memtables and ends all handoffs. The exchanges that follow a restart do both."""
    for index in servers.running():
        servers.end(index, signal.SIGTERM)
    servers.start_all()
    servers.wait_until_ready()
    if not servers.wait_until(
        lambda: all(map(servers.is_repaired, range(3))) and servers.is_quiet(), REPAIR_SECONDS
    ):
        print("the cluster does not come to rest, so the next figures include earlier work")


def load(servers, numbers):
    before = list(map(servers.usage, range(3)))
    plain_bytes = write(servers, numbers, version=0)
    cpu, read, written = (
        sum(column) / 3 / len(numbers) for column in zip(*map(servers.usage, range(3), before))
    )
    peak = max(map(servers.peak_memory_bytes, range(3)))
    show(
        f"load to {numbers.stop}, for each record and node",
        f"{cpu * 1e6:.0f} us CPU",
        f"{written / 1e3:.1f} KB written",
        f"{read / 1e3:.1f} KB read",
    )
    show("  peak memory of a process", f"{peak >> 20} MiB")
    settle(servers)
    return plain_bytes


def disk(servers, plain_bytes):
    rows, whole = (
        max(allocated_bytes(servers.data_dir(index), pattern) for index in range(3))
        for pattern in ("*.redb", "*")
    )
    show(
        "disk / (key + JSON)",
        f"{rows / plain_bytes:.2f}",
        f"and {(whole - rows) / 1e6:.0f} MB of WAL and ballast",
    )


def repair(servers, records, count):
    """Lets node 2 miss writes that only anti-entropy with node 0 can find. Returns the bytes read
    by the side that reads more.
    """
    servers.end(2, signal.SIGTERM)
    change(servers, records, count)
    # The exchange with the restarted node makes node 0 flush the writes. Its own restart then ends
    # the handoff.
    servers.end(1, signal.SIGTERM)
    servers.start(1)
    servers.wait_until(
        lambda: servers.metric(0, "storage_memtable_bytes") == 0 and servers.is_quiet(),
        REPAIR_SECONDS,
    )
    for index in (0, 1):
        servers.end(index, signal.SIGTERM)

    # The two nodes start one by one, so that the reads of a start are not counted.
    pair, before = (0, 2), []
    for index in pair:
        servers.start(index)
        servers.wait_until(servers.is_quiet, REPAIR_SECONDS)
        servers.signal(index, signal.SIGSTOP)
        servers.evict(index)
        before.append(servers.usage(index))
    for index in pair:
        servers.signal(index, signal.SIGCONT)

    has_ended = servers.wait_until(
        lambda: servers.metric(2, "repair_keys_total") >= count and servers.is_quiet(),
        REPAIR_SECONDS,
    )
    cpu, read, _ = map(max, zip(*map(servers.usage, pair, before)))
    besides, objects = (
        sum(servers.metric(index, name) for index in pair)
        for name in ("anti_entropy_bytes_total", "repair_bytes_total")
    )
    outcome = [] if has_ended else [f"UNFINISHED after {REPAIR_SECONDS} s"]
    show(
        f"{count} differences in {records} rows, one side",
        f"{read / 1e6:.1f} MB read",
        f"{cpu:.1f} s CPU",
        *outcome,
    )
    show("  sent by both", f"{objects / 1e6:.2f} MB of objects", f"{besides / 1e6:.2f} MB besides")
    settle(servers)
    return read


def cold_gets(servers, records):
    library = servers.directory / "slow-disk.so"
    subprocess.run(
        ["cc", "-shared", "-fPIC", f"-DDELAY={SLOW_READ_MICROSECONDS}", "-o", library, "-xc", "-"],
        input=SLOW_DISK.encode(),
        check=True,
    )
    numbers = random.Random(2).sample(range(records), records)

    def get(count):
        with servers.connect(0) as connection:
            for _ in range(count):
                connection.request("GET", f"/v1/data/{PLACE}/{orders.key(numbers.pop())}")
                response = connection.getresponse()
                if (body := response.read()) and response.status != 200:
                    fail(f"a get has failed: {body}")

    def rate(clients, count):
        began = time.monotonic()
        with concurrent.futures.ThreadPoolExecutor(clients) as pool:
            list(pool.map(get, [count] * clients))
        return clients * count / (time.monotonic() - began)

    for index in range(3):
        servers.end(index, signal.SIGTERM)
        servers.start(index, [f"LD_PRELOAD={library}"])
    servers.wait_until(
        lambda: all(map(servers.is_repaired, range(3))) and servers.is_quiet(), REPAIR_SECONDS
    )
    for index in range(3):
        servers.evict(index)

    before = list(map(servers.usage, range(3)))
    (servers.directory / "disk-is-slow").touch()
    # The caches grow warmer, so the single client runs before and after the others.
    first, many, last = rate(1, 200), rate(32, 50), rate(1, 200)
    (servers.directory / "disk-is-slow").unlink()
    one, count = (first + last) / 2, records - len(numbers)
    cpu, read, _ = (sum(column) / count for column in zip(*map(servers.usage, range(3), before)))
    show(
        "cold gets of 32 clients / of one", f"{many / one:.1f}", f"{many:.0f} / {one:.0f} a second"
    )
    show("  each get, all nodes", f"{read / 1e3:.1f} KB read", f"{cpu * 1e6:.0f} us CPU")


def backups(servers, records, plain_bytes):
    repository = servers.directory / "backups"
    servers.must("backup", "init", repository)
    before = list(map(servers.usage, range(3)))
    servers.must("backup", "create", repository)
    full = allocated_bytes(repository)
    cpu, read, _ = map(sum, zip(*map(servers.usage, range(3), before)))
    show(
        "full backup / (key + JSON)",
        f"{full / plain_bytes:.2f}",
        f"all nodes: {read / 1e6:.0f} MB read",
        f"{cpu:.0f} s CPU",
    )

    change(servers, records, records // 100)
    is_made = servers.run("backup", "create", repository) is not None
    show(
        "backup after 1 % changed / full backup",
        f"{allocated_bytes(repository) / full - 1:.3f}" if is_made else "REFUSED",
    )
    settle(servers)


def wiped_node(servers, records):
    def batch(number):
        changed = random.Random(number).sample(range(records), 25)
        return {
            f"{PLACE}/{orders.key(one)}": orders.order(one, version=number + 1) for one in changed
        }

    with SteadyWriter(servers, batch):
        servers.wipe(2)
        began, before = time.monotonic(), list(map(servers.usage, (0, 1)))
        servers.start(2)
        has_ended = servers.wait_until(
            lambda: servers.metric(2, "live_rows") >= records and servers.is_repaired(2),
            5 * REPAIR_SECONDS,
        )
        took, own = time.monotonic() - began, servers.usage(2)
        cpu, read, _ = map(sum, zip(*map(servers.usage, (0, 1), before)))
    outcome = f"{'complete' if has_ended else 'UNFINISHED'} after {took:.0f} s"
    show(
        "a wiped node receives / lacks, under writes",
        f"{servers.metric(2, 'repair_keys_total') / records:.3f}",
        outcome,
    )
    show(
        "  the wiped node",
        f"{own.cpu:.0f} s CPU",
        f"{own.written / 1e6:.0f} MB written",
        f"{own.read / 1e6:.0f} MB read",
    )
    show("  its two sources", f"{cpu:.0f} s CPU", f"{read / 1e6:.0f} MB read")
