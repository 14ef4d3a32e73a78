"""Runs the servers of other systems on loopback, for comparison."""

import contextlib
import glob
import os
import pathlib
import pwd
import re
import shutil
import signal
import subprocess
import time

from servers import fail, free_ports

START_SECONDS = 60
STOP_SECONDS = 20


class PostgresServers:
    """A primary with two standbys, one of which must confirm each commit."""

    def __init__(self, directory, clients):
        self.clients = clients
        self.directory = directory / "postgres"
        self.directory.mkdir()
        self.ports = free_ports(3)
        self.login = ["--host", "127.0.0.1", "--port", str(self.ports[0]), "--username", "bench"]
        self.tools = pathlib.Path(find("postgres")).resolve().parent
        self.processes = []

        # PostgreSQL refuses to run as root.
        self.how = {"cwd": self.directory, "stdin": subprocess.DEVNULL}
        if os.geteuid() == 0:
            nobody = pwd.getpwnam("nobody")
            self.how.update(user=nobody.pw_uid, group=nobody.pw_gid, extra_groups=[])
            os.chown(self.directory, nobody.pw_uid, nobody.pw_gid)
            directory.chmod(0o711)

    def ready(self):
        self.tool(
            "initdb",
            "--pgdata",
            "0",
            "--username",
            "bench",
            "--auth",
            "trust",
            "--no-locale",
            check=True,
        )
        self.start(0)
        wait_until(lambda: self.sql("SELECT 1") == "1", self.processes, "PostgreSQL")

        for n in (1, 2):
            self.tool(
                "pg_basebackup",
                *self.login,
                "--pgdata",
                str(n),
                "--write-recovery-conf",
                "--checkpoint",
                "fast",
                check=True,
            )
            self.start(n)
        standbys = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming' AND sync_state = 'quorum'"
        wait_until(
            lambda: self.sql(standbys) == "2", self.processes, "PostgreSQL with its standbys"
        )

    def start(self, n):
        settings = {
            "port": self.ports[n],
            "listen_addresses": "127.0.0.1",
            "unix_socket_directories": "",
            # The load generator opens at least 64 connections, and those of its last run may still
            # be closing.
            "max_connections": 2 * max(self.clients, 64),
            "shared_buffers": "512MB",
            "fsync": "on",
            "synchronous_commit": "on",
            "synchronous_standby_names": "ANY 1 (*)",
            # Without it, a standby that falls behind could lose its place in the write-ahead log.
            "wal_keep_size": "1GB",
        }
        arguments = [
            self.tools / "postgres",
            "-D",
            str(n),
            *(f"--{name}={value}" for name, value in settings.items()),
        ]
        with open(self.directory / f"{n}.log", "wb") as log:
            self.processes.append(subprocess.Popen(arguments, stdout=log, stderr=log, **self.how))

    def sql(self, statement, check=False):
        return self.tool(
            "psql",
            *self.login,
            "--no-psqlrc",
            "--tuples-only",
            "--command",
            statement,
            "postgres",
            check=check,
        )

    def cpu_us(self, script, seconds):
        """Lets all clients repeat a script of pgbench, with prepared statements. Returns the CPU
        time of all servers for each.
        """
        path = self.directory / "script.sql"
        path.write_text(f"{script};\n")
        before = self.cpu_seconds()
        options = [
            "--no-vacuum",
            "--protocol=prepared",
            f"--client={self.clients}",
            f"--time={seconds}",
            f"--file={path}",
        ]
        report = self.tool("pgbench", *self.login, *options, "postgres", check=True)
        return (
            1e6
            * (self.cpu_seconds() - before)
            / int(re.search(r"actually processed: (\d+)", report).group(1))
        )

    def cpu_seconds(self):
        """Returns the CPU time of the servers and their child processes, running or ended."""
        # The time of a process that ends moves to its parent, and could be missed or counted twice
        # meanwhile.
        while (
            self.sql(
                "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'pgbench'",
                check=True,
            )
            != "0"
        ):
            pass
        pids, ticks = {str(process.pid) for process in self.processes}, 0
        for path in pathlib.Path("/proc").glob("[0-9]*/stat"):
            with contextlib.suppress(OSError):
                stat = path.read_text().rsplit(")", 1)[1].split()
                ticks += sum(map(int, stat[11:15])) if pids & {path.parent.name, stat[1]} else 0
        return ticks / os.sysconf("SC_CLK_TCK")

    def tool(self, name, *arguments, check):
        """Runs a program of PostgreSQL, and returns its output."""
        done = subprocess.run(
            [self.tools / name, *arguments], capture_output=True, text=True, check=False, **self.how
        )
        if check and done.returncode != 0:
            fail(f"{name} failed: {done.stderr}")
        return done.stdout.strip()

    def stop(self):
        # After SIGTERM, PostgreSQL would wait for its clients, and write a checkpoint.
        stop(self.processes, signal.SIGQUIT)


def find(name):
    """Returns the path of a program, or `None`. Debian keeps the server of PostgreSQL outside of
    the PATH.
    """
    debian = sorted(glob.glob("/usr/lib/postgresql/*/bin"), reverse=True)
    return shutil.which(name, path=os.pathsep.join([os.environ["PATH"], *debian]))


def wait_until(ready, processes, what):
    end = time.monotonic() + START_SECONDS
    while time.monotonic() < end:
        ended = [process for process in processes if process.poll() is not None]
        if ended:
            fail(f"{what} ended with {ended[0].returncode} while it started")
        if ready():
            return
        time.sleep(0.1)
    fail(f"{what} was not ready after {START_SECONDS} s")


def stop(processes, how=signal.SIGTERM):
    for process in processes:
        if process.poll() is None:
            process.send_signal(how)
    for process in processes:
        try:
            process.wait(STOP_SECONDS)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
