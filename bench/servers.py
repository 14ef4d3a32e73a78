"""Runs real `shoal server` processes on loopback, for the benchmarks in this directory."""

import contextlib
import json
import os
import pathlib
import signal
import socket
import subprocess
import sys
import time
import urllib.request

ROOT = pathlib.Path(__file__).resolve().parent.parent
WAIT_SECONDS = 60

# All servers are on this machine, so no request and no token goes to a proxy of the environment.
urllib.request.install_opener(urllib.request.build_opener(urllib.request.ProxyHandler({})))


def fail(message):
    sys.exit(f"{pathlib.Path(sys.argv[0]).parent.name}: {message}")


def stop_in_order():
    """Makes SIGTERM end the script like an interrupt, so that it stops all processes that it has
    started.
    """
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))


def target():
    return pathlib.Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))


def build():
    """Builds `shoal` in release mode, and returns its path."""
    cargo = [
        "cargo",
        "build",
        "--release",
        "--locked",
        "-p",
        "shoal-node",
        "--features",
        "jemalloc",
        "--bin",
        "shoal",
    ]
    subprocess.run(cargo, cwd=ROOT, check=True)
    return target() / "release" / "shoal"


def table(head, lines):
    """Prints a table. If bench/page asks for it, also appends the table to a file, as JSON."""
    if path := os.environ.get("SHOAL_BENCH_TABLES"):
        with open(path, "a") as file:
            print(json.dumps({"head": head, "lines": lines}), file=file)

    lines = [head, *lines]
    widths = [max(len(str(line[column])) for line in lines) for column in range(len(head))]
    for line in lines:
        print("  ".join(str(cell).ljust(width) for cell, width in zip(line, widths)).rstrip())


def cpu_seconds(pid):
    """Returns the CPU time of a process, with its ended threads. The clock is that of
    clock_getcpuclockid(3) on Linux.
    """
    return time.clock_gettime(~pid << 3 | 2)


def free_ports(count):
    """Returns ports that are free for both TCP and UDP at this moment."""
    ports = []
    with contextlib.ExitStack() as stack:
        while len(ports) < count:
            tcp, udp = (
                stack.enter_context(socket.socket(type=kind))
                for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM)
            )
            tcp.bind(("127.0.0.1", 0))
            with contextlib.suppress(OSError):
                udp.bind(tcp.getsockname())
                ports.append(tcp.getsockname()[1])
    return ports


class Servers:
    """A cluster of `count` nodes in a directory. The first nodes are the seeds."""

    seeds_count = 1

    def __init__(self, binary, directory, count, limits="", under=()):
        self.binary, self.directory, self.count, self.limits, self.under = (
            binary,
            directory,
            count,
            limits,
            under,
        )
        (directory / "secret").write_text("07" * 32)
        self.ports = free_ports(count)
        # The ports at which clients and other nodes reach the nodes.
        self.advertised = self.ports
        self.processes = [None] * count
        # Further lines for the settings file of each node.
        self.settings = ""

    def start(self, index):
        name = f"node{index}"
        config = self.directory / f"{name}.toml"
        advertised = f'["127.0.0.1:{self.advertised[index]}"]'
        seeds = [f"127.0.0.1:{port}" for port in self.advertised[: self.seeds_count]]
        config.write_text(
            f'data_dir = "{name}"\nname = "{name}"\nlisten = "127.0.0.1:{self.ports[index]}"\n'
            f"advertise_peer = {advertised}\nadvertise_client = {advertised}\n"
            f'seeds = {json.dumps(seeds)}\nexpect = {self.count}\nsecret_file = "secret"\n'
            f"{self.settings}[limits]\n{self.limits}"
        )
        command = [*self.under, self.binary, "server", "--config", config.name]
        with open(self.directory / f"{name}.log", "ab") as log:
            self.processes[index] = subprocess.Popen(
                command, cwd=self.directory, stdout=log, stderr=log, stdin=subprocess.DEVNULL
            )

    def add(self):
        """Reserves a port for one more node, and returns its index."""
        self.ports.extend(free_ports(1))
        self.processes.append(None)
        return len(self.processes) - 1

    def start_all(self):
        for index in range(self.count):
            self.start(index)

    def pids(self):
        return [process.pid for process in self.processes if process]

    def signal(self, index, number):
        self.processes[index].send_signal(number)

    def end(self, index, number):
        self.signal(index, number)
        self.processes[index].wait(WAIT_SECONDS)
        self.processes[index] = None

    def url(self, index):
        command = [self.binary, "connect-info", "--offline", "--config", f"node{index}.toml"]
        return (
            subprocess.run(command, cwd=self.directory, stdout=subprocess.PIPE, check=True)
            .stdout.decode()
            .strip()
        )

    def begin(self, *arguments, index=0, **options):
        """Starts a `shoal` command with the operator's token. It contacts the node with this index
        first.
        """
        command = [self.binary, "--url", self.url(index), *map(str, arguments)]
        own = {
            "SHOAL_SECRET_FILE": str(self.directory / "secret"),
            "XDG_STATE_HOME": str(self.directory / "state"),
        }
        return subprocess.Popen(
            command,
            cwd=self.directory,
            env={**os.environ, **own},
            stdout=subprocess.PIPE,
            **options,
        )

    def run(self, *arguments, index=0):
        """Runs a `shoal` command. Returns the lines of its JSON output as a list; `None` if it
        failed.
        """
        command = self.begin("--json", *arguments, index=index, stderr=subprocess.DEVNULL)
        out = command.communicate()[0]
        return [json.loads(line) for line in out.splitlines()] if command.returncode == 0 else None

    def stop(self):
        for process in filter(None, self.processes):
            process.kill()
            process.wait()
