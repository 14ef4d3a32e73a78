"""Runs applications that get and put through a driver, in Python, Node.js and Rust.

Shape: a `Runtime` starts an application on a `Target`. Those in Python and Node.js are the scripts
in bench/application, and that in Rust is `shoal bench`. A *caller* has one call in flight. A *mix*
is `get`, `put`, or `a` for half of each. Results have the names of `shoal bench --json`.
"""

import contextlib
import dataclasses
import hashlib
import json
import os
import pathlib
import subprocess
import sys
import tempfile
import threading
import time

from servers import ROOT, fail

SCRIPTS = ROOT / "bench/application"
#: Where `scripts/setup drivers` installs the Python drivers of the other systems.
PYTHON_DRIVERS = ROOT / "target/drivers"
#: The duration of the calls before each phase, which open connections and are not measured.
WARM_UP_SECONDS = 0.25
FILL_CALLERS = 64


@dataclasses.dataclass(frozen=True)
class Checkout:
    """The sources of Shoal's clients, and the program that was built from the same commit."""

    root: pathlib.Path
    program: pathlib.Path

    @classmethod
    def earlier(cls, root):
        program = root / "target/release/shoal"
        if not (root / "client-py").is_dir() or not program.is_file():
            fail(f"{root} is not a checkout with a build in target/release/shoal")
        return cls(root, program)

    def python_path(self):
        """Returns the directories of the Python client and of its dependencies. Installs these if
        its pyproject.toml is new.
        """
        project = self.root / "client-py"
        digest = hashlib.sha256((project / "pyproject.toml").read_bytes()).hexdigest()
        installed = ROOT / "target/client-dependencies" / digest[:16]
        if not installed.exists():
            print(f"installing the dependencies of {project} in {installed}", flush=True)
            installed.parent.mkdir(parents=True, exist_ok=True)
            unfinished = tempfile.mkdtemp(dir=installed.parent)
            pip = [sys.executable, "-m", "pip", "install", "--quiet"]
            subprocess.run([*pip, "--target", unfinished, project], check=True)
            os.rename(unfinished, installed)
        # pip has also copied the client. The sources come first, because they may have changed.
        return [project / "src", installed]

    def server_module(self):
        """Returns the URL of the source that Node.js gets for `shoal-client/server`."""
        package = self.root / "client-wasm/npm"
        conditions = json.loads((package / "package.json").read_text())["exports"]["./server"]
        built = conditions.get("node", conditions["default"])
        return (package / built.replace("dist/", "src/", 1)).as_uri()


@dataclasses.dataclass(frozen=True)
class Target:
    """The driver of an application, and the data that it uses."""

    #: `shoal`, `http` for a bare client of Shoal's API, `postgres` or `redis`.
    driver: str
    url: str
    keys: int
    value_bytes: int
    #: The rest is only for Shoal.
    checkout: Checkout | None = None
    keyspace: str | None = None
    token: str | None = None

    def settings(self):
        names = ["driver", "url", "keys", "value_bytes", "keyspace", "token"]
        return {name: getattr(self, name) for name in names}


class Script:
    """A process of Python or Node.js. It keeps its driver from one phase to the next."""

    def __init__(self, command, settings, environment=None):
        self.driver = settings["driver"]
        self.process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=environment
        )
        self.send(settings)

    def measure(self, mix, callers, seconds):
        """Warms up, and returns the results of a phase."""
        return self.measure_during(lambda: None, mix, callers, seconds)

    def measure_during(self, action, mix, callers, seconds):
        """Does the same, and calls `action` as the phase begins."""
        self.run(mix, callers, WARM_UP_SECONDS)

        self.send({"mix": mix, "callers": callers, "seconds": seconds})
        action()
        results = self.receive()
        if results["errors"]:
            print(f"{self.driver}: {results['errors']} calls failed: {results['last_error']}")
        return results

    @contextlib.contextmanager
    def running(self, mix, callers):
        """Makes calls until the block ends."""
        ended = threading.Event()

        def repeat():
            while not ended.is_set():
                self.run(mix, callers, WARM_UP_SECONDS)

        thread = threading.Thread(target=repeat)
        thread.start()
        try:
            yield
        finally:
            ended.set()
            thread.join()

    def run(self, mix, callers, seconds):
        self.send({"mix": mix, "callers": callers, "seconds": seconds})
        return self.receive()

    def send(self, document):
        print(json.dumps(document), file=self.process.stdin, flush=True)

    def receive(self):
        line = self.process.stdout.readline()
        if not line:
            fail(f"the application with the driver {self.driver} has ended")
        return json.loads(line)

    def close(self):
        self.process.kill()
        self.process.wait()


