"""Makes writes count once: by their numbers in a session, or by idempotency keys.

The client numbers its writes to each key within a session, and the node recognizes a repeated
number. A key that records too many sessions is *crowded*, and takes further writes without theirs.
Consistent keyspaces use an idempotency key instead: the name of a *slot*, and a timestamp.
Source: docs/reference/http.md.
Invariant: a session's number is never used for two operations, because the second would be taken
for a repetition.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from operator import index, itemgetter
from typing import TYPE_CHECKING, Any

from .._calls import Call, hold
from .._data import Written
from .._errors import PendingWrite, ShoalError, UnknownOutcome
from .request import Request
from .retries import Retries
from .slots import Slots

if TYPE_CHECKING:
    from .cluster import Cluster

#: A session is replaced after this time, or when it has written this many keys. Nodes accept it for
#: at least two days.
SESSION_SECONDS = 24 * 3600
SESSION_KEYS_MAX = 65_536


@dataclass
class Session:
    """A session, with the number of its last write to each key. `None`: that write may be in
    flight, so the key needs another session.
    """

    name: str
    began: float
    numbers: dict[str, int | None] = field(default_factory=dict)
    #: The keys whose last write was made without the session. Their next one is not hedged.
    crowded: set[str] = field(default_factory=set)

    def can_write(self, path: str) -> bool:
        """Returns whether the next write to this key can be numbered."""
        is_young = 0 <= time.time() - self.began < SESSION_SECONDS
        has_room = len(self.numbers) < SESSION_KEYS_MAX
        return is_young and has_room and self.numbers.get(path, 0) is not None


class Writer:
    """The session and the sequence slots of one process. No other process may use them."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.restart()

    def restart(self) -> None:
        self.session: Session | None = None
        self._slot = secrets.token_hex(8)
        self._holder_slot = secrets.token_hex(8)
        self._stamp = 0
        self.commit_slots = Slots()

    def write(self, request: Request, deadline: float) -> Call[Written]:
        """Sends a write in the way of its keyspace, until there is a verdict. The caller holds the
        lock of its path.
        """
        settings = yield from self._cluster.settings_of(request.address, deadline)
        if settings.get("consistent"):
            hedged = replace(request, may_hedge=True)
            version = yield from self.decide(hedged, deadline, itemgetter("version"))
            return Written.decided(version, settings["n"])
        if settings.get("ttl_max"):
            # An expiring keyspace takes no numbered writes.
            unnumbered = replace(request, repeat="counts_again")
            return (yield from self._cluster.request(unnumbered, deadline, Written.of))

        try:
            return (yield from self._write_in_session(request, deadline))
        except ShoalError as error:
            # The key may lack the session's numbers, for example after a write with few acks.
            if error.code not in ("session_expired", "number_too_early"):
                raise
        self.session = None
        return (yield from self._write_in_session(request, deadline))

    def decide(self, request: Request, deadline: float, read: Callable[[Any], int]) -> Call[int]:
        """Sends a write to a consistent keyspace until there is a verdict. Its idempotency key
        makes it count once.
        """
        # A slot takes one write to a key at a time. A lock has one holder, so holders need not wait
        # for theirs.
        if request.lease_seconds:
            return (yield from self._decide_in(self._holder_slot, request, deadline, read))

        release = yield from hold(f"slot/{request.path}", deadline)
        try:
            return (yield from self._decide_in(self._slot, request, deadline, read))
        finally:
            release()

    def repeat(self, write: PendingWrite, deadline: float) -> Call[Written]:
        """Sends a numbered write again, after its outcome was unknown."""
        request = Request(
            write.method, write.path, write.parameters, write.headers, write.body, "counts_once"
        )
        retries = Retries(self._cluster, request, deadline, Written.of)
        retries.may_be_stored = True
        retries.was_hedged = "fallback" in write.parameters
        return _run_numbered(retries)

    def _decide_in(
        self, slot: str, request: Request, deadline: float, read: Callable[[Any], int]
    ) -> Call[int]:
        def read_integer(done: Any) -> int:
            return index(read(done))

        stamp = max(self._stamp + 1, time.time_ns() // 1000)
        self._stamp = stamp
        idempotency_key = f"{slot}:{stamp}"
        while True:
            headers = {**request.headers, "Shoal-Idempotency-Key": idempotency_key}
            keyed = replace(request, headers=headers, repeat="counts_once")
            try:
                return (yield from self._cluster.request(keyed, deadline, read_integer))
            except ShoalError as error:
                if error.code != "idempotency_key_refused":
                    raise
                # The timestamp was not accepted, so nothing was applied. The node names a key that
                # fits.
                idempotency_key = error.problem["idempotency_key"]

    def _write_in_session(self, request: Request, deadline: float) -> Call[Written]:
        """Sends a write with the next number of its key."""
        path = request.path
        session = yield from self._session_for(path, deadline)
        last = session.numbers.get(path) or 0
        headers = {**request.headers, "Shoal-Session": f"{session.name}:{last + 1}"}

        # Both attempts of a hedged write would count if a node made them without their session.
        may_hedge = path not in session.crowded
        parameters = (
            {**request.parameters, "fallback": "false"} if may_hedge else request.parameters
        )
        numbered = Request(
            request.method,
            path,
            parameters,
            headers,
            request.body,
            repeat="counts_once",
            may_hedge=may_hedge,
        )

        # If the caller is cancelled, the number stays reserved.
        session.numbers[path] = None
        try:
            written = yield from _run_numbered(
                Retries(self._cluster, numbered, deadline, Written.of)
            )
        except ShoalError as error:
            session.numbers[path] = None if error.code == "unknown" else last
            raise

        if written.at_least_once:
            # A crowded key does not record the number.
            session.numbers[path] = last
            session.crowded.add(path)
        else:
            session.numbers[path] = last + 1
            session.crowded.discard(path)
        return written

    def _session_for(self, path: str, deadline: float) -> Call[Session]:
        """Returns a session that can write this key."""
        session = self.session
        if session and session.can_write(path):
            return session

        # Concurrent calls must agree on one session, because a key remembers only 200.
        release = yield from hold("sessions", deadline)
        session = self.session
        if not (session and session.can_write(path)):
            request = Request("POST", "sessions", may_hedge=True)
            name = yield from self._cluster.request(request, deadline, itemgetter("session"))
            session = Session(name, time.time())
            self.session = session
        release()
        return session


def _run_numbered(retries: Retries[Written]) -> Call[Written]:
    """Sends a numbered write. An `UnknownOutcome` gets what `repeat` needs."""
    try:
        return (yield from retries.run())
    except UnknownOutcome as error:
        request = retries.request
        parameters = {
            name: str(value) for name, value in request.parameters.items() if value is not None
        }
        # Only a write that was hedged must never be made without its session.
        if not retries.was_hedged:
            parameters.pop("fallback", None)
        write = PendingWrite(
            request.method, request.path, parameters, request.headers, request.body
        )
        raise UnknownOutcome(error.detail, write) from None
