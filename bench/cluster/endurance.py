"""`bench/cluster/run endurance`: data of ten times the memory goes through failures, growth,
backups and restores.

The *ledger* is a file outside of the cluster. It has the finished phases, a checksum of the loaded
records, and the number of acknowledged batches of the steady writer, from which each of its keys
and values follows.

The records are loaded in the order of their keys, as from a dump. The steady writes fall at random
places among them.
"""

import hashlib
import json
import re
import shutil
import signal
import threading
import time

import orders
from confined import ConfinedServers, SteadyWriter, allocated_bytes, require_space
from servers import WAIT_SECONDS, fail

# One collection, and a keyspace that is spread over all partitions. Each gets every second record.
PLACES = ("shop/orders", "spread")
LOAD_STEP = 200_000
EXPORTED = re.compile(r'"key":"([^"]+)".*?"json":(.*"note":"[a-z ]*"})')


def endurance(binary, records=10_000_000, memory_mib=1024, directory=None):
    directory = directory or fail(
        "endurance needs --directory, in which an interrupted run continues"
    )
    directory.mkdir(parents=True, exist_ok=True)
    require_space(directory, 3_600 * records - allocated_bytes(directory))
    ledger = Ledger(directory / "ledger.json", records)
    repository = directory / "backups"

    def on_cluster(name, phases):
        """Runs the unfinished phases, and deletes the cluster."""
        if phases := {
            title: phase for title, phase in phases.items() if title not in ledger["phases"]
        }:
            with ConfinedServers(binary, directory / name, memory_mib << 20) as servers:
                servers.start_all()
                if servers.data_dir(3).exists():
                    servers.start(servers.add())
                servers.wait_until_ready()
                for title, phase in phases.items():
                    run_phase(servers, ledger, title, phase)
        shutil.rmtree(directory / name, ignore_errors=True)

    def under_writes(phase):
        def run(servers):
            with SteadyWriter(
                servers, batch, ledger["batches"], lambda count: ledger.note(batches=count)
            ) as writer:
                outcome = phase(servers)
            return f"{outcome}; {writer.repeated_count} writes were repeated"

        return run

    print(*ledger["phases"].values(), sep="\n", flush=True)
    first = {
        "create": create_keyspaces,
        "load": under_writes(lambda servers: load(servers, ledger)),
        "kill a node": under_writes(lambda servers: kill_node(servers, ledger)),
        "wipe a node": under_writes(lambda servers: wipe_node(servers, ledger)),
        "join a node": under_writes(join_node),
        "full backup": under_writes(lambda servers: back_up(servers, repository)),
        # The last backup follows the last write, so its restore must equal the ledger.
        "incremental backup": lambda servers: back_up(servers, repository),
    }
    on_cluster("first", first)
    second = {
        "restore": lambda servers: json.dumps(servers.must("restore", repository)),
        "verify": lambda servers: verify(servers, ledger),
    }
    on_cluster("second", second)


class Ledger(dict):
    def __init__(self, path, records):
        new = {
            "records": records,
            "loaded": 0,
            "bytes": 0,
            "checksum": 0,
            "batches": 0,
            "phases": {},
        }
        super().__init__(json.loads(path.read_text()) if path.exists() else new)
        self.path, self.lock = path, threading.Lock()
        if self["records"] != records:
            fail(f"{path} belongs to a run with {self['records']} records")

    def note(self, **changes):
        with self.lock:
            self.update(changes)
            self.path.with_suffix(".new").write_text(json.dumps(self))
            self.path.with_suffix(".new").replace(self.path)


def run_phase(servers, ledger, title, phase):
    began = time.monotonic()
    outcome = phase(servers)
    disks = " ".join(
        f"{allocated_bytes(servers.data_dir(index)) / 1e9:.1f}" for index in servers.running()
    )
    peak = max(map(servers.peak_memory_bytes, servers.running())) >> 20
    line = f"{title}: {time.monotonic() - began:.0f} s; disks {disks} GB; peak memory {peak} MiB; {outcome}"
    ledger.note(phases={**ledger["phases"], title: line})
    print(line, flush=True)


