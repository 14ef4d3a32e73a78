"""Runs `shoal dev` and its faults, for the programs of the release tier."""

import json
import socket
import subprocess
import tempfile
from contextlib import ExitStack, suppress

from cluster import PROGRAM


class Dev:
    """Three nodes, which run until the stack is closed."""

    def __init__(self, stack: ExitStack) -> None:
        self._stack = stack
        self._directory = stack.enter_context(tempfile.TemporaryDirectory())
        greeting = self._start("--port-base", str(free_port_base())).stdout
        assert greeting
        nodes = json.loads(greeting.readline())["nodes"]
        self.urls = [f"http://{node['address']}" for node in nodes]

    def chaos(self, seed: int, duration: str) -> "subprocess.Popen[bytes]":
        """Starts faults. The process ends when the cluster has recovered from the last one."""
        return self._start("chaos", "--seed", str(seed), "--for", duration)

    def _start(self, *arguments: str) -> "subprocess.Popen[bytes]":
        command = [str(PROGRAM), "--json", "dev", *arguments]
        process = subprocess.Popen(command, cwd=self._directory, stdout=subprocess.PIPE)
        self._stack.enter_context(process)
        self._stack.callback(process.terminate)
        return process


def free_port_base() -> int:
    """Returns the first of three free ports in a row."""
    for base in range(17400, 18000, 3):
        with suppress(OSError), ExitStack() as stack:
            for port in range(base, base + 3):
                stack.enter_context(socket.create_server(("127.0.0.1", port)))
            return base
    raise OSError("no free ports")
