"""The state of a watch across its connections. This module does no I/O."""

import re
import time
from typing import Any

import httpx

from ._calls import MALFORMED, Cluster, Failure, Request, error_of
from ._data import Change, Entry, decode_json
from ._errors import ShoalError

#: A node sends something every three seconds, so a longer silence means that the node is lost.
SILENCE_SECONDS = 10
#: A node that cannot serve a stream says so within this time. So an older stream has worked.
PROVEN_SECONDS = 40


class Watch:
    """Reads server-sent events, and continues after the last one at any node."""

    def __init__(
        self, cluster: Cluster, path: str, position: str | None, below: bool, initial: bool
    ) -> None:
        if position is not None and not (
            isinstance(position, str) and re.fullmatch(r"[!-~]*", position.strip())
        ):
            raise ShoalError("config", "invalid position: it must be the `position` of a change")
        self.cluster, self.path, self.node = cluster, path, cluster.node
        self.parameters = {"below": below or None, "initial": None if initial else False}
        self.address = path.removeprefix("data/")
        #: The nodes whose streams have failed since one has worked.
        self.failed: list[int] = []
        self.position = (position or "").strip()
        #: When the first bytes of the current stream arrived, and the error that it has reported.
        self.opened_at: float | None = None
        self.reported: Failure | None = None
        self.has_delivered = False
        self.event: dict[str, Any] = {}
        self.rest = bytearray()
        self.failures_count = 0
        self.failing_since = 0.0

    def request(self) -> httpx.Request:
        """Returns the request for the next stream."""
        self.node, self.event, self.rest = (
            self.cluster.choose(self.address, self.failed),
            {},
            bytearray(),
        )
        self.opened_at = self.reported = None
        self.has_delivered = False
        headers = {"Accept": "text/event-stream", "Last-Event-ID": self.position}
        request = self.cluster.prepare(
            Request("GET", self.path, self.parameters, headers=headers),
            self.node,
            self.cluster.timeout,
        )
        request.extensions["timeout"]["read"] = SILENCE_SECONDS
        return request

    def read(self, chunk: bytes) -> list[Change]:
        """Returns the changes that end in these bytes. Only a line feed ends a line; other line
        breaks can be in values.
        """
        try:
            return self._changes(chunk)
        except MALFORMED as error:
            raise ShoalError("protocol", f"the stream has a malformed event: {error}") from error

    def _changes(self, chunk: bytes) -> list[Change]:
        self.opened_at = self.opened_at or time.monotonic()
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
                self.position = event.get("id", self.position)
                if event.get("event") == "error":
                    problem = decode_json(event["data"])
                    self.reported = Failure(
                        error_of(problem), pause_seconds=problem.get("retry_after_ms", 0) / 1000
                    )
                elif "event" in event:
                    changes.append(
                        Change(event["event"], Entry.of(decode_json(event["data"])), self.position)
                    )
        self.has_delivered |= bool(changes)
        return changes

    def pause_after(self, response: httpx.Response | httpx.RequestError) -> float:
        """Returns how long to wait before the next stream.

        Raises the error if it is final, or if every node has failed and the client's timeout has
        passed.
        """
        now = time.monotonic()
        if not self.reported and (
            self.has_delivered or now - (self.opened_at or now) > SILENCE_SECONDS
        ):
            # Every stream ends after a while, so this is no failure yet.
            self.cluster.regions.served(self.node, self.failed)
            self.failures_count, self.failed = 0, []
            return (
                0
                if isinstance(response, httpx.Response)
                else self.cluster.pause_after(self.node, 1)
            )
        if self.failures_count == 0 or now - (self.opened_at or now) > PROVEN_SECONDS:
            self.failures_count, self.failing_since, self.failed = 0, now, []
        self.failures_count += 1
        self.failed.append(self.node)

        if isinstance(response, httpx.Response) and is_stream(response):
            ended = Failure(ShoalError("connect", "the stream has ended"))
        else:
            ended = Failure.of(response) or Failure(
                ShoalError("bad_request", f"{self.path} is neither a collection nor a keyspace")
            )
        failure, nodes_count = self.reported or ended, len(self.cluster.urls)
        may_fit_elsewhere = failure.error.code == "limit" and self.failures_count < nodes_count
        has_lasted = (
            self.failures_count > nodes_count and now - self.failing_since > self.cluster.timeout
        )
        if has_lasted or not (
            may_fit_elsewhere or self.cluster.may_go_on(failure.error, self.failures_count)
        ):
            raise failure.error
        return max(self.cluster.pause_after(self.node, self.failures_count), failure.pause_seconds)


def is_stream(response: httpx.Response) -> bool:
    """Returns whether a node has begun to send events."""
    return str(response.headers.get("Content-Type")).startswith("text/event-stream")
