"""Decides what to send, and when to send it again. This module does no I/O, so both clients share
it.

Shape: a *call* is a generator. It yields steps, and the client performs each one and sends its
result back.
Source: docs/design/requests.md#retries, and docs/reference/http.md for the numbers of a session.
Invariants: a write that may be stored is never reported as refused. A write without a number is not
repeated once it may be stored. A session's number is never used for two operations.
"""

from __future__ import annotations

import random
import re
import secrets
import threading
import time
from collections.abc import Awaitable, Callable, Generator, Sequence
from dataclasses import dataclass, field, replace
from operator import index, itemgetter
from typing import Any, Literal, TypeVar

import httpx

from ._data import Json, Keyspace, Written, decode_json, encode_json
from ._errors import PendingWrite, ShoalError, UnknownOutcome
from ._pin import NODE_NAME, PinnedCa, parse_cluster_url
from ._regions import CARRIED_KEYS_MAX, Regions

T = TypeVar("T")

#: The codes after which another node, or a later attempt, may succeed.
RETRYABLE = {
    "unavailable",
    "overloaded",
    "not_serving",
    "hints_full",
    "timeout",
    "unknown",
    "connect",
    "protocol",
}
#: The refusals of a region that has stored nothing. A batch that gets no other results moves to the
#: next one.
UNSERVED = {"unavailable", "wrong_region"}
#: The errors that a read may have only because of the level `each`.
TOO_HIGH = {"unavailable", "needs_index", "bad_query"}
STALE = "this region may lack some writes of this client; repeat the call to read without them"
#: The refusals that say that a key is not as it was read.
CHANGED = {"changed", "exists", "absent"}
#: The refusals of a consistent keyspace. They hold for all attempts of a write.
UNMET = {
    *CHANGED,
    "too_little",
    "too_much",
    "not_a_number",
    "held",
    "not_held",
    "fenced",
    "unmatched",
    "not_json",
    "too_large",
    "not_an_object",
}
#: The same, with those of a transaction.
VERDICTS = {*UNMET, "refused", "conflict"}
#: The errors of reading a document that does not have the expected shape.
MALFORMED = (ValueError, LookupError, TypeError, AttributeError, RecursionError)
#: One attempt may take this part of a call's time, so that a silent node leaves time for others.
ATTEMPT_PART = 0.3
#: An attempt of a transaction may take at least this long, because it may have to wait for a
#: coordinator that has died.
TRANSACTION_SECONDS = 3
#: The node gets this part of an attempt's time, so that its response still arrives.
NODE_PART = 0.9
#: Most requests in flight, without those of watches and held locks. The pool of httpx becomes very
#: slow with hundreds.
REQUESTS_MAX = 20
TIMEOUT_MAX_SECONDS = 24 * 3600
PAUSE_FIRST_SECONDS = 0.025
PAUSE_MAX_SECONDS = 1.0
#: A session is replaced after this time, or when it has written this many keys. Nodes accept it for
#: at least two days.
SESSION_SECONDS = 24 * 3600
SESSION_KEYS_MAX = 65_536
#: The settings of a keyspace are fetched again after this time, because another one may have taken
#: its name.
SETTINGS_SECONDS = 60
#: Longest wait for the round trips of all nodes, and the time between two checks of the nodes that
#: have failed.
MEASURE_SECONDS = 1.5
CHECK_SECONDS = 10


@dataclass(frozen=True)
class Request:
    """A request that any node can serve."""

    method: str
    path: str
    parameters: dict[str, Any] = field(default_factory=dict)
    headers: dict[str, str] = field(default_factory=dict)
    body: bytes = b""
    #: The effect of sending it twice.
    repeat: Literal["reads", "counts_once", "counts_again"] = "reads"
    #: Set by the holder of a lock. Such a request waits for no other call, and its attempts are
    #: timed by the lease.
    lease_seconds: float | None = None
    #: Whether a read ends at the first `unavailable`, because its caller can go on with one
    #: replica.
    can_fall_back: bool = False
    #: Whether a read only prepares a write.
    is_for_write: bool = False
    #: The address that chooses the region of a batch, a transaction or a listing of collections.
    first_address: str = ""
    #: Whether the JSON of the response gets its header `Date` as the member `date`.
    wants_date: bool = False

    @property
    def address(self) -> str:
        """The address of the data that the request carries; empty if it has none."""
        return (
            self.path.partition("/")[2]
            if self.path.startswith(("data/", "query/"))
            else self.first_address
        )

    @property
    def is_write(self) -> bool:
        """Whether it changes data. An idempotent write is repeated like a read."""
        return self.repeat != "reads" or self.method in ("PUT", "DELETE")

    @property
    def is_without_result(self) -> bool:
        """Whether a node responds to it with no content."""
        return self.method in ("PUT", "DELETE") and self.path.startswith(("groups/", "users/"))

    def again(self) -> Request:
        """Returns the request for a new connection. If a NAT has dropped one idle connection, it
        has probably dropped all.
        """
        return replace(self, headers={**self.headers, "Connection": "close"})


