"""A Helm release in a namespace of its own, and a client that writes to it. Both work only inside
of `run`.
"""

import http.client
import itertools
import json
import os
import pathlib
import secrets
import ssl
import subprocess
import threading
import time

ROOT = pathlib.Path(__file__).resolve().parents[2]
CHART = ROOT / "deploy/helm/shoal"
WORK, LOGS = pathlib.Path(os.environ["WORK"]), pathlib.Path(os.environ["LOGS"])
# Ends a scenario that would wait for ever.
WAIT_S_MAX = 240


class CommandFailed(AssertionError):
    pass


def run(*command, input=""):
    done = subprocess.run(
        command, input=input, capture_output=True, text=True, timeout=WAIT_S_MAX, check=False
    )
    if done.returncode != 0:
        raise CommandFailed(f"{command}: {done.stdout[-1000:]}{done.stderr}")
    return done.stdout.strip()


def until(what, observe, expected=True):
    """Polls until `observe` returns `expected`."""
    deadline = time.monotonic() + WAIT_S_MAX
    while True:
        try:
            found = observe()
        except (CommandFailed, OSError) as error:
            found = error
        if found == expected:
            return
        assert time.monotonic() < deadline, f"{what}: expected {expected}, found {found}"
        time.sleep(1)


def set_zone(zone):
    """Moves the only machine, so that the next pods are in another zone."""
    run("kubectl", "label", "--overwrite", "node/machine", f"topology.kubernetes.io/zone={zone}")


