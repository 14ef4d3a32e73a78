"""Decides when a call on keys may begin its work. This module does no I/O.

    waiting for its keys --> waiting for a place --> admitted

Order: each key has a queue of the calls that write it. A call enters the queues of all its keys at
once, and goes on when it is first in all of them. So all queues agree on the order, and there is no
deadlock.
Bursts: each keyspace has a limited number of *places*. If all calls of a burst began at once, each
would make its first request before any made its last, and none would end in time.
Invariant: a call that waits for a key holds no place, so a busy key delays no other one.
Units: seconds on the monotonic clock. Source: docs/design/requests.md#bursts-and-order.
"""

from __future__ import annotations

import threading
import time
from collections import OrderedDict
from collections.abc import Callable, Sequence

from ._calls import Admit, Call, never_sent
from ._errors import ShoalError

#: Two full batches, which is the bound of the attempts in flight, too. A call with a further place
#: would only wait for those, at a higher cost than here.
PLACES_COUNT = 128
#: The weight of the latest call in the usual duration.
LATEST_WEIGHT = 1 / 16
#: A call that has waited begins only if it has this many usual durations left, or half of its time.
DURATIONS_LEFT_MIN = 2


class Admission:
    """The queues of one client. Threads and event loops can share them."""

    def __init__(self, timeout: float) -> None:
        self._timeout = timeout
        self._mutex = threading.RLock()
        #: The queue of each path that is being written. Most have no followers.
        self._first: dict[str, AdmissionTicket] = {}
        self._followers: dict[str, OrderedDict[AdmissionTicket, None]] = {}
        #: By keyspace, while one of its places is taken.
        self._places: dict[str, Places] = {}
        #: The keyspaces in which a waiting call may find a place.
        self._changed: set[str] = set()

    def admit(
        self,
        paths: Sequence[str],
        written: Sequence[str],
        when_busy: Callable[[], ShoalError] = never_sent,
    ) -> Call[AdmissionTicket]:
        """Waits until a call on these keys may begin. It stays admitted to its end, or until it
        releases the ticket. `when_busy` makes the error if earlier writes keep its keys to the end.
        """
        keyspace = paths[0].partition("/")[0] if paths else ""
        keys = tuple(dict.fromkeys(written))
        ticket = AdmissionTicket(self, keyspace, keys, time.monotonic() + self._timeout)
        yield Admit(ticket)
        if not ticket.is_granted:
            raise when_busy() if ticket.has_waited_for_keys else never_sent()
        return ticket

    def enqueue(self, ticket: AdmissionTicket) -> None:
        with self._mutex:
            for key in ticket.keys:
                if self._first.setdefault(key, ticket) is not ticket:
                    self._followers.setdefault(key, OrderedDict())[ticket] = None
                    ticket.busy_keys_count += 1
                    ticket.has_waited_for_keys = True
            if not ticket.has_waited_for_keys:
                self._wait_for_place(ticket)
            self._admit_waiting()

    def leave(self, ticket: AdmissionTicket, *, keeps_keys: bool) -> None:
        with self._mutex:
            if not keeps_keys:
                self._leave_keys(ticket)
            if places := self._places.get(ticket.keyspace):
                places.remove(ticket)
                self._changed.add(ticket.keyspace)
            self._admit_waiting()

    def give_up_waiting(self, ticket: AdmissionTicket) -> None:
        with self._mutex:
            if not ticket.is_granted:
                self.leave(ticket, keeps_keys=False)

    def _wait_for_place(self, ticket: AdmissionTicket) -> None:
        places = self._places.get(ticket.keyspace)
        if places is None:
            places = self._places[ticket.keyspace] = Places()
        places.waiting[ticket] = None
        self._changed.add(ticket.keyspace)

    def _admit_waiting(self) -> None:
        admitted = []
        while self._changed:
            keyspace = self._changed.pop()
            places = self._places.get(keyspace)
            if places is None:
                continue

            while places.waiting and len(places.taken) < PLACES_COUNT:
                ticket, _ = places.waiting.popitem(last=False)
                now = time.monotonic()
                needed = min(DURATIONS_LEFT_MIN * places.usual_seconds, self._timeout / 2)
                if ticket.deadline - now >= needed:
                    places.taken[ticket] = now
                    ticket.is_granted = True
                    admitted.append(ticket)
                else:
                    # A late call would only end with an unknown outcome, and make the next one
                    # late, too. It leaves the queues, and fails at its deadline.
                    self._leave_keys(ticket)
            if not places.taken:
                del self._places[keyspace]

        # After the loop, because the ticket of a closed event loop is released when it is woken.
        for ticket in admitted:
            if wake := ticket.wake:
                wake()

    def _leave_keys(self, ticket: AdmissionTicket) -> None:
        for key in ticket.keys:
            followers = self._followers.get(key)
            if self._first.get(key) is not ticket:
                if followers:
                    followers.pop(ticket, None)
            elif followers:
                successor, _ = followers.popitem(last=False)
                self._first[key] = successor
                successor.busy_keys_count -= 1
                if successor.busy_keys_count == 0:
                    self._wait_for_place(successor)
            else:
                del self._first[key]
                self._followers.pop(key, None)


class Places:
    """The places of one keyspace."""

    __slots__ = ("taken", "usual_seconds", "waiting")

    def __init__(self) -> None:
        #: When each call has got its place.
        self.taken: dict[AdmissionTicket, float] = {}
        self.waiting: OrderedDict[AdmissionTicket, None] = OrderedDict()
        #: How long calls have lately kept their places.
        self.usual_seconds = 0.0

    def remove(self, ticket: AdmissionTicket) -> None:
        admitted_at = self.taken.pop(ticket, None)
        if admitted_at is None:
            self.waiting.pop(ticket, None)
        else:
            seconds = time.monotonic() - admitted_at
            self.usual_seconds += LATEST_WEIGHT * (seconds - self.usual_seconds)


class AdmissionTicket:
    """One call in the queues."""

    __slots__ = (
        "_admission",
        "busy_keys_count",
        "deadline",
        "has_waited_for_keys",
        "is_granted",
        "keys",
        "keyspace",
        "wake",
    )

    def __init__(
        self, admission: Admission, keyspace: str, keys: tuple[str, ...], deadline: float
    ) -> None:
        self._admission = admission
        self.keyspace = keyspace
        self.keys = keys
        #: That of the call. It can move while the ticket waits (`_arrivals`).
        self.deadline = deadline
        #: The number of its keys for which an earlier call is ahead.
        self.busy_keys_count = 0
        self.has_waited_for_keys = False
        self.is_granted = False
        #: Called from any thread after a grant. Set it, and then check `is_granted` again.
        self.wake: Callable[[], object] | None = None

    def enqueue(self) -> None:
        self._admission.enqueue(self)

    def give_up_waiting(self) -> None:
        """Leaves the queues unless the ticket is granted. `is_granted` then no longer changes."""
        self._admission.give_up_waiting(self)

    def leave_place(self) -> None:
        """Lets another call begin. Later writes of the same keys still wait."""
        self._admission.leave(self, keeps_keys=True)

    def release(self) -> None:
        """Ends the wait or the work. Further calls do nothing."""
        self._admission.leave(self, keeps_keys=False)


def leave_places(held: Sequence[object]) -> None:
    """Performs `LeavePlace` for a call that holds these tickets."""
    for ticket in held:
        if isinstance(ticket, AdmissionTicket):
            ticket.leave_place()