@dataclass(frozen=True)
class Send:
    """A step: send this. Its result is the response, or the error of the transport."""

    request: httpx.Request


@dataclass(frozen=True)
class Sleep:
    """A step: wait."""

    seconds: float


@dataclass(frozen=True)
class Lock:
    """A step: wait until fewer than `count` calls hold this name.

    Its result is a function that releases the name before the call ends; `None` if the time was up.
    """

    name: str
    seconds: float
    count: int = 1


@dataclass(frozen=True)
class Start:
    """A step: begin another call, and do not wait for it."""

    call: Call[None]


@dataclass(frozen=True)
class Await:
    """A step: wait for the result of the application's coroutine."""

    awaitable: Awaitable[Any]


Step = Send | Sleep | Lock | Start | Await
Call = Generator[Step, Any, T]


def is_retryable(error: ShoalError) -> bool:
    """Returns whether a later attempt may succeed. A quota that passes by itself names a delay."""
    return error.code in RETRYABLE or "retry_after_ms" in error.problem


def hold(name: str, deadline: float, count: int = 1) -> Call[Callable[[], None]]:
    """Waits for a lock, and returns the function that releases it."""
    release: Callable[[], None] | None = yield Lock(name, deadline - time.monotonic(), count)
    if release is None:
        raise ShoalError(
            "timeout",
            "timed out waiting for earlier calls; raise `timeout`, or make fewer calls at once",
        )
    return release


@dataclass
class Session:
    """A session, with the number of its last write to each key. `None`: that write may be in
    flight, so the key needs another session.
    """

    name: str
    began: float
    numbers: dict[str, int | None] = field(default_factory=dict)

    def can_write(self, path: str) -> bool:
        """Returns whether the next write to this key can be numbered."""
        is_young = (
            0 <= time.time() - self.began < SESSION_SECONDS and len(self.numbers) < SESSION_KEYS_MAX
        )
        return is_young and self.numbers.get(path, 0) is not None


