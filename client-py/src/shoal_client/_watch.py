"""The state of a watch across its connections. This module does no I/O."""

import time
from typing import Any

import httpx

from ._calls import Cluster, Failure, Request
from ._data import Change, Entry, decode_json
from ._errors import ShoalError

#: A node ends each stream within two minutes, so a longer silence means that the node is lost.
SILENCE_SECONDS = 130


class Watch:
    """Reads server-sent events, and continues after the last one at any node."""

    def __init__(self, cluster: Cluster, path: str) -> None:
        self.cluster, self.path, self.node = cluster, path, cluster.node
        self.headers = {"Accept": "text/event-stream"}
        self.event: dict[str, Any] = {}
        self.rest = bytearray()
        self.failures_count = 0
        self.failing_since = 0.0

    def request(self) -> httpx.Request:
        """Returns the request for the next stream."""
        self.node, self.event, self.rest = self.cluster.node, {}, bytearray()
        request = self.cluster.prepare(Request("GET", self.path, headers=self.headers), self.node, self.cluster.timeout)
        request.extensions["timeout"]["read"] = SILENCE_SECONDS
        return request

    def read(self, chunk: bytes) -> list[Change]:
        """Returns the changes that end in these bytes. Only a line feed ends a line; other line breaks can be in values."""
        self.failures_count = 0
        self.rest += chunk
        if b"\n" not in chunk:
            return []
        *lines, self.rest = self.rest.split(b"\n")
        changes = []
        for line in lines:
            name, _, value = line.decode().partition(": ")
            self.event[name] = value
            if not line:
                event, self.event = self.event, {}
                if "id" in event:
                    self.headers["Last-Event-ID"] = event["id"]
                if "event" in event:
                    changes.append(Change(event["event"], Entry.of(decode_json(event["data"]))))
        return changes

    def pause_after(self, response: httpx.Response | httpx.RequestError) -> float:
        """Returns how long to wait before the next stream. Raises the error if it is final, or has lasted for the client's timeout."""
        failure = Failure.of(response) or Failure(ShoalError("bad_request", f"{self.path} is neither a collection nor a keyspace"))
        if self.failures_count == 0:
            self.failing_since = time.monotonic()
        self.failures_count += 1
        if not self.cluster.may_go_on(failure.error, self.failures_count) or time.monotonic() - self.failing_since > self.cluster.timeout:
            raise failure.error
        return max(self.cluster.pause_after(self.node, self.failures_count), failure.pause_seconds)


def is_stream(response: httpx.Response) -> bool:
    """Returns whether a node has begun to send events."""
    return str(response.headers.get("Content-Type")).startswith("text/event-stream")
