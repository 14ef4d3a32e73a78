"""The systems that `run` compares. Each starts three servers, and runs workloads on them."""

import collections
import contextlib
import json
import pathlib
import socket
import subprocess
import threading
import time
import urllib.request

import servers
from peers import START_SECONDS, PostgresServers, find, stop, wait_until
from servers import ROOT, fail, free_ports

#: The number of keys between which all clients make transfers.
CONTENDED_KEYS = 10
#: Each mix first runs so long without being measured. That opens all connections.
WARM_UP_SECONDS = 1


class Peer:
    """A system that is measured with the load generator in `load`. `interface` is its name there."""

    is_filled = False
    credential = ""
    unsupported_mixes = ()

    def run_once(self, clients, options, number, mix, keys):
        if not (mix := [op for op in mix if op not in self.unsupported_mixes]):
            return {}
        arguments = [
            self.load,
            "--system",
            self.interface,
            "--clients",
            str(clients),
            "--seconds",
            str(options.seconds),
        ]
        arguments += ["--warm-up", str(WARM_UP_SECONDS)]
        arguments += [word for op in mix for word in ("--mix", op)]
        arguments += [
            "--seed",
            str(number),
            "--keys",
            str(keys),
            "--value-bytes",
            str(options.value_bytes),
        ]
        arguments += [
            "--credential",
            self.credential,
            *["--own-connections"] * options.own_connections,
        ]
        for endpoint in self.endpoints:
            arguments += ["--endpoint", endpoint]
        for process in self.processes:
            arguments += ["--pid", str(process.pid)]
        if self.is_filled:
            arguments.append("--filled")
        self.is_filled = True
        done = subprocess.run(arguments, stdout=subprocess.PIPE, check=True)
        return by_operation(
            map(json.loads, done.stdout.splitlines()), [process.pid for process in self.processes]
        )

    def version(self):
        return subprocess.check_output([find(self.program), "--version"], text=True).splitlines()[0]

    def stop(self):
        stop(self.processes)


class Floor(Peer):
    """A bare replicated store on the libraries of Shoal: `load/floor`."""

    name = interface = "floor"
    unsupported_mixes = ("e",)

    def __init__(self, directory, load):
        self.load = load
        self.endpoints = [f"127.0.0.1:{port}" for port in free_ports(3)]
        self.processes = []
        for n, endpoint in enumerate(self.endpoints):
            arguments = [load.with_name("floor"), "--listen", endpoint]
            arguments += ["--next", self.endpoints[(n + 1) % 3]]
            arguments += ["--previous", self.endpoints[(n + 2) % 3]]
            arguments += ["--log", directory / f"floor-{n}.wal"]
            self.processes.append(
                subprocess.Popen(arguments, stdout=subprocess.PIPE, stdin=subprocess.DEVNULL)
            )

    def ready(self):
        # A node prints a line once it has reached the two others.
        if not all(process.stdout.readline() for process in self.processes):
            fail("the floor has not started")

    def version(self):
        return "floor"


class Redis(Peer):
    name = interface = "redis"
    program = "redis-server"
    unsupported_mixes = ("e",)

    def __init__(self, directory, load):
        self.load = load
        ports = free_ports(3)
        self.endpoints = [f"127.0.0.1:{ports[0]}"]
        self.processes = []
        for n, port in enumerate(ports):
            data = directory / f"redis-{n}"
            data.mkdir()
            arguments = ["redis-server", "--port", str(port), "--bind", "127.0.0.1", "--dir", data]
            arguments += ["--appendonly", "yes", "--appendfsync", "always", "--save", ""]
            if n > 0:
                arguments += ["--replicaof", "127.0.0.1", str(ports[0])]
            with open(directory / f"redis-{n}.log", "wb") as log:
                self.processes.append(
                    subprocess.Popen(arguments, stdout=log, stderr=log, stdin=subprocess.DEVNULL)
                )

    def ready(self):
        wait_until(self.has_replicas, self.processes, "Redis")

    def has_replicas(self):
        try:
            with socket.create_connection(
                ("127.0.0.1", int(self.endpoints[0].split(":")[1])), timeout=1
            ) as connection:
                connection.sendall(b"INFO replication\r\n")
                return connection.recv(4096).count(b"state=online") == 2
        except OSError:
            return False