class Release:
    """Three nodes with the keyspace `app`, under the Pod Security Standard `restricted`."""

    def __init__(self):
        self.namespace = f"test-{secrets.token_hex(3)}"
        self.home = WORK / self.namespace
        self.values = [
            "image.tag=test",
            "resources.requests.cpu=100m",
            "resources.requests.memory=128Mi",
        ]
        self.values.append(f"persistence.storageClass={self.namespace}")

    def install(self, *values):
        set_zone("east")
        self.create(
            "Namespace",
            {
                "name": self.namespace,
                "labels": {"pod-security.kubernetes.io/enforce": "restricted"},
            },
        )
        # This process resolves names as a pod of the namespace does.
        (WORK / "resolv.conf").write_text(
            f"nameserver 10.88.0.1\nsearch {self.namespace}.svc.cluster.local svc.cluster.local cluster.local\noptions ndots:5\n"
        )
        for number in range(4):
            self.create_volume(number)
        self.create("Secret", {"name": "shoal"}, stringData={"cluster": secrets.token_hex(32)})
        self.upgrade(*values)
        self.shoal("keyspace", "create", "app", "--conflict", "lww", "--layout", "key")
        self.token = self.shoal("token", "create", "test", "--grant", "admin:*")
        self.ca = self.shoal("connect-info", "--ca")
        self.tls = ssl.create_default_context(cadata=self.ca)
        for host in [*(pod["status"]["podIP"] for pod in self.pods()), "shoal"]:
            until(
                f"a read at {host}",
                lambda: self.request(host, "GET", "/v1/data/app/absent")[0],
                404,
            )

    def remove(self, log):
        """Saves the pods' logs and the namespace's events, and deletes both."""
        with open(LOGS / f"{log}.log", "w") as file:
            for command in [
                "get pods,events -o wide",
                "logs -l app.kubernetes.io/name=shoal --prefix --tail=-1 --ignore-errors",
            ]:
                subprocess.run(
                    ["kubectl", "-n", self.namespace, *command.split()],
                    stdout=file,
                    stderr=file,
                    check=False,
                )
        self.kubectl("delete", "namespace", self.namespace, "--wait=false")

    def kubectl(self, *arguments, input=""):
        return run("kubectl", "-n", self.namespace, *arguments, input=input)

    def get(self, *what):
        return json.loads(self.kubectl("get", *what, "-o", "json"))

    def pods(self):
        return self.get("pods", "-l", "app.kubernetes.io/component=node")["items"]

    def create(self, kind, metadata, **fields):
        self.kubectl(
            "create",
            "-f",
            "-",
            input=json.dumps({"apiVersion": "v1", "kind": kind, "metadata": metadata} | fields),
        )

    def create_volume(self, number):
        """Makes a volume that looks like a new disk: owned by root, with lost+found."""
        path = self.home / f"volume-{number}"
        (path / "lost+found").mkdir(mode=0o700, parents=True)
        anywhere = {
            "nodeSelectorTerms": [
                {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
            ]
        }
        self.create(
            "PersistentVolume",
            {"name": f"{self.namespace}-{number}"},
            spec={
                "storageClassName": self.namespace,
                "capacity": {"storage": "20Gi"},
                "accessModes": ["ReadWriteOnce"],
                "local": {"path": str(path)},
                "nodeAffinity": {"required": anywhere},
            },
        )

    def apply(self, *values):
        self.values += values
        run(
            "helm",
            "upgrade",
            "--install",
            "-n",
            self.namespace,
            "shoal",
            CHART,
            "--set",
            ",".join(self.values),
        )

    def upgrade(self, *values):
        self.apply(*values)
        self.until_rolled_out()

    def install_region(self, region):
        """Installs a second release, `shoal-REGION`, whose three nodes join those of this one."""
        for number in range(4, 6):
            self.create_volume(number)
        seeds = ",".join(
            f"shoal-{number}.shoal-ring.{self.namespace}.svc.cluster.local:7400"
            for number in range(2)
        )
        values = [*self.values, "secretName=shoal", f"region={region}", f"join={{{seeds}}}"]
        run(
            "helm",
            "install",
            "-n",
            self.namespace,
            f"shoal-{region}",
            CHART,
            "--set",
            ",".join(values),
        )
        self.kubectl("rollout", "status", f"statefulset/shoal-{region}")

    def until_rolled_out(self):
        self.kubectl("rollout", "status", "statefulset/shoal")
        count = self.get("statefulset/shoal")["spec"]["replicas"]
        until("ready pods", lambda: [is_ready(pod) for pod in self.pods()], [True] * count)

    def shoal(self, *arguments, pod="shoal-0", input=""):
        return self.kubectl("exec", "-i", pod, "--", "shoal", *arguments, input=input)

    def request(self, host, method, path, body=None):
        """Sends one request over a new connection. A pod's IP address must have a certificate for
        the Service.
        """
        connection = http.client.HTTPConnection(host, 7400, timeout=30)
        try:
            connection.connect()
            connection.sock = self.tls.wrap_socket(
                connection.sock, server_hostname="shoal" if host[0].isdigit() else host
            )
            return self.send(connection, method, path, body)
        finally:
            connection.close()

    def send(self, connection, method, path, body):
        connection.request(
            method,
            path,
            body,
            {"Authorization": f"Bearer {self.token}", "Content-Type": "application/json"},
        )
        response = connection.getresponse()
        return response.status, response.read().decode()

    def metric(self, name):
        """Returns the value at each node."""
        pages = [self.request(pod["status"]["podIP"], "GET", "/metrics")[1] for pod in self.pods()]
        values = [
            float(line.split()[-1])
            for page in pages
            for line in page.splitlines()
            if line.startswith((name + " ", name + "{"))
        ]
        assert values, f"no metric {name}"
        return values

    def keys(self, pod="shoal-0"):
        return {
            json.loads(line)["key"] for line in self.shoal("export", "app", pod=pod).splitlines()
        }

    def regions(self):
        """Returns the region of each member of the layout."""
        nodes = json.loads(self.shoal("cluster", "status", "--json"))["nodes"]
        return [node["role"]["region"] for node in nodes if node["role"]]

    def owners(self):
        """Returns the zone of each member that is to hold partitions."""
        nodes = json.loads(self.shoal("cluster", "status", "--json"))["nodes"]
        return {node["name"]: node["role"]["zone"] for node in nodes if node["partitions_after"]}


def is_ready(pod):
    return any(
        one["type"] == "Ready" and one["status"] == "True"
        for one in pod["status"].get("conditions", [])
    )


class Writer(threading.Thread):
    """Writes up to 20 new keys a second through the Service until the end of its `with` block, and
    never retries. Every other write has a new connection. The rest share one, which stays open for
    as long as the node allows.
    """

    def __init__(self, release):
        super().__init__()
        self.release, self.stopped = release, threading.Event()
        self.acknowledged, self.failed = set(), []
        self.shared = http.client.HTTPSConnection("shoal", 7400, timeout=30, context=release.tls)

    def run(self):
        for number in itertools.count():
            write = "PUT", f"/v1/data/app/k{number}", str(number)
            try:
                status, text = (
                    self.release.send(self.shared, *write)
                    if number % 2
                    else self.release.request("shoal", *write)
                )
            except Exception as error:
                self.shared.close()
                status, text = 0, repr(error)
            if 200 <= status < 300:
                self.acknowledged.add(f"k{number}")
            else:
                self.failed.append(f"{time.strftime('%T')} {status} {text}")
            if self.stopped.wait(0.05):
                return

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *_):
        self.stopped.set()
        self.join()
        self.shared.close()
        print(
            f"    {len(self.acknowledged)} writes acknowledged, {len(self.failed)} failed",
            *self.failed[:3],
            *self.failed[3:][-1:],
            sep="\n    ",
            flush=True,
        )
