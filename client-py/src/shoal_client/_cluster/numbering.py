"""Chooses the session and the number of each write, so that a key sees few sessions.

A key remembers 200 sessions for about ten days, and is then *crowded*. A client cannot keep the
number of every key that it has written, so its session is replaced when it is full. But only the
keys that were written once go on to the next session. Those that are written again and again are
*kept* in theirs.
Invariant: a key never returns to a session that has forgotten its number, because the next write
would be taken for a repetition.
"""

from __future__ import annotations

import threading
import time
from dataclasses import dataclass, field

#: A session is used for this time. Nodes accept it for at least two days.
SESSION_SECONDS = 24 * 3600
#: A session takes no further keys when it has this many.
SESSION_KEYS_MAX = 65_536
#: Most keys that are kept in earlier sessions. Those that were idle for the longest time go first.
KEPT_KEYS_MAX = 65_536
#: The size of the filter of forgotten keys, 2 MiB. It is cleared when a quarter of it may be set.
FILTER_BITS = 1 << 24


@dataclass
class Session:
    """A session, with the number of its last write to each key."""

    name: str
    began: float
    numbers: dict[str, int] = field(default_factory=dict)
    #: The keys whose last write was made without the session.
    crowded: set[str] = field(default_factory=set)

    @property
    def is_young(self) -> bool:
        return 0 <= time.time() - self.began < SESSION_SECONDS

    def forget(self, path: str) -> None:
        self.numbers.pop(path, None)
        self.crowded.discard(path)


class KeyFilter:
    """A Bloom filter with one hash. It recognizes a key that is written only once in each session."""

    def __init__(self) -> None:
        self._bits = bytearray()
        self._count = 0

    def add(self, path: str) -> bool:
        """Adds a key. Returns whether it was probably added before."""
        if not self._bits or self._count >= FILTER_BITS // 4:
            self._bits = bytearray(FILTER_BITS // 8)
            self._count = 0
        at, bit = divmod(hash(path) % FILTER_BITS, 8)
        is_known = bool(self._bits[at] & 1 << bit)
        self._bits[at] |= 1 << bit
        self._count += 1
        return is_known


class Numbering:
    """The sessions of one process. Threads share it, but only one at a time writes to a key."""

    def __init__(self) -> None:
        #: The session of all keys that are not kept in an earlier one.
        self.session: Session | None = None
        self._kept: dict[str, Session] = {}
        self._forgotten = KeyFilter()
        # Garbage collection can end an abandoned call in a thread that holds the lock.
        self._lock = threading.RLock()

    def reserve(self, path: str) -> tuple[Session, int] | None:
        """Takes the next number of a key. Returns `None` if that needs a new session."""
        with self._lock:
            session = self._kept.pop(path, None)
            if session and session.is_young:
                self._kept[path] = session
            else:
                session = self._current_for(path)
            if session is None:
                return None
            number = session.numbers.get(path, 0) + 1
            session.numbers[path] = number
            return session, number

    def release(self, session: Session, path: str, number: int) -> None:
        """Gives back a number that the key has not recorded."""
        with self._lock:
            if path in session.numbers:
                session.numbers[path] = number - 1

    def leave(self, session: Session, path: str) -> None:
        """Moves a key to another session, because it cannot take the next number of this one."""
        with self._lock:
            if session is self.session:
                self._retire(session)
            self._kept.pop(path, None)
            session.forget(path)

    def _current_for(self, path: str) -> Session | None:
        session = self.session
        if session is None:
            return None
        has_room = path in session.numbers or len(session.numbers) < SESSION_KEYS_MAX
        if not session.is_young:
            self.session = None
        elif not has_room:
            self._retire(session)
        return self.session

    def _retire(self, session: Session) -> None:
        """Lets the current session go on only for the keys that are written repeatedly."""
        self.session = None
        for path, number in list(session.numbers.items()):
            if self._forgotten.add(path) or number > 1:
                self._kept[path] = session
            else:
                session.forget(path)

        for path in list(self._kept)[:-KEPT_KEYS_MAX]:
            self._kept.pop(path).forget(path)
