"""A cluster whose nodes have little memory, page cache included, and what the kernel and the nodes
count of their work.

It needs Linux, and root or a delegated control group (`BENCH_CGROUP`, a directory with the memory
controller).
"""

import collections
import contextlib
import http.client
import itertools
import json
import os
import pathlib
import shutil
import signal
import subprocess
import threading
import time

from servers import WAIT_SECONDS, Servers, fail

# CPU time in seconds; bytes read from the disk and written to it.
Usage = collections.namedtuple("Usage", "cpu read written")
NO_USAGE = Usage(0, 0, 0)


class ConfinedServers(Servers):
    """Three nodes with default settings, each in a control group of `memory_bytes`."""

    seeds_count = 2

    def __init__(self, binary, directory, memory_bytes):
        directory.mkdir(parents=True, exist_ok=True)
        super().__init__(binary, directory, 3)
        self.memory_bytes, self.groups = memory_bytes, set()
        self.settings = 'auth = "off"\n'

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.stop()
        for group in self.groups:
            group.rmdir()

    def start(self, index, variables=()):
        group = control_group(f"shoal-bench-{os.getpid()}-{index}", self.memory_bytes)
        self.groups.add(group)
        self.under = [
            "sh",
            "-c",
            'echo $$ >"$0" && exec env "$@"',
            group / "cgroup.procs",
            *variables,
        ]
        super().start(index)
        self.wait_until(lambda: self.request(index, "/healthz"))

    def wipe(self, index):
        self.end(index, signal.SIGKILL)
        shutil.rmtree(self.data_dir(index))

    def data_dir(self, index):
        return self.directory / f"node{index}"

    def running(self):
        return [index for index, process in enumerate(self.processes) if process]

    def must(self, *arguments):
        """Runs a `shoal` command that must succeed, and returns its last line of JSON, if any."""
        command = self.begin("--json", "--timeout", WAIT_SECONDS, *arguments)
        out = command.communicate()[0]
        if command.returncode != 0:
            fail(f"`shoal {arguments[0]}` has failed")
        lines = out.splitlines()
        return json.loads(lines[-1]) if lines else None

    def load(self, place, records):
        """Streams pairs of key and JSON into `KEYSPACE` or `KEYSPACE/COLLECTION`. Returns their
        bytes.
        """
        keyspace, *collection = place.split("/")
        progress, total = self.directory / "import-progress", 0
        progress.unlink(missing_ok=True)
        options = ["--resume", progress, *(["--collection", *collection] if collection else [])]
        command = self.begin(
            "--json",
            "--timeout",
            WAIT_SECONDS,
            "import",
            keyspace,
            *options,
            stdin=subprocess.PIPE,
            bufsize=1 << 16,
        )
        for key, value in records:
            command.stdin.write(f'{{"key":"{key}","value":{{"json":{value}}}}}\n'.encode())
            total += len(key) + len(value)
        command.communicate()
        return total if command.returncode == 0 else fail("`shoal import` has failed")

    def connect(self, index):
        return contextlib.closing(
            http.client.HTTPConnection("127.0.0.1", self.ports[index], timeout=WAIT_SECONDS)
        )

    def request(self, index, path, body=None):
        """Returns the body of a successful response, otherwise `None`."""
        with (
            self.connect(index) as connection,
            contextlib.suppress(OSError, http.client.HTTPException),
        ):
            connection.request("POST" if body else "GET", path, body)
            response = connection.getresponse()
            return response.read().decode() if response.status == 200 else None

    def metric(self, index, name):
        """Returns the sum of a metric over its labels."""
        lines = self.wait_until(lambda: self.request(index, "/metrics")).splitlines()
        values = [
            float(line.split()[-1])
            for line in lines
            if line.startswith((f"shoal_{name} ", f"shoal_{name}{{"))
        ]
        return sum(values) if values else fail(f"there is no metric {name}")

    def usage(self, index, since=NO_USAGE):
        process = pathlib.Path(f"/proc/{self.processes[index].pid}")
        ticks = sum(map(int, (process / "stat").read_text().rsplit(")", 1)[1].split()[11:13]))
        io = dict(line.split(": ") for line in (process / "io").read_text().splitlines())
        return Usage(
            ticks / os.sysconf("SC_CLK_TCK") - since.cpu,
            int(io["read_bytes"]) - since.read,
            int(io["write_bytes"]) - since.written,
        )

    def peak_memory_bytes(self, index):
        return 1024 * int(
            pathlib.Path(f"/proc/{self.processes[index].pid}/status")
            .read_text()
            .split("VmHWM:")[1]
            .split()[0]
        )

    def evict(self, index):
        """Removes a node's files from the page cache."""
        for path in self.data_dir(index).rglob("*.redb"):
            with open(path, "rb") as file:
                os.fsync(file.fileno())
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def wait_until(self, condition, seconds=None):
        """Returns the first true result, or `None` after `seconds`. Without these it fails after
        two hours.
        """
        began = time.monotonic()
        while not (result := condition()):
            for index in self.running():
                if (code := self.processes[index].poll()) is not None:
                    fail(f"node{index} has ended with {code}")
            if time.monotonic() - began > (seconds or 7200):
                return None if seconds else fail("the cluster does not reach the awaited state")
            time.sleep(0.5)
        return result

    def wait_until_ready(self):
        self.wait_until(lambda: all(self.request(index, "/readyz") for index in self.running()))

    def is_repaired(self, index):
        """Returns whether a node has caught up, and has compared all partitions with all other
        replicas since its start.
        """
        return self.request(index, "/readyz") and not self.metric(
            index, "repair_partitions_never_clean"
        )

    def is_quiet(self):
        """Returns whether the nodes leave the disk nearly alone for three seconds."""
        before = {index: self.usage(index) for index in self.running()}
        time.sleep(3)
        used = [self.usage(index, since) for index, since in before.items()]
        return all(one.read + one.written < 1 << 18 for one in used)