class ShoalBench:
    """The Rust client. Each phase has a process of its own."""

    def __init__(self, target):
        self.target = target

    def fill(self, mix):
        """Writes the keys of a mix, which are not those of the scripts."""
        self.results_of(self.begin("--mix", mix, "--count", 1))

    def measure(self, mix, callers, seconds):
        """Warms up, and returns the results of a phase."""
        warm_up = ["--warm-up", WARM_UP_SECONDS]
        return self.results_of(self.begin(*warm_up, *self.phase(mix, callers, seconds)))

    def measure_during(self, action, mix, callers, seconds):
        """Calls `action` as a phase begins. Returns only its errors and its longest latency."""
        # The process does not say when a warm-up ends. So the first second of the phase is the
        # warm-up, and is left out of the results.
        process = self.begin(*self.phase(mix, callers, 1 + seconds))
        try:
            time.sleep(1)
            action()
            timeline = self.results_of(process)["timeline"][1:]
        finally:
            process.kill()
        return {
            "errors": sum(second["errors"] for second in timeline),
            "latency_us": {"max": max(second["latency_us"]["max"] for second in timeline)},
        }

    @contextlib.contextmanager
    def running(self, mix, callers):
        """Makes calls until the block ends."""
        with self.begin(*self.phase(mix, callers, 3600)) as process:
            try:
                yield
                if process.poll() is not None:
                    fail("shoal bench ended early")
            finally:
                process.kill()

    @staticmethod
    def phase(mix, callers, seconds):
        return ["--filled", "--mix", mix, "--clients", callers, "--seconds", seconds]

    def begin(self, *arguments):
        target = self.target
        command = [target.checkout.program, "--json", "--url", target.url, "bench", *arguments]
        command += ["--rounds", 1, "--keyspace", target.keyspace, "--distribution", "uniform"]
        command += ["--keys", target.keys, "--value-bytes", target.value_bytes]
        return subprocess.Popen(
            list(map(str, command)),
            # In the directory of a `shoal dev`, the command would also ask those nodes.
            cwd=SCRIPTS,
            env=os.environ | {"SHOAL_TOKEN": target.token or ""},
            stdout=subprocess.PIPE,
        )

    @staticmethod
    def results_of(process):
        """Waits for the process, and returns the results of its last phase."""
        output = process.communicate()[0]
        if process.returncode != 0:
            fail("shoal bench failed")
        return json.loads(output.splitlines()[-1])

    def close(self):
        pass


def start_python(target, is_blocking):
    path = target.checkout.python_path() if target.driver == "shoal" else [PYTHON_DRIVERS]
    return Script(
        # -S leaves out the packages of the machine, which a library might use if it found them.
        [sys.executable, "-S", SCRIPTS / "main.py"],
        target.settings() | {"is_blocking": is_blocking},
        os.environ | {"PYTHONPATH": os.pathsep.join(map(str, path))},
    )


def start_node(target):
    settings = target.settings()
    if target.driver == "shoal":
        settings["client_module"] = target.checkout.server_module()
    return Script(["node", SCRIPTS / "main.mjs"], settings)


@dataclasses.dataclass(frozen=True)
class Runtime:
    name: str
    #: Returns an application for a `Target`, which its user must `close`.
    start: object
    is_concurrent: bool = True


BLOCKING = Runtime("Python, blocking", lambda target: start_python(target, True), False)
ASYNCIO = Runtime("Python, asyncio", lambda target: start_python(target, False))
NODE = Runtime("Node.js", start_node)
RUST = Runtime("Rust", ShoalBench)


def fill(target):
    """Writes each key of the scripts once."""
    with contextlib.closing(start_node(target)) as application:
        application.run("fill", FILL_CALLERS, 0)
