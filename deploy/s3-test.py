#!/usr/bin/env python3
"""Backs up a cluster to a real S3 server on loopback, and restores it. `scripts/setup s3` installs
that server, Garage. $SHOAL_PROGRAM names the `shoal` binary.
"""

import asyncio
import contextlib
import json
import os
import pathlib
import signal
import ssl
import subprocess
import tempfile
import threading

import cluster

REPOSITORY = "s3://backups/of/shop"
KEY, SECRET = "GK" + "1" * 24, "2" * 64


class Garage(cluster.Process):
    """One node of an S3 server."""

    command = (cluster.ROOT / "target/s3/bin/garage", "-c", "garage.toml")

    def __init__(self, place):
        self.port = cluster.free_ports(2)
        (place / "garage.toml").write_text(f"""
            metadata_dir = "{place}/meta"
            data_dir = "{place}/data"
            db_engine = "sqlite"
            replication_factor = 1
            rpc_bind_addr = "127.0.0.1:{self.port + 1}"
            rpc_public_addr = "127.0.0.1:{self.port + 1}"
            rpc_secret = "{os.urandom(32).hex()}"
            s3_api = {{ s3_region = "garage", api_bind_addr = "127.0.0.1:{self.port}" }}
        """)
        super().__init__(place, *self.command, "server", env=os.environ | {"RUST_LOG": "error"})

    def run(self, words, check=True):
        return subprocess.run(
            [*self.command, *words.split()],
            cwd=self.place,
            check=check,
            capture_output=True,
            text=True,
        )

    def make_bucket(self):
        while self.run("status", check=False).returncode:
            assert self.process.poll() is None, "Garage has ended"
        self.run(f"layout assign -z here -c 1G {self.run('node id -q').stdout[:16]}")
        self.run("layout apply --version 1")
        self.run("bucket create backups")
        self.run(f"key import --yes {KEY} {SECRET}")
        self.run(f"bucket allow --read --write backups --key {KEY}")

    def serve_https(self):
        """Returns an endpoint with TLS, which Garage lacks. Its certificate is in s3.pem."""
        make = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=s3 -out s3.pem -keyout s3.key"
        extensions = "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
        subprocess.run(
            f"{make} {extensions}".split(), cwd=self.place, check=True, capture_output=True
        )
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.place / "s3.pem", self.place / "s3.key")

        async def copy(reader, writer):
            with contextlib.suppress(OSError), contextlib.closing(writer):
                while data := await reader.read(1 << 16):
                    writer.write(data)

        async def relay(reader, writer):
            from_garage, to_garage = await asyncio.open_connection("127.0.0.1", self.port)
            await asyncio.gather(copy(reader, to_garage), copy(from_garage, writer))

        loop = asyncio.new_event_loop()
        server = loop.run_until_complete(asyncio.start_server(relay, "127.0.0.1", 0, ssl=context))
        threading.Thread(target=loop.run_forever, daemon=True).start()
        return f"https://127.0.0.1:{server.sockets[0].getsockname()[1]}"