class SteadyWriter(threading.Thread):
    """Sends `batch(first)`, `batch(first + 1)` and so on, at most four a second, and repeats each
    write until it is acknowledged.

    A batch maps addresses to JSON, or to `None` for a delete. All batches below `next` are
    acknowledged.
    """

    def __init__(self, servers, batch, first=0, acknowledged=lambda _next: None):
        super().__init__(daemon=True)
        self.servers, self.batch, self.next, self.acknowledged = servers, batch, first, acknowledged
        self.repeated_count, self.stopping = 0, threading.Event()

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, error, *_):
        was_writing = self.is_alive()
        self.stopping.set()
        if not error:
            self.join(10 * WAIT_SECONDS)
            if self.is_alive() or not was_writing:
                fail("the steady writes have stopped")

    def run(self):
        while not self.stopping.wait(0.25):
            change = lambda value: f'"put":{value}' if value else '"delete":true'
            writes = [
                f'{{"at":"{at}",{change(value)}}}' for at, value in self.batch(self.next).items()
            ]
            for attempt in itertools.count(self.next):
                nodes = self.servers.running()
                if body := self.servers.request(
                    nodes[attempt % len(nodes)], "/v1/batch", f"[{','.join(writes)}]"
                ):
                    writes = [
                        write
                        for write, response in zip(writes, json.loads(body), strict=True)
                        if response["status"] != 200
                    ]
                if not writes:
                    break
                self.repeated_count += len(writes)
                time.sleep(0.1)
            self.next += 1
            self.acknowledged(self.next)


def control_group(name, memory_bytes):
    root = pathlib.Path("/sys/fs/cgroup")
    # With version 1, the group can lie below that of this process, and so stays within its limit.
    own = [
        line.split(":memory:/")[1]
        for line in pathlib.Path("/proc/self/cgroup").read_text().splitlines()
        if ":memory:/" in line
    ]
    group = (
        pathlib.Path(os.environ.get("BENCH_CGROUP", root / "memory" / own[0] if own else root))
        / name
    )
    limits = (
        {"memory.limit_in_bytes": memory_bytes, "memory.swappiness": 0}
        if own
        else {"memory.max": memory_bytes, "memory.swap.max": 0}
    )
    try:
        group.mkdir(exist_ok=True)
        for file, value in limits.items():
            (group / file).write_text(str(value))
    except OSError as error:
        fail(f"cannot limit the memory of a node; run as root, or set BENCH_CGROUP: {error}")
    return group


def allocated_bytes(directory, pattern="*"):
    total = 0
    for path in directory.rglob(pattern):
        with contextlib.suppress(FileNotFoundError):
            total += 512 * path.stat().st_blocks
    return total


def require_space(directory, needed):
    if (free := shutil.disk_usage(directory).free) < needed:
        fail(f"{directory} has {free / 1e9:.1f} GB free, and {needed / 1e9:.1f} GB are needed")
