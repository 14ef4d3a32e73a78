"""Runs `shoal dev --regions`, whose nodes delay and cut their own links, and puts load on it."""

import collections
import concurrent.futures
import contextlib
import ctypes
import http.client
import itertools
import json
import os
import pathlib
import re
import signal
import subprocess
import tempfile
import threading
import time

from servers import fail

REGIONS = ("eu", "us", "ap")
# The longest that a command or a wait may take.
PATIENCE_SECONDS = 1800
CLONE_NEWNET = 0x4000_0000

Node = collections.namedtuple("Node", "name address region")
Response = collections.namedtuple("Response", "status body began ended")


@contextlib.contextmanager
def world(binary, regions=REGIONS, in_memory=(), nodes_count=3):
    """Starts three nodes in each region; without regions, `nodes_count` nodes. The regions
    `in_memory` leave the disk to the others.
    """
    with contextlib.ExitStack() as stack:
        temporary = lambda parent=None: stack.enter_context(
            tempfile.TemporaryDirectory(prefix="shoal-regions-", dir=parent)
        )
        directory = temporary()
        os.mkdir(f"{directory}/nodes", 0o700)
        # `shoal dev` deals its nodes to the regions in turn.
        for number, region in enumerate(regions * 3, 1):
            if region in in_memory:
                os.symlink(temporary("/dev/shm"), f"{directory}/nodes/n{number}")

        # Below the ports that the system hands out, and different for concurrent runs.
        base = 10_000 + os.getpid() % 400 * 20
        command = [
            binary,
            "dev",
            "--json",
            "--data-dir",
            "nodes",
            "--restart-after",
            "never",
            "--port-base",
            str(base),
        ]
        command += ["--regions", ",".join(regions)] if regions else ["--nodes", str(nodes_count)]
        with subprocess.Popen(
            command, cwd=directory, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE
        ) as process:
            try:
                yield World(
                    binary,
                    pathlib.Path(directory),
                    json.loads(process.stdout.readline() or fail("the cluster did not start")),
                )
            except SystemExit:
                subprocess.run(
                    ["tail", "-n", "8", *sorted(pathlib.Path(directory).glob("nodes/*.log"))],
                    stdin=subprocess.DEVNULL,
                    check=False,
                )
                raise
            finally:
                process.terminate()


@contextlib.contextmanager
def metered_network():
    """Enters a new network namespace. Yields `meter(senders, receivers)`, whose result returns the
    kernel's count of their UDP bytes since.
    """
    libc, chains = ctypes.CDLL(None), itertools.count()
    iptables = lambda *words: subprocess.check_output(["iptables", "--wait", *words], text=True)
    ports = lambda nodes: ",".join(node.address.split(":")[1] for node in nodes)

    def meter(senders, receivers):
        chain = f"meter{next(chains)}"
        iptables("-N", chain)
        iptables("-A", chain, "-p", "udp", "-m", "multiport", "--dports", ports(receivers))
        iptables(
            "-A", "OUTPUT", "-p", "udp", "-m", "multiport", "--sports", ports(senders), "-j", chain
        )
        return lambda: int(iptables("-nvxL", chain, "1").split()[1])

    with open("/proc/thread-self/ns/net") as outer:
        if libc.unshare(CLONE_NEWNET) != 0:
            fail("a network namespace needs root")
        try:
            subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
            yield meter
        finally:
            libc.setns(outer.fileno(), CLONE_NEWNET)