def batch(number):
    """Returns 20 new records, and changes and deletes of records from half as far into the run.
    Their numbers are negative.
    """
    records = lambda of: range(-20 * (of + 1), -20 * of)
    *changed, deleted = records(number // 2)[5 * (number % 2) :][:5]
    writes = {one: orders.order(one, version=number) for one in (*records(number), *changed)} | {
        deleted: None
    }
    return {f"{PLACES[one % 2]}/{orders.key(one)}": value for one, value in writes.items()}


def checksum(address, value):
    return int.from_bytes(
        hashlib.blake2b(f"{address} {value}".encode(), digest_size=16).digest(), "big"
    )


def create_keyspaces(servers):
    for name, layout in (("shop", "collection"), ("spread", "key")):
        servers.must("keyspace", "create", name, "--conflict", "lww", "--layout", layout)
    return "two keyspaces"


def load(servers, ledger):
    def records(place, numbers, checksums):
        for number in numbers:
            key, value = (
                f"{(number << 32) // ledger['records']:08x}{orders.key(number)[8:]}",
                orders.order(number),
            )
            checksums.append(checksum(f"{place}/{key}", value))
            yield key, value

    resumed_at = ledger["loaded"]
    while step := range(ledger["loaded"], ledger["records"])[:LOAD_STEP]:
        checksums = []
        size = sum(
            servers.load(place, records(place, step[index::2], checksums))
            for index, place in enumerate(PLACES)
        )
        ledger.note(
            loaded=step.stop,
            bytes=ledger["bytes"] + size,
            checksum=ledger["checksum"] + sum(checksums),
        )
    return f"records {resumed_at} to {ledger['loaded']}, {ledger['bytes'] / 1e9:.2f} GB in all"


def kill_node(servers, ledger):
    servers.end(1, signal.SIGKILL)
    missed_until = ledger["batches"] + 80
    servers.wait_until(lambda: ledger["batches"] >= missed_until)

    began = time.monotonic()
    servers.start(1)
    servers.wait_until_ready()
    took = time.monotonic() - began
    servers.wait_until(lambda: servers.is_repaired(1))
    return f"ready after {took:.1f} s, {received(servers, 1)}"


def wipe_node(servers, ledger):
    if "is_wiped" not in ledger:
        servers.wipe(2)
        ledger.note(is_wiped=True)
        servers.start(2)
    servers.wait_until(
        lambda: servers.metric(2, "live_rows") >= ledger["records"] and servers.is_repaired(2)
    )
    return received(servers, 2)


def join_node(servers):
    def has_joined():
        status = servers.must("cluster", "status")
        return (
            len(status["active"]) == 1
            and sum(node["partitions_after"] > 0 for node in status["nodes"]) == 4
        )

    if len(servers.running()) == 3:
        servers.start(servers.add())
    servers.wait_until(
        lambda: servers.is_repaired(3) and servers.metric(3, "layouts") == 1 and has_joined()
    )
    return received(servers, 3)


def received(servers, index):
    return f"received {servers.metric(index, 'repair_keys_total'):.0f} objects, has {servers.metric(index, 'live_rows'):.0f}"


def back_up(servers, repository):
    if not repository.exists():
        servers.must("backup", "init", repository)
    before = allocated_bytes(repository)
    servers.must("backup", "create", repository)
    return f"{(allocated_bytes(repository) - before) / 1e6:.1f} MB stored"


def verify(servers, ledger):
    """Reads all records. Those of the steady writer are compared one by one, and the others by
    their number and checksum.
    """
    expected = {}
    for number in range(ledger["batches"]):
        expected |= {
            address: value and checksum(address, value) for address, value in batch(number).items()
        }

    found, loaded, loaded_checksum = {}, 0, 0
    for place in PLACES:
        export = servers.begin("--timeout", WAIT_SECONDS, "export", place.split("/")[0], text=True)
        for line in export.stdout:
            key, value = EXPORTED.search(line).groups()
            address = f"{place}/{key}"
            if address in expected:
                found[address] = checksum(address, value)
            else:
                loaded, loaded_checksum = loaded + 1, loaded_checksum + checksum(address, value)
        if export.wait() != 0:
            fail("`shoal export` has failed")

    if wrong := [address for address, value in expected.items() if found.get(address) != value]:
        fail(f"{len(wrong)} keys lack their last acknowledged write, such as {wrong[0]}")
    if (loaded, loaded_checksum) != (ledger["loaded"], ledger["checksum"]):
        fail(
            f"the loaded records differ from the ledger: {loaded} were found, and {ledger['loaded']} acknowledged"
        )
    return f"all {loaded} loaded and {len(found)} steadily written records are right, and {len(expected) - len(found)} deleted ones absent"
