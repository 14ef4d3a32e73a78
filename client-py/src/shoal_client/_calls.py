"""Calls and their steps. No call does I/O, so both clients share all of them.

Shape: a *call* is a generator. It yields steps, and the client performs each one and sends its
result back.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Generator, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, TypeVar

from ._errors import ShoalError

if TYPE_CHECKING:
    from ._admission import AdmissionTicket
    from ._cluster.attempt import Attempt
    from ._local_turns import TurnTicket

T = TypeVar("T")


@dataclass(slots=True)
class Wait:
    """A step: send those of these attempts that are new. Then wait until one of them has an
    outcome, but not beyond a time on the monotonic clock.
    """

    attempts: Sequence[Attempt]
    until: float


@dataclass(slots=True)
class Sleep:
    """A step: wait."""

    seconds: float


@dataclass(slots=True)
class Lock:
    """A step: wait until fewer than `count` calls hold this name.

    Its result is a function that releases the name before the call ends; `None` if the time was up.
    """

    name: str
    seconds: float
    count: int = 1


@dataclass(slots=True)
class Admit:
    """A step: queue a ticket, and wait until it is granted or its deadline has come. The client
    releases it at the end of the call.
    """

    ticket: AdmissionTicket


@dataclass(slots=True)
class LeavePlace:
    """A step: let another call begin in the place of this one, if it has one."""


@dataclass(slots=True)
class WaitForTurn:
    """A step: wait until a ticket is granted or the time is up. The ticket keeps its place."""

    ticket: TurnTicket
    seconds: float


@dataclass(slots=True)
class Start:
    """A step: begin another call, and do not wait for it. Its result is the thread or the task."""

    call: Call[None]


@dataclass(slots=True)
class Join:
    """A step: wait for the end of a call, by the result of its `Start`."""

    started: Any


@dataclass(slots=True)
class Await:
    """A step: wait for the result of the application's coroutine."""

    awaitable: Awaitable[Any]


Step = Wait | Sleep | Lock | Admit | LeavePlace | WaitForTurn | Start | Join | Await
Call = Generator[Step, Any, T]


def hold(name: str, deadline: float, count: int = 1) -> Call[Callable[[], None]]:
    """Waits for a lock, and returns the function that releases it."""
    release: Callable[[], None] | None = yield Lock(name, deadline - time.monotonic(), count)
    if release is None:
        raise never_sent()
    return release


def never_sent() -> ShoalError:
    """Returns the error of a call whose time has ended before it could begin."""
    return ShoalError(
        "timeout",
        "the call was never sent: timed out waiting for earlier calls; "
        "raise `timeout`, or make fewer calls at once",
    )
