"""Three servers of Shoal and of MongoDB, on loopback."""

import pathlib
import signal
import subprocess
import urllib.request
from typing import Any

import pymongo
from peers import stop, wait_until
from servers import Servers, cpu_seconds, fail, free_ports

#: The cache of each member. The data fits, as it does into the default memory of a node of Shoal.
CACHE_GB = 1

#: The settings of each keyspace. `accounts` is for transactions.
KEYSPACES = {
    "docs": ["--conflict", "lww"],
    "table": ["--conflict", "lww", "--layout", "key"],
    "accounts": ["--consistent", "--layout", "key"],
}


class ShoalCluster:
    """Nodes with the default settings: n = 3, r = w = 2, and TLS between them."""

    def __init__(self, program: pathlib.Path, directory: pathlib.Path) -> None:
        self._program = program
        self._servers = Servers(program, directory, 3)
        self.urls = [f"http://127.0.0.1:{port}" for port in self._servers.ports]
        self.token = ""

    def start(self) -> None:
        self._servers.start_all()
        for name, settings in KEYSPACES.items():
            self._run("keyspace", "create", name, *settings)
        self.token = self._run("token", "create", "bench", "--grant", "admin:*")[0]["token"]

    def flush(self) -> None:
        """Makes each node move its memtables to its rows files."""
        # The plan asks for the sizes of partitions, which a node knows only after a flush.
        self._run("cluster", "plan")
        wait_until(
            lambda: all(map(self._is_flushed, self.urls)), self._servers.processes, "a flush"
        )

    def cpu_seconds(self) -> float:
        return float(sum(map(cpu_seconds, self._servers.pids())))

    def version(self) -> str:
        return subprocess.check_output([self._program, "--version"], text=True).strip()

    def stop(self) -> None:
        self._servers.stop()

    def _is_flushed(self, url: str) -> bool:
        headers = {"Authorization": f"Bearer {self.token}"}
        with urllib.request.urlopen(
            urllib.request.Request(f"{url}/metrics", None, headers)
        ) as page:
            return b"\nshoal_storage_memtable_bytes 0\n" in page.read()

    def _run(self, *arguments: str) -> Any:
        """Repeats a command until it succeeds, and returns its output."""
        output = None

        def succeeds() -> bool:
            nonlocal output
            output = self._servers.run(*arguments)
            return output is not None

        wait_until(succeeds, self._servers.processes, f"Shoal ({' '.join(arguments)})")
        return output


class MongoCluster:
    """A replica set without TLS or users. The first member is always the primary."""

    def __init__(self, program: pathlib.Path, directory: pathlib.Path) -> None:
        self._program = program
        self._directory = directory
        self._processes: list[subprocess.Popen[bytes]] = []
        self._hosts = [f"127.0.0.1:{port}" for port in free_ports(3)]
        self.url = f"mongodb://{','.join(self._hosts)}/?replicaSet=bench&w=majority&journal=true"

    def start(self) -> None:
        for number, host in enumerate(self._hosts):
            data = self._directory / f"mongodb-{number}"
            data.mkdir()
            command = [str(self._program), "--dbpath", str(data), "--replSet", "bench"]
            command += ["--bind_ip", "127.0.0.1", "--port", host.split(":")[1], "--nounixsocket"]
            command += ["--wiredTigerCacheSizeGB", str(CACHE_GB)]
            with open(data.with_suffix(".log"), "wb") as log:
                self._processes.append(
                    subprocess.Popen(command, stdout=log, stderr=log, stdin=subprocess.DEVNULL)
                )
        wait_until(lambda: all(map(self._hello, self._hosts)), self._processes, "MongoDB")

        members = [
            {"_id": number, "host": host, "priority": int(number == 0)}
            for number, host in enumerate(self._hosts)
        ]
        self._command(self._hosts[0], {"replSetInitiate": {"_id": "bench", "members": members}})
        wait_until(self._is_formed, self._processes, "MongoDB's replica set")

    def flush(self) -> None:
        """Makes each member write a checkpoint."""
        for host in self._hosts:
            self._command(host, {"fsync": 1})

    def cpu_seconds(self) -> float:
        if any(process.poll() is not None for process in self._processes):
            fail("a member of MongoDB has ended")
        return float(sum(cpu_seconds(process.pid) for process in self._processes))

    def version(self) -> str:
        build = self._command(self._hosts[0], {"buildInfo": 1})
        kind = " (A DEBUG BUILD, whose writes cost too much)" if build["debug"] else ""
        return f"MongoDB {build['version']}{kind} with pymongo {pymongo.version}"

    def stop(self) -> None:
        # After SIGTERM, a member would wait for its clients, and write a checkpoint.
        stop(self._processes, signal.SIGKILL)

    def _is_formed(self) -> bool:
        primary, *others = map(self._hello, self._hosts)
        return bool(primary.get("isWritablePrimary")) and all(
            other.get("secondary") for other in others
        )

    def _hello(self, host: str) -> dict[str, Any]:
        """Returns the state of a member; nothing if it does not respond yet."""
        try:
            return self._command(host, {"hello": 1})
        except pymongo.errors.ConnectionFailure:
            return {}

    @staticmethod
    def _command(host: str, command: dict[str, Any]) -> dict[str, Any]:
        with pymongo.MongoClient(host, directConnection=True) as client:
            return dict(client.admin.command(command))