class Cluster:
    """The nodes of a client, and its session."""

    def __init__(
        self,
        urls: str | Sequence[str],
        token: str | None,
        timeout: float,
        region: str | None = None,
        failover: bool = True,
    ) -> None:
        self.pin: PinnedCa | None = None
        if isinstance(urls, str) and urls.startswith("shoal://"):
            urls, self.pin = parse_cluster_url(urls)
        self.urls = [
            url.strip().rstrip("/") for url in (urls.split(",") if isinstance(urls, str) else urls)
        ]
        if not self.urls or not all(
            re.fullmatch(r"https?://(\[[\w:.]+]|[\w.-]+)(:\d{1,5})?(/[\w./-]*)?", url)
            for url in self.urls
        ):
            raise ShoalError(
                "config",
                f"invalid URLs {urls!r}: give one shoal:// URL, or some of the form http://HOST:PORT or https://HOST:PORT",
            )
        if not isinstance(timeout, (int, float)) or not 0 < timeout <= TIMEOUT_MAX_SECONDS:
            raise ShoalError(
                "config",
                f"invalid timeout {timeout}: it must be positive, and at most {TIMEOUT_MAX_SECONDS} seconds",
            )
        if token and not re.fullmatch(r"[!-~]+", token.strip()):
            raise ShoalError("config", "invalid token: it must be one word of ASCII characters")
        self.headers = {"Authorization": f"Bearer {token.strip()}"} if token else {}
        if region is not None and not (
            isinstance(region, str) and re.fullmatch("[a-z0-9_-]{1,64}", region)
        ):
            raise ShoalError("config", f"invalid region {region!r}: use 1 to 64 of a-z 0-9 _ -")
        self.regions, self.check_at = Regions(region, failover), 0.0
        self.timeout = timeout
        self.node = random.randrange(len(self.urls))
        self.settings: dict[str, tuple[float, Json]] = {}
        self.restart()

    def restart(self) -> None:
        """Drops the session and the sequence slots, which no other process may use."""
        self.session: Session | None = None
        self.slot, self.holder_slot, self.stamp = secrets.token_hex(8), secrets.token_hex(8), 0
        # Another thread of the parent may have held it.
        self.regions.lock = threading.Lock()

    def deadline(self) -> float:
        """Returns the end of a call that begins now, on the monotonic clock."""
        return time.monotonic() + self.timeout

    def prepare(self, request: Request, node: int, seconds: float) -> httpx.Request:
        """Returns the request for one node."""
        try:
            return httpx.Request(
                request.method,
                self.urls[node]
                + (request.path if request.path.startswith("/") else f"/v1/{request.path}"),
                params={
                    name: value for name, value in request.parameters.items() if value is not None
                },
                headers={**self.headers, **request.headers},
                content=request.body,
                extensions={
                    "timeout": httpx.Timeout(seconds).as_dict(),
                    "sni_hostname": NODE_NAME if self.pin else None,
                },
            )
        except (httpx.InvalidURL, UnicodeError) as error:
            raise ShoalError("config", f"invalid request: {error}") from error

    def may_go_on(self, error: ShoalError, failures_count: int) -> bool:
        """Returns whether a further attempt may succeed. Another node may have a certificate that
        this client trusts, or another region.
        """
        return (
            is_retryable(error)
            or error.code in ("untrusted", "wrong_region")
            and failures_count < len(self.urls)
        )

    def pause_after(self, node: int, failures_count: int) -> float:
        """Turns to the node after this one. Returns how long to wait: not at all until each node
        was tried.
        """
        self.node = (node + 1) % len(self.urls)
        rounds = failures_count // len(self.urls)
        return (
            random.uniform(0, min(PAUSE_FIRST_SECONDS * 2 ** min(rounds, 10), PAUSE_MAX_SECONDS))
            if rounds
            else 0
        )

    def choose(self, address: str, failed: Sequence[int]) -> int:
        """Returns the node for the next attempt of a request."""
        if not self.regions.are_named:
            return self.node
        first, count = self.node, len(self.urls)
        settings = self.settings.get(address.split("/")[0], (0, {}))[1]
        return self.regions.choose(
            [(first + step) % count for step in range(count)], settings, failed
        )

    def locate(self, address: str, deadline: float) -> Call[None]:
        """Learns the regions of the nodes and of a keyspace, before any of its data is sent. Only
        the first measurement is waited for.
        """
        if address and self.regions.are_named is None:
            yield from self.settings_of(address, deadline)
        if not self.regions.are_named:
            return
        if self.check_at <= time.monotonic():
            release = yield from hold("regions", deadline)
            if self.check_at <= (now := time.monotonic()):
                for region in filter(self.regions.is_left, [*self.regions.left_until]):
                    yield Start(self.check(region))
                yield from self.measure_all(now if self.check_at else deadline)
                self.check_at = now + CHECK_SECONDS
            release()
        settings = (yield from self.settings_of(address, deadline)) if address else {}
        # Other URLs than shoal:// may be proxies, which the client must not pass.
        if self.pin and settings.get("confined") and not self.regions.reaches(settings["regions"]):
            yield from self.find_nodes(address.split("/")[0], settings["regions"], deadline)

    def find_nodes(self, keyspace: str, area: Sequence[str], deadline: float) -> Call[None]:
        """Adds the nodes of a confined keyspace to the URLs. Other nodes name them when they refuse
        a listing, which carries no data.
        """
        release = yield from hold("urls", deadline)
        try:
            if not self.regions.reaches(area):
                try:
                    yield from self.request(
                        Request("GET", f"/v1/data/{keyspace}/", {"limit": 1}), deadline, bool
                    )
                except ShoalError as error:
                    self.urls = [
                        *dict.fromkeys(
                            [
                                *self.urls,
                                *(f"https://{host}" for host in error.problem.get("addresses", [])),
                            ]
                        )
                    ]
                yield from self.measure_all(deadline)
        finally:
            release()

    def measure_all(self, deadline: float) -> Call[None]:
        """Measures the nodes that have never responded. Waits for them for at most half of the time
        that is left.
        """
        now, pending = time.monotonic(), {*range(len(self.urls))} - {*self.regions.measured}
        for node in [*pending]:
            yield Start(self.measure(node, pending))
        while pending and time.monotonic() < min(now + MEASURE_SECONDS, (now + deadline) / 2):
            yield Sleep(PAUSE_FIRST_SECONDS)
        self.regions.rank()

    def measure(self, node: int, pending: set[int]) -> Call[None]:
        """Notes the region and the round trip of a node. The first of two requests opens the
        connection.
        """
        for _ in range(2):
            began = time.monotonic()
            response = yield Send(self.prepare(Request("GET", "/healthz"), node, MEASURE_SECONDS))
            if isinstance(response, httpx.RequestError) or "Shoal-Region" not in response.headers:
                break
            self.regions.measured[node] = response.headers["Shoal-Region"], time.monotonic() - began
        pending.discard(node)

    def check(self, region: str) -> Call[None]:
        """Delays the return to a region unless one of its nodes is ready."""
        for node in range(len(self.urls)):
            if self.regions.of(node) == region:
                response = yield Send(
                    self.prepare(Request("GET", "/readyz"), node, MEASURE_SECONDS)
                )
                if isinstance(response, httpx.Response) and response.is_success:
                    return
        self.regions.leave(region)

    def request(
        self,
        request: Request,
        deadline: float,
        read: Callable[[Any], T],
        may_be_stored: bool = False,
    ) -> Call[T]:
        """Sends a request to one node after the other, until an `attempt` succeeds."""
        failed: list[int] = []
        try:
            if not request.lease_seconds:
                yield from self.locate(request.address, deadline)
        except ShoalError as refusal:
            raise (UnknownOutcome(str(refusal)) if may_be_stored else refusal) from None
        error = ShoalError("timeout", "no response before the deadline")
        may_read_again = not request.is_write and bool(request.address)
        while (
            release := _nothing
            if request.lease_seconds
            else (yield Lock("requests", deadline - time.monotonic(), REQUESTS_MAX))
        ):
            if (seconds := deadline - time.monotonic()) <= 0:
                release()
                break
            try:
                node = self.choose(request.address, failed)
            except ShoalError as refusal:
                error = refusal
                release()
                break
            part = ATTEMPT_PART * min(self.timeout, request.lease_seconds or self.timeout)
            seconds = min(
                seconds, max(part, TRANSACTION_SECONDS) if request.path == "transaction" else part
            )
            failure, region, doubted = None, self.regions.serving(node), self.doubted(request, node)
            if request.repeat == "counts_again":
                failure = yield from self.probe(request, node, seconds)
                seconds = max(deadline - time.monotonic(), PAUSE_FIRST_SECONDS)
            elif not doubted and (
                request.path.startswith("query/") or request.address.endswith("/")
            ):
                failure = yield from self.carry(request, node, seconds, deadline)
                seconds = min(seconds, max(deadline - time.monotonic(), PAUSE_FIRST_SECONDS))
            attempt = self.attempt_at_each if doubted else self.attempt
            result = failure or (yield from attempt(request, node, seconds, read))
            release()
            if not isinstance(result, Failure):
                if may_read_again and region not in ("", self.regions.serving(node)):
                    # A load balancer has moved to a region that may lack the client's writes.
                    may_read_again = False
                    continue
                self.regions.served(node, failed)
                return result

            failure, request = result, request if result.error.problem else request.again()
            failed.append(node)
            error, failures_count = failure.error, len(failed)
            self.regions.note(request.address, error.problem, is_write=False)
            if error.code == "wrong_region" and request.address:
                # The keyspace has moved. Further attempts follow it, and the next call fetches its
                # settings.
                name = request.address.split("/")[0]
                self.settings[name] = (
                    0,
                    {
                        **self.settings.get(name, (0, {}))[1],
                        "regions": error.problem["regions"],
                        "confined": True,
                    },
                )
            may_be_stored |= failure.may_have_happened and request.repeat != "reads"
            if error.code in VERDICTS or request.can_fall_back and error.code == "unavailable":
                raise error
            if not self.may_go_on(error, failures_count):
                break
            pause = max(self.pause_after(node, failures_count), failure.pause_seconds)
            if (
                may_be_stored
                and request.repeat == "counts_again"
                or time.monotonic() + pause >= deadline
            ):
                break
            yield Sleep(pause)
        raise UnknownOutcome(str(error)) if may_be_stored else error

    def probe(self, request: Request, node: int, seconds: float) -> Call[Failure | None]:
        """Checks that a node responds at all, before it gets a write that cannot be repeated at
        another one (docs/decisions/0062).
        """
        if len(self.urls) == 1:
            return None
        probe = Request("GET", "/healthz")
        response = yield Send(
            self.prepare(probe.again() if "Connection" in request.headers else probe, node, seconds)
        )
        failure = (
            Failure.of(response)
            if isinstance(response, httpx.RequestError) or response.is_server_error
            else None
        )
        return failure and Failure(failure.error)

    def doubted(self, request: Request, node: int) -> set[str]:
        """Returns the keyspaces of a read that have forgotten writes which the region of a node may
        lack.
        """
        if (
            not self.regions.are_named
            or request.is_write
            or request.is_for_write
            or request.parameters.get("level") == "each"
        ):
            return set()
        doubted = self.regions.doubted_in(self.regions.serving(node))
        addresses = (
            [item["at"] for item in decode_json(request.body)]
            if doubted and request.path == "batch"
            else [request.address]
        )
        return doubted & {address.split("/")[0] for address in addresses}

    def attempt_at_each(
        self, request: Request, node: int, seconds: float, read: Callable[[Any], T]
    ) -> Call[T | Failure]:
        """Sends a read of `doubted` keyspaces to all regions. If that is impossible, it fails with
        `stale` once.
        """

        def read_all(document: Any) -> T | Failure:
            refused = (
                [one for one in document if one.get("code") in TOO_HIGH]
                if request.path == "batch"
                else []
            )
            return Failure(error_of(refused[0])) if refused else read(document)

        keyspaces, raised = (
            self.doubted(request, node),
            replace(request, parameters={**request.parameters, "level": "each"}),
        )
        result: T | Failure = yield from self.attempt(raised, node, seconds, read_all)
        if not isinstance(result, Failure):
            self.regions.confirm(keyspaces)
        elif result.error.code in TOO_HIGH:
            self.regions.waive(keyspaces, self.regions.serving(node))
            return Failure(ShoalError("stale", STALE))
        return result

    def carry(
        self, scan: Request, node: int, seconds: float, deadline: float
    ) -> Call[Failure | None]:
        """Brings the client's writes to the region of a scan or a query, by reading their keys
        there.

        Those that cannot be fetched fail it once, or the last writes to a lost region would stop
        all queries.
        """
        region = self.regions.serving(node)
        missing, stale = (
            self.regions.missing_in(region, scan.address, bool(scan.parameters.get("below"))),
            [],
        )
        while missing:
            if (seconds := min(seconds, deadline - time.monotonic())) <= 0:
                return Failure(
                    ShoalError(
                        "timeout",
                        "this client's writes are still being fetched from another region; try again",
                    )
                )
            sent, missing, count_before = (
                missing[:CARRIED_KEYS_MAX],
                missing[CARRIED_KEYS_MAX:],
                len(missing),
            )
            body = encode_json(
                [{"at": at, "get": True, "context": own.context} for at, own in sent]
            )
            batch = Request("POST", "batch", {"level": "local"}, scan.headers, body)
            errors = yield from self.attempt(
                batch,
                node,
                seconds,
                lambda results: [error_of(one) if "code" in one else None for one in results],
            )
            if isinstance(errors, Failure):
                return errors
            for (at, own), error in zip(sent, errors):
                if error and error.code in ("stale", "context_lost"):
                    stale.append(own)
                elif error and (is_retryable(error) or error.code == "limit"):
                    missing.append((at, own))
                    if len(missing) == count_before:
                        return Failure(error)
                else:
                    own.regions.add(region)
        for own in stale:
            own.regions.add(region)
        return Failure(ShoalError("stale", STALE)) if stale else None

    def attempt(
        self, request: Request, node: int, seconds: float, read: Callable[[Any], T]
    ) -> Call[T | Failure]:
        """Sends a request once. `read` gets the JSON of a success or of `not_found`; if it fails,
        the response is not Shoal's.
        """
        if request.path.startswith(("data/", "query/", "batch", "transaction")):
            request = replace(
                request,
                parameters={
                    **request.parameters,
                    "timeout_ms": max(1, int(seconds * NODE_PART * 1000)),
                },
            )
        response = yield Send(self.prepare(request, node, seconds))
        if isinstance(response, httpx.Response) and "Shoal-Region" in response.headers:
            self.regions.are_named = True
            self.regions.responded[node] = response.headers["Shoal-Region"]
        if (
            isinstance(response, httpx.Response)
            and response.is_success
            and request.is_without_result
        ):
            return read({}) if response.status_code == 204 else Failure.foreign(response)
        if failure := Failure.of(response):
            return failure
        if self.regions.are_named is None:
            self.regions.are_named = False
        try:
            document, region = (
                decode_json(response.content),
                response.headers.get("Shoal-Region", ""),
            )
            if request.path.startswith("query/") and not document["complete"]:
                return Failure(ShoalError("limit", "a row is too large to be read"))
            if self.regions.are_named and request.path == "batch":
                if all(one.get("code") in UNSERVED for one in document):
                    return Failure(error_of(document[0]))
                for item, one in zip(decode_json(request.body), document, strict=True):
                    self.regions.note(item["at"], one, request.is_write, region)
            if context := response.headers.get("Shoal-Context"):
                document = {**document, "context": context}
                self.regions.note(request.address, document, request.is_write, region)
                if request.method == "GET" and not request.parameters.get("r"):
                    self.regions.fetched(
                        request.address, request.headers.get("Shoal-Context"), region
                    )
            return read(
                {**document, "date": response.headers["Date"]} if request.wants_date else document
            )
        except MALFORMED:
            return Failure.foreign(response)

    def settings_of(self, path: str, deadline: float) -> Call[Json]:
        """Returns the settings of the keyspace that an address begins with."""
        name = path.split("/")[0]
        if self.settings.get(name, (0, {}))[0] <= time.monotonic():
            release = yield from hold(f"keyspaces/{name}", deadline)
            try:
                if self.settings.get(name, (0, {}))[0] <= time.monotonic():
                    keyspace = yield from self.request(
                        Request("GET", f"keyspaces/{name}"), deadline, Keyspace.of
                    )
                    self.settings[name] = (time.monotonic() + SETTINGS_SECONDS, keyspace.settings)
            finally:
                release()
        return self.settings[name][1]

    def write(self, request: Request, deadline: float) -> Call[Written]:
        """Numbers a write, and sends it until there is a verdict. The caller holds the lock of its
        path.
        """
        settings = yield from self.settings_of(request.path.removeprefix("data/"), deadline)
        if settings.get("consistent"):
            return Written.decided(
                (yield from self.decide(request, deadline, itemgetter("version"))), settings["n"]
            )
        if settings.get("ttl_max"):
            # An expiring keyspace takes no numbered writes.
            return (
                yield from self.request(
                    replace(request, repeat="counts_again"), deadline, Written.of
                )
            )
        try:
            return (yield from self.write_in_session(request, deadline))
        except ShoalError as error:
            # The key may lack the session's numbers, for example after a write with few acks.
            if error.code not in ("session_expired", "number_too_early"):
                raise
            self.session = None
            return (yield from self.write_in_session(request, deadline))

    def decide(self, request: Request, deadline: float, read: Callable[[Any], int]) -> Call[int]:
        """Sends a write to a consistent keyspace until there is a verdict. Its idempotency key
        makes it count once.
        """
        # A slot takes one write to a key at a time. A lock has one holder, so holders need not wait
        # for theirs.
        release = (
            _nothing
            if request.lease_seconds
            else (yield from hold(f"slot/{request.path}", deadline))
        )
        self.stamp = max(self.stamp + 1, time.time_ns() // 1000)
        idempotency_key = f"{self.holder_slot if request.lease_seconds else self.slot}:{self.stamp}"
        try:
            while True:
                attempt = replace(
                    request,
                    headers={**request.headers, "Shoal-Idempotency-Key": idempotency_key},
                    repeat="counts_once",
                )
                try:
                    return (
                        yield from self.request(attempt, deadline, lambda done: index(read(done)))
                    )
                except ShoalError as error:
                    if error.code != "idempotency_key_refused":
                        raise
                    idempotency_key = error.problem["idempotency_key"]
        finally:
            release()

    def write_in_session(self, request: Request, deadline: float) -> Call[Written]:
        """Sends a write with the next number of its key."""
        session = yield from self.session_for(request.path, deadline)
        last = session.numbers.get(request.path) or 0
        parameters = {
            name: str(value) for name, value in request.parameters.items() if value is not None
        }
        headers = {**request.headers, "Shoal-Session": f"{session.name}:{last + 1}"}
        # If the caller is cancelled, the number stays reserved.
        session.numbers[request.path] = None
        try:
            pending = PendingWrite(request.method, request.path, parameters, headers, request.body)
            written = yield from self.send(pending, deadline, may_be_stored=False)
        except ShoalError as error:
            session.numbers[request.path] = None if error.code == "unknown" else last
            raise
        # A crowded key does not record the number.
        session.numbers[request.path] = last if written.at_least_once else last + 1
        return written

    def send(self, write: PendingWrite, deadline: float, may_be_stored: bool) -> Call[Written]:
        """Sends a numbered write until there is a verdict."""
        request = Request(
            write.method, write.path, write.parameters, write.headers, write.body, "counts_once"
        )
        try:
            return (yield from self.request(request, deadline, Written.of, may_be_stored))
        except UnknownOutcome as error:
            raise UnknownOutcome(error.detail, write) from None

    def session_for(self, path: str, deadline: float) -> Call[Session]:
        """Returns a session that can write this key."""
        if (session := self.session) is None or not session.can_write(path):
            # Concurrent calls must agree on one session, because a key remembers only 200.
            release = yield from hold("sessions", deadline)
            if (session := self.session) is None or not session.can_write(path):
                name = yield from self.request(
                    Request("POST", "sessions"), deadline, itemgetter("session")
                )
                session = self.session = Session(name, time.time())
            release()
        return session


@dataclass(frozen=True)
class Failure:
    """The end of an attempt that has not succeeded."""

    error: ShoalError
    may_have_happened: bool = False
    pause_seconds: float = 0

    @staticmethod
    def of(response: httpx.Response | httpx.RequestError) -> Failure | None:
        """Returns the failure that a response stands for; `None` if it is a success, or says that a
        key is absent.
        """
        if isinstance(response, httpx.LocalProtocolError):
            return Failure(ShoalError("config", f"invalid request: {response}"))
        if isinstance(response, httpx.ConnectError) and "CERTIFICATE_VERIFY_FAILED" in str(
            response
        ):
            return Failure(
                ShoalError(
                    "untrusted",
                    f"{response}; use the URL that `shoal connect-info` prints, or pass the right `ca`",
                )
            )
        if isinstance(response, httpx.RequestError):
            is_unsent = isinstance(
                response,
                (httpx.ConnectError, httpx.ConnectTimeout, httpx.PoolTimeout, httpx.ProxyError),
            )
            code = (
                "timeout"
                if isinstance(response, httpx.TimeoutException) and not is_unsent
                else "connect"
            )
            return Failure(
                ShoalError(code, f"{response.request.url.netloc.decode()}: {response!r}"),
                not is_unsent,
            )
        content_type = response.headers.get("Content-Type", "")
        if response.is_success and content_type.startswith("application/json"):
            return None
        if not content_type.startswith("application/problem+json"):
            return Failure.foreign(response)
        try:
            error = error_of(response.json())
            if error.code == "not_found" and response.request.method == "GET":
                return None
            return Failure(
                error, error.code == "unknown", error.problem.get("retry_after_ms", 0) / 1000
            )
        except MALFORMED:
            return Failure.foreign(response)

    @staticmethod
    def foreign(response: httpx.Response) -> Failure:
        """Returns the failure for a response of another program. A proxy may have passed the
        request on.
        """
        detail = f"{response.request.url.netloc.decode()}: the response {response.status_code} is not from a node of Shoal"
        return Failure(ShoalError("protocol", detail), True)


def error_of(problem: Json) -> ShoalError:
    """Returns the error for a problem of the API."""
    if not re.fullmatch("[a-z_]+", problem["code"]):
        raise ValueError("not an error code")
    error = (
        UnknownOutcome(problem["detail"])
        if problem["code"] == "unknown"
        else ShoalError(problem["code"], problem["detail"])
    )
    error.problem = problem
    return error


def _nothing() -> None:
    """Stands for the release of a lock that was not taken."""