class World:
    def __init__(self, binary, directory, greeting):
        self.binary, self.directory, self.trust = binary, directory, greeting["url"].split("/")[-1]
        self.nodes = [
            Node(node["name"], node["address"], node["region"]) for node in greeting["nodes"]
        ]

    def nodes_in(self, region):
        return [node for node in self.nodes if node.region == region]

    def nodes_outside(self, region):
        return [node for node in self.nodes if node.region != region]

    def run(self, *arguments, region=None):
        """Runs a command, which must succeed, in a region or else the first one. Returns its JSON
        lines.
        """
        region = region or self.nodes[0].region
        url = f"shoal://{','.join(node.address for node in self.nodes_in(region))}/{self.trust}"
        command = [
            self.binary,
            "--json",
            "--url",
            url,
            *(["--via-region", region] if region else []),
            *map(str, arguments),
        ]
        own = {
            "XDG_STATE_HOME": str(self.directory / "state"),
            "SHOAL_SECRET_FILE": str(self.directory / "nodes/secret"),
        }
        done = subprocess.run(
            command,
            cwd=self.directory,
            env=os.environ | own,
            stdout=subprocess.PIPE,
            timeout=PATIENCE_SECONDS,
            check=False,
        )
        if done.returncode != 0:
            fail(f"shoal {' '.join(map(str, arguments))} failed")
        return [json.loads(line) for line in done.stdout.splitlines()]

    def dev(self, *arguments):
        return self.run("dev", *arguments, "--data-dir", "nodes")

    def create(self, name, *options):
        self.run(
            "keyspace",
            "create",
            name,
            "--layout",
            "key",
            *([] if "--consistent" in options else ["--conflict", "lww"]),
            *options,
        )
        self.settle()
        until(
            f"all nodes know {name}",
            lambda: all(
                request(node, "GET", f"/v1/keyspaces/{name}").status == 200 for node in self.nodes
            ),
        )

    def bench(self, *arguments, region=None):
        return {
            phase["op"]: phase
            for phase in self.run("bench", "--rounds", 1, *arguments, region=region)
        }

    def add(self, region):
        added = self.dev("add", "--region", region)[0]
        self.nodes.append(Node(added["name"], added["address"], region))
        self.settle()

    def restart(self, node):
        self.dev("stop", node.name)
        self.start([node])

    def start(self, nodes):
        for node in nodes:
            self.dev("start", node.name)
        together(ready, nodes)

    def pids_in(self, region):
        nodes = json.loads((self.directory / "nodes/connect-info").read_text())["nodes"]
        return [node["pid"] for node in nodes if node["region"] == region]

    def kill(self, region):
        """Kills all nodes of a region at once."""
        for pid in self.pids_in(region):
            os.kill(pid, signal.SIGKILL)

    def deprioritize(self, region):
        """Leaves a region only the processor time that others do not need, as if it had machines of
        its own.
        """
        for pid in self.pids_in(region):
            for thread in os.listdir(f"/proc/{pid}/task"):
                with contextlib.suppress(ProcessLookupError):
                    os.sched_setscheduler(int(thread), os.SCHED_IDLE, os.sched_param(0))

    def settle(self):
        until("one layout is left", lambda: len(self.run("cluster", "status")[0]["active"]) == 1)

    def sync(self):
        self.run("region", "sync", "--within", PATIENCE_SECONDS // 2)

    def metric(self, name, to=r"\w+", nodes=None):
        """Returns the samples of `shoal_region_NAME` from all nodes."""
        texts = [request(node, "GET", "/metrics").body for node in nodes or self.nodes]
        values = [
            float(value)
            for text in texts
            for value in re.findall(rf'^shoal_region_{name}{{to="{to}"}} (\S+)', text, re.MULTILINE)
        ]
        return values or fail(f"no node has the metric {name}")

    def sent_bytes(self, to):
        return sum(self.metric("sent_bytes_total", to))


def request(node, method, path, value=None, headers=None):
    """Sends one HTTP request. The status is 0 if there was no response."""
    began, body = (
        time.monotonic(),
        value if value is None or isinstance(value, bytes) else json.dumps(value),
    )
    with contextlib.closing(http.client.HTTPConnection(node.address, timeout=30)) as connection:
        try:
            connection.request(
                method, path, body, {"Content-Type": "application/json"} | (headers or {})
            )
            response = connection.getresponse()
            return Response(response.status, response.read().decode(), began, time.monotonic())
        except (OSError, http.client.HTTPException) as error:
            return Response(0, str(error), began, time.monotonic())


def until(what, is_reached, pause=0.25):
    deadline = time.monotonic() + PATIENCE_SECONDS
    while not is_reached():
        if time.monotonic() > deadline:
            fail(f"gave up waiting until {what}")
        time.sleep(pause)


def ready(node):
    """Waits for the probe that paces a rolling update in Kubernetes."""
    until(
        f"{node.name} is ready", lambda: request(node, "GET", "/readyz?exclude=peers").status == 200
    )


def together(work, items):
    with concurrent.futures.ThreadPoolExecutor(16) as pool:
        return list(pool.map(work, items))


@contextlib.contextmanager
def repeating(step, items, pause=0):
    """Repeats a step for each item in a thread, until the block ends. Yields the growing list of
    results.
    """
    results, stop = [], threading.Event()

    def repeat(item):
        while not stop.wait(pause):
            results.append(step(item))

    with concurrent.futures.ThreadPoolExecutor(len(items)) as pool:
        threads = [pool.submit(repeat, item) for item in items]
        try:
            yield results
        finally:
            stop.set()
        for thread in threads:
            thread.result()