def shoal(words, fails_with=None, lines=None, **variables):
    """Returns the JSON documents of a command."""
    command = [cluster.Cluster.program, *words.split(), "--json"]
    done = subprocess.run(
        command,
        input=lines,
        env=os.environ | variables,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode and fails_with in done.stderr if fails_with else not done.returncode, (
        words,
        done.stderr,
    )
    return [json.loads(line) for line in done.stdout.splitlines()]


def backup(command, options="", **more):
    return shoal(f"backup {command} {REPOSITORY} {options}", **more)


def put_stray(path):
    """Stores an object as another program would. The path is percent-encoded."""
    url = f"{os.environ['AWS_ENDPOINT_URL']}/{REPOSITORY.removeprefix('s3://')}/{path}"
    signed = [
        "--aws-sigv4",
        "aws:amz:garage:s3",
        "--user",
        f"{KEY}:{SECRET}",
        "-H",
        "x-amz-content-sha256: UNSIGNED-PAYLOAD",
    ]
    subprocess.run(["curl", "-sSf", *signed, "-X", "PUT", "--data", "{}", url], check=True)


def write(keys):
    shoal(
        "import cache",
        lines="".join(
            json.dumps({"key": str(key), "value": {"json": os.urandom(500).hex()}}) + "\n"
            for key in keys
        ),
    )


def records(keyspace):
    return sorted(shoal(f"export {keyspace}"), key=lambda record: record["key"])


def test(garage):
    for folder in "", "backups/", "locks/", "parts/000001/":
        for name in "Icon%0D", "a//b", "manifest.json", "000009-20261231T090000Z%20copy.json.zst":
            put_stray(folder + name)
    backup("create", fails_with="no backup repository")
    backup("init")
    print("ok: a repository is made only on request, also among stray objects")

    write(range(10_000))
    # After this scan all replicas have all records.
    shoal("export cache --r 3")
    with cluster.Process(
        ".", cluster.Cluster.program, "backup", "create", REPOSITORY, "--part-bytes", "20000"
    ) as killed:
        while not any(listed["records"] for listed in backup("list")):
            assert killed.process.poll() is None
        killed.process.send_signal(signal.SIGKILL)
    assert [listed["status"] for listed in backup("list")] == ["unfinished"]
    backup("verify", fails_with="no finished backup")
    backup("create", fails_with="another process")
    backup("unlock")
    (full,) = backup("create")
    assert (full["type"], full["records"]) == ("full", 10_000), full
    print("ok: a killed backup is unfinished, keeps its lock, and is continued")

    write(range(0, 10_000, 100))
    shoal("del cache/1")
    (changes,) = backup("create")
    share = changes["stored_bytes"] / full["stored_bytes"]
    assert (changes["parent"], changes["records"], changes["deleted"]) == (
        full["id"],
        100,
        1,
    ) and share <= 0.03, changes
    print(f"ok: after 1 % has changed, a backup stores {share:.4f} of a full one")

    shoal(f"restore {REPOSITORY} --keyspace cache --into copy")
    assert records("copy") == records("cache")
    print("ok: the chain is restored")

    https = {"AWS_ENDPOINT_URL": garage.serve_https()}
    backup("list", fails_with="SSL_CERT_FILE", **https)
    (second,) = backup("create", "--full", SSL_CERT_FILE="s3.pem", **https)
    backup("list", fails_with="error[io]", AWS_SECRET_ACCESS_KEY="wrong")
    print("ok: HTTPS needs a certificate, and S3 the right key")

    assert backup("prune", "--keep-full 1")[0]["backups"] == [full["id"], changes["id"]]
    assert backup("prune", "--keep-full 1")[0]["stored_bytes"] == 0
    assert [(listed["id"], listed["status"]) for listed in backup("verify", "--all")] == [
        (second["id"], "complete")
    ]
    print("ok: the old chain is pruned")


if __name__ == "__main__":
    for name in [
        name
        for name in os.environ
        if name.startswith(("AWS_", "SHOAL_")) or name.lower().endswith("_proxy")
    ]:
        del os.environ[name]
    with (
        tempfile.TemporaryDirectory() as place,
        cluster.Cluster(place),
        Garage(pathlib.Path(place)) as server,
    ):
        os.chdir(place)
        server.make_bucket()
        os.environ.update(
            AWS_ACCESS_KEY_ID=KEY,
            AWS_SECRET_ACCESS_KEY=SECRET,
            AWS_REGION="garage",
            XDG_STATE_HOME=place,
        )
        # As in the container image, there are no CA certificates.
        os.environ.update(
            AWS_ENDPOINT_URL=f"http://127.0.0.1:{server.port}",
            SSL_CERT_FILE=os.devnull,
            SSL_CERT_DIR="none",
        )
        test(server)
