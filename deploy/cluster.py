"""Processes for test.py: a development cluster with access control, a Prometheus that scrapes it,
and an nginx in front of it. All listen on loopback only, and end with their `with` block. Tests do
not sleep; they repeat a request until its response is as expected.
"""

import http.client
import json
import os
import pathlib
import shutil
import socket
import ssl
import subprocess
import urllib.error
import urllib.parse
import urllib.request

ROOT = pathlib.Path(__file__).resolve().parent.parent

# All servers are on this machine, so no request and no token goes to a proxy of the environment.
urllib.request.install_opener(urllib.request.build_opener(urllib.request.ProxyHandler({})))


class Process:
    """A process that runs until the end of its `with` block."""

    def __init__(self, place, *command, **options):
        self.place = pathlib.Path(place)
        self.process = subprocess.Popen(command, cwd=place, stdin=subprocess.DEVNULL, **options)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.terminate()
        self.process.wait()
        if self.process.stdout:
            self.process.stdout.close()


class Cluster(Process):
    """Three nodes that require access tokens."""

    program = os.environ.get("SHOAL_PROGRAM", ROOT / "target/debug/shoal")

    def __init__(self, place, *options):
        arguments = [
            "dev",
            *options,
            "--json",
            "--auth",
            "on",
            "--restart-after",
            "never",
            "--port-base",
            str(free_ports(3)),
        ]
        super().__init__(place, self.program, *arguments, stdout=subprocess.PIPE, text=True)
        self.addresses = [
            node["address"] for node in json.loads(self.process.stdout.readline())["nodes"]
        ]

    def run(self, *arguments, input=""):
        """Returns the output of a command that has the operator's token."""
        return subprocess.run(
            [self.program, *arguments],
            cwd=self.place,
            check=True,
            input=input,
            stdout=subprocess.PIPE,
            text=True,
        ).stdout


class Prometheus(Process):
    """Runs with the configuration in a directory, except for the targets, the token and the scrape
    interval.
    """

    def __init__(self, place, files, addresses, token):
        home = pathlib.Path(place) / "prometheus"
        shutil.copytree(files, home)
        (home / "shoal-token").write_text(token)
        config = (home / "prometheus.yml").read_text()
        for written, meant in [
            ('["n1:7400", "n2:7400", "n3:7400"]', json.dumps(addresses)),
            ("scrape_interval: 15s", "scrape_interval: 1s"),
        ]:
            assert written in config, written
            config = config.replace(written, meant)
        (home / "prometheus.yml").write_text(config)
        self.address = f"127.0.0.1:{free_ports(1)}"
        program = ROOT / "target/prometheus/usr/bin/prometheus"
        options = [
            "--config.file=prometheus.yml",
            "--storage.tsdb.path=data",
            f"--web.listen-address={self.address}",
            "--log.level=warn",
        ]
        super().__init__(home, program, *options)

    def request(self, path, **parameters):
        url = f"http://{self.address}/api/v1/{path}?{urllib.parse.urlencode(parameters)}"
        with urllib.request.urlopen(url, timeout=30) as response:
            return json.load(response)["data"]

    def query(self, expression):
        return self.request("query", query=expression)["result"]

    def until_all_are_read(self, count):
        last = None
        while True:
            try:
                targets = sorted(
                    (target["health"], target["lastError"])
                    for target in self.request("targets")["activeTargets"]
                )
            except urllib.error.URLError as error:
                if self.process.poll() is not None:
                    raise
                targets = str(error)
            if targets == [("up", "")] * count:
                return
            if targets != last:
                print(f"waiting until Prometheus has read {count} nodes: {targets}", flush=True)
                last = targets


class Nginx(Process):
    """Runs with the given file in its `http` block, except for the nodes and the port. Creates a
    certificate for `localhost`.
    """

    def __init__(self, place, file, addresses):
        home = pathlib.Path(place) / "nginx"
        home.mkdir()
        self.address = f"localhost:{free_ports(1)}"
        config = file.read_text()
        for written, meant in [
            *zip(["n1:7400", "n2:7400", "n3:7400"], addresses, strict=True),
            ("listen 443 ssl", f"listen 127.0.0.1:{self.address.split(':')[1]} ssl"),
        ]:
            assert written in config, written
            config = config.replace(written, meant)
        (home / "shoal.conf").write_text(config)
        places = "".join(
            f"{kind}_temp_path {kind};"
            for kind in ["client_body", "proxy", "fastcgi", "scgi", "uwsgi"]
        )
        (home / "nginx.conf").write_text(
            f"pid pid; events {{}} http {{ access_log off; {places} include shoal.conf; }}"
        )
        self.certificate, key = home / "db.example.com.pem", home / "db.example.com.key"
        make = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=localhost -addext subjectAltName=DNS:localhost"
        subprocess.run(
            [*make.split(), "-out", self.certificate, "-keyout", key],
            check=True,
            capture_output=True,
        )
        program = ROOT / "target/nginx/usr/sbin/nginx"
        # A worker process would run as another user, which cannot store large bodies in `home`.
        super().__init__(
            home,
            program,
            "-p",
            home,
            "-c",
            "nginx.conf",
            "-e",
            "stderr",
            "-g",
            "daemon off; master_process off;",
        )

    def request(self, method, path, headers, body=None):
        """Returns the response. Waits until nginx has started."""
        context = ssl.create_default_context(cafile=self.certificate)
        while True:
            connection = http.client.HTTPSConnection(self.address, context=context, timeout=30)
            try:
                connection.request(method, path, body, headers)
                return connection.getresponse()
            except ConnectionRefusedError:
                if self.process.poll() is not None:
                    raise


def free_ports(count):
    """Returns the first of `count` consecutive free ports, below the range from which operating
    systems choose ports.
    """
    for base in range(30_000, 32_000, count):
        sockets = [
            socket.socket(socket.AF_INET, kind)
            for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM)
            for _ in range(count)
        ]
        try:
            for index, one in enumerate(sockets):
                one.bind(("127.0.0.1", base + index % count))
            return base
        except OSError:
            continue
        finally:
            for one in sockets:
                one.close()
    raise OSError("no free ports")
