"""Starts three real nodes for the tests of one module. SHOAL_PROGRAM is the `shoal` to start."""

import os
import pathlib
import sys
import tempfile
import time
import unittest
from typing import Any

ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "bench"))
from servers import Servers  # type: ignore[import-not-found]

#: Long enough for a busy machine. No test waits for it.
TIMEOUT = 300
# A node refuses variables that look like settings and are none.
PROGRAM = pathlib.Path(os.environ.pop("SHOAL_PROGRAM")).resolve()


def start(limits: str = "") -> tuple[Any, str, list[str]]:
    """Returns the servers, a token with all grants, and the URLs. `limits` has lines for that table
    of the settings.
    """
    directory = tempfile.TemporaryDirectory()
    unittest.addModuleCleanup(directory.cleanup)
    servers = Servers(PROGRAM, pathlib.Path(directory.name), 3, limits)
    unittest.addModuleCleanup(servers.stop)
    servers.start_all()
    deadline = time.monotonic() + TIMEOUT
    while (created := servers.run("token", "create", "tests", "--grant", "admin:*")) is None:
        assert time.monotonic() < deadline, "the nodes do not serve"
    return servers, created[0]["token"], [f"http://127.0.0.1:{port}" for port in servers.ports]