class Postgres(PostgresServers, Peer):
    name = interface = program = "postgres"

    def __init__(self, directory, load, clients):
        super().__init__(directory, clients)
        self.load, self.endpoints = load, [f"127.0.0.1:{self.ports[0]}"]

    def ready(self):
        super().ready()
        self.sql("CREATE TABLE bench (key bytea PRIMARY KEY, value bytea NOT NULL)", check=True)


class Etcd(Peer):
    name = program = "etcd"

    def __init__(self, directory, load, options):
        self.load, self.interface = load, "etcd-http" if options.http else "etcd"
        ports = free_ports(6)
        self.endpoints = [f"127.0.0.1:{port}" for port in ports[:3]]
        peers = [f"http://127.0.0.1:{port}" for port in ports[3:]]
        members = ",".join(f"m{n}={peer}" for n, peer in enumerate(peers))
        self.processes = []
        for n, (endpoint, peer) in enumerate(zip(self.endpoints, peers)):
            client = f"http://{endpoint}"
            arguments = ["etcd", "--name", f"m{n}", "--data-dir", directory / f"etcd-{n}"]
            arguments += ["--listen-client-urls", client, "--advertise-client-urls", client]
            arguments += ["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]
            arguments += ["--initial-cluster", members, "--initial-cluster-state", "new"]
            # With the default intervals, a busy machine would cause elections, and these would be
            # measured, too.
            arguments += ["--heartbeat-interval", "300", "--election-timeout", "3000"] * (
                not options.consistent
            )
            arguments += [
                "--quota-backend-bytes",
                str(8 << 30),
                "--logger",
                "zap",
                "--log-level",
                "error",
            ]
            with open(directory / f"etcd-{n}.log", "wb") as log:
                self.processes.append(
                    subprocess.Popen(arguments, stdout=log, stderr=log, stdin=subprocess.DEVNULL)
                )

    def ready(self):
        wait_until(lambda: all(map(self.is_healthy, self.endpoints)), self.processes, "etcd")

    def outage_seconds(self, _options):
        """Kills the leader, and returns the time until another member takes a write."""
        statuses = [
            self.post(endpoint, "maintenance/status", {}, START_SECONDS)
            for endpoint in self.endpoints
        ]
        index = [status["header"]["member_id"] for status in statuses].index(statuses[0]["leader"])
        self.processes[index].kill()
        began = time.monotonic()
        while time.monotonic() < began + START_SECONDS:
            try:
                self.post(
                    self.endpoints[index - 1], "kv/put", {"key": "YQ==", "value": "YQ=="}, 0.05
                )
                return time.monotonic() - began
            except OSError:
                pass
        return fail("etcd elects no leader")

    @staticmethod
    def post(endpoint, path, document, seconds):
        with urllib.request.urlopen(
            f"http://{endpoint}/v3/{path}", json.dumps(document).encode(), seconds
        ) as response:
            return json.load(response)

    @staticmethod
    def is_healthy(endpoint):
        try:
            with urllib.request.urlopen(f"http://{endpoint}/health", timeout=1) as response:
                return json.load(response)["health"] == "true"
        except OSError:
            return False


class Garage(Peer):
    name = interface = "garage"
    program = str(ROOT / "target/s3/bin/garage")

    def __init__(self, directory, load):
        self.load, self.directory, self.processes = load, directory, []
        ports = free_ports(6)
        self.endpoints = [f"127.0.0.1:{port}" for port in ports[:3]]
        for n, (endpoint, port) in enumerate(zip(self.endpoints, ports[3:])):
            (directory / f"garage-{n}.toml").write_text(f"""
                metadata_dir = "garage-{n}/meta"
                data_dir = "garage-{n}/data"
                db_engine = "lmdb"
                metadata_fsync = true
                replication_factor = 3
                rpc_bind_addr = "127.0.0.1:{port}"
                rpc_public_addr = "127.0.0.1:{port}"
                rpc_secret = "{"07" * 32}"
                s3_api.s3_region = "garage"
                k2v_api.api_bind_addr = "{endpoint}"
            """)
            with open(directory / f"garage-{n}.log", "wb") as log:
                arguments = [self.program, "-c", f"garage-{n}.toml", "server"]
                self.processes.append(
                    subprocess.Popen(
                        arguments, cwd=directory, env={"RUST_LOG": "error"}, stdout=log, stderr=log
                    )
                )

    def ready(self):
        nodes = [self.command("node id -q", n) for n in range(3)]
        for n, node in enumerate(nodes):
            self.command(f"node connect {node}", (n + 1) % 3)
        for node in nodes:
            self.command(f"layout assign -z here -c 10G {node[:16]}")
        key, secret = "GK" + "1" * 24, "2" * 64
        self.command("layout apply --version 1")
        for n in range(3):
            self.command("layout show", n, shows="version: 1")
        self.command("bucket create bench")
        self.command(f"key import --yes {key} {secret}")
        self.command(f"bucket allow --read --write bench --key {key}")
        for n in range(3):
            self.command("bucket info bench", n, shows=key)
        self.credential = ",".join(
            [
                key,
                secret,
                time.strftime("%Y%m%dT%H%M%SZ", time.gmtime()),
                *(node[:16] for node in nodes),
            ]
        )

    def command(self, words, n=0, shows=""):
        """Repeats a command at one node until it succeeds and `shows` a text. Returns its output."""
        arguments, done = [self.program, "-c", f"garage-{n}.toml", *words.split()], None

        def succeeds():
            nonlocal done
            done = subprocess.run(
                arguments, cwd=self.directory, capture_output=True, text=True, check=False
            )
            return done.returncode == 0 and shows in done.stdout

        wait_until(succeeds, self.processes, f"Garage ({words})")
        return done.stdout.strip()


class Shoal(Peer):
    """`shoal bench` measures the native protocol, and the load generator HTTP."""

    interface = "shoal-http"

    def __init__(self, name, directory, binary, load, options):
        self.name, self.program, self.load = name, str(binary), load
        directory = directory / name
        directory.mkdir()
        self.kind = ["--consistent"] if options.consistent else ["--conflict", "lww"]
        self.kind += [
            "--layout",
            "collection" if options.http or options.watchers or "e" in options.mix else "key",
        ]
        self.servers = servers.Servers(binary, directory, 3)
        self.servers.start_all()
        self.processes, self.endpoints = (
            self.servers.processes,
            [f"127.0.0.1:{port}" for port in self.servers.ports],
        )

    def ready(self):
        wait_until(
            lambda: self.servers.run("keyspace", "create", "cache", *self.kind) is not None,
            self.processes,
            "Shoal",
        )
        self.credential = self.servers.run("token", "create", "bench", "--grant", "write:cache")[0][
            "token"
        ]
        self.monitor = self.servers.run("token", "create", "monitor", "--grant", "read:*")[0][
            "token"
        ]
        wait_until(self.has_metrics, self.processes, "Shoal")

    def has_metrics(self):
        with contextlib.suppress(OSError):
            self.metrics()
            return True
        return False

    def metrics(self, nodes=range(3)):
        """Returns the sum of each series over the nodes; 0 for one that they lack."""
        sums = collections.Counter()
        for node in nodes:
            request = urllib.request.Request(
                f"http://{self.endpoints[node]}/metrics",
                headers={"Authorization": f"Bearer {self.monitor}"},
            )
            with urllib.request.urlopen(request, timeout=START_SECONDS) as response:
                series = (
                    line.rsplit(" ", 1)
                    for line in response.read().decode().splitlines()
                    if line.startswith("shoal_")
                )
                sums.update({name: float(value) for name, value in series})
        return sums

    @contextlib.contextmanager
    def loaded(self, *arguments):
        """Runs a command line of `shoal bench` until the block ends. Yields its process."""
        with self.servers.begin(*arguments, "--rounds", 1, "--seconds", 600) as load:
            try:
                yield load
                if load.poll() is not None:
                    fail("shoal bench ended early")
            finally:
                load.kill()

    def run_once(self, clients, options, number, mix, keys):
        if options.http:
            return super().run_once(clients, options, number, mix, keys)
        arguments = ["bench", "--clients", clients, "--rounds", 1, "--seconds", options.seconds]
        arguments += ["--warm-up", WARM_UP_SECONDS]
        arguments += [
            "--keys",
            keys,
            "--value-bytes",
            options.value_bytes,
            *(word for op in mix for word in ("--mix", op)),
        ]
        arguments += ["--connections", clients] * options.own_connections
        for pid in self.servers.pids():
            arguments += ["--pid", pid]
        # A client learns the versions of its keys by writing them.
        if self.is_filled and not options.consistent:
            arguments.append("--filled")
        self.is_filled = True
        return by_operation(
            self.servers.run(*arguments) or fail("shoal bench failed"), self.servers.pids()
        )

    def outage_seconds(self, options):
        """Kills a node while each of 64 clients adds to any of 64 keys, and returns the longest
        time that an addition took.
        """
        arguments = [
            "bench",
            "--mix",
            "add",
            "--clients",
            64,
            "--keys",
            64,
            "--rounds",
            1,
            "--seconds",
            options.seconds + 4,
        ]
        killer = threading.Timer(3, self.servers.processes[1].kill)
        killer.start()
        [phase] = self.servers.run(*arguments) or fail("shoal bench failed")
        killer.join()
        return (
            fail(f"{phase['errors']} additions failed")
            if phase["errors"]
            else phase["latency_us"]["max"] / 1e6
        )

    def blocked_seconds(self):
        """Starts the killed node, and kills it again while it coordinates transfers. Returns the
        time until each key has taken a write.
        """

        def write_all(node):
            writes = [{"at": f"cache/bench-number-{n:08}", "add": 0} for n in range(CONTENDED_KEYS)]
            headers = {"Authorization": f"Bearer {self.credential}"}
            request = urllib.request.Request(
                f"http://{self.endpoints[node]}/v1/batch", json.dumps(writes).encode(), headers
            )
            with (
                contextlib.suppress(OSError),
                urllib.request.urlopen(request, timeout=START_SECONDS) as response,
            ):
                return all(result["status"] == 200 for result in json.load(response))
            return False

        self.processes[1].wait()
        self.servers.start(1)
        wait_until(lambda: write_all(1), self.processes, "Shoal")
        with self.loaded(
            "--via", self.endpoints[1], "bench", "--mix", "transfer", "--keys", CONTENDED_KEYS
        ) as load:
            wait_until(
                lambda: self.metrics([1])[served("transaction")] >= 10 * CONTENDED_KEYS,
                [load],
                "shoal bench",
            )
            self.processes[1].kill()
            began = time.monotonic()
        return time.monotonic() - began if write_all(0) else fail("the keys stay blocked")


def served(operation):
    """Returns the name of the series that counts a node's successful requests."""
    return f'shoal_request_duration_seconds_count{{operation="{operation}",outcome="ok"}}'


def memory_bytes(pids):
    """Returns the memory of the processes and their children. A page that several processes share
    is divided among them.
    """
    total = 0
    for pid in pids:
        for one in [pid, *pathlib.Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]:
            # A child may end at any moment.
            with contextlib.suppress(OSError):
                lines = pathlib.Path(f"/proc/{one}/smaps_rollup").read_text().splitlines()
                total += (
                    sum(int(line.split()[1]) for line in lines if line.startswith("Pss:")) * 1024
                )
    return total


def by_operation(phases, pids):
    """Returns the results of a run for each operation, with the memory of the servers."""
    memory = memory_bytes(pids)
    return {phase["op"]: {**phase, "nodes_memory_bytes": memory} for phase in phases}
