"""The two clients. They perform the steps of calls: one blocks, and the other awaits."""

from __future__ import annotations

import asyncio
import math
import os
import ssl
import threading
import time
from collections.abc import AsyncGenerator, Callable, Generator, Sequence
from contextlib import ExitStack, aclosing, asynccontextmanager, closing, contextmanager
from typing import Any, TypeVar
from weakref import WeakValueDictionary

import httpx

from ._calls import Call, Cluster, Lock, Send, Sleep
from ._data import Address, Change, Entry
from ._lease import Lease
from ._methods import Methods
from ._watch import Watch, is_stream

T = TypeVar("T")

#: Most rows that one request of a scan asks for.
PAGE_ROWS = 1000


class Client(Methods):
    """A client of the nodes at `urls`, such as `"http://n1:7400,http://n2:7400"`. Threads can share it.

    `ca` is the file that `shoal connect-info --ca` prints. `timeout` is the longest duration of a call in seconds, retries included.
    """

    def __init__(
        self,
        urls: str | Sequence[str],
        *,
        token: str | None = None,
        ca: str | os.PathLike[str] | None = None,
        timeout: float = 10,
        transport: httpx.BaseTransport | None = None,
    ) -> None:
        self._cluster = Cluster(urls, token, timeout)
        self._options: dict[str, Any] = {"verify": ssl.create_default_context(cafile=ca), "transport": transport}
        self._open()

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Closes the connections."""
        self._follow_fork()
        self._http.close()

    def scan(self, address: Address | str, *, prefix: str | None = None, reverse: bool = False) -> Generator[Entry, None, None]:
        """Yields the keys of a collection in order, or those of a keyspace in no particular order."""
        parameters: dict[str, Any] = {"prefix": prefix, "reverse": reverse or None, "limit": PAGE_ROWS}
        while parameters.get("cursor", True):
            entries, parameters["cursor"] = self._run(self._page(address, parameters))
            yield from entries

    def watch(self, address: Address | str) -> Generator[Change, None, None]:
        """Yields the content of a collection or a keyspace, and then every change.

        It continues at another node when its own stops, and after about two minutes if its own stands still.
        """
        watch = Watch(self._cluster, f"data/{Address.path_of(address)}/")
        while True:
            self._follow_fork()
            try:
                with closing(self._http.send(watch.request(), stream=True)) as response:
                    if is_stream(response):
                        for chunk in response.iter_bytes():
                            yield from watch.read(chunk)
                    else:
                        response.read()
                        time.sleep(watch.pause_after(response))
            except httpx.RequestError as error:
                time.sleep(watch.pause_after(error))

    @contextmanager
    def lock(
        self, address: Address | str, *, seconds: float = 10, holder: Any = None, wait: float = math.inf
    ) -> Generator[Lease, None, None]:
        """Holds a lock in a consistent keyspace during a `with` block. A thread renews its lease of `seconds`.

        Readers of the key see the JSON value `holder`. Raises `held` if the lock is still taken after `wait` seconds, and `not_held`
        at the end of the block if the lease was lost.
        """
        lease, give_up_at, has_ended = Lease(self._cluster, address, seconds), time.monotonic() + wait, threading.Event()
        while not self._run(lease._acquire(holder, give_up_at)):
            pass

        def renew() -> None:
            while not has_ended.wait(lease._renewal_in()) and lease.is_held:
                self._run(lease._renew())

        renewal = threading.Thread(target=renew, daemon=True)
        renewal.start()
        pid = os.getpid()
        try:
            yield lease
        finally:
            # A forked child leaves the block, too, and must not release the lock of its parent.
            if os.getpid() == pid:
                has_ended.set()
                renewal.join()
                was_held = self._run(lease._release())
        if os.getpid() == pid and not was_held:
            raise lease._lost()

    def _open(self) -> None:
        self._http = httpx.Client(**self._options)
        self._locks: WeakValueDictionary[str, threading.Semaphore] = WeakValueDictionary()
        self._locks_lock = threading.Lock()
        self._pid = os.getpid()
        self._cluster.restart()

    def _follow_fork(self) -> None:
        """Gives a child process its own connections and session. With those of its parent, its writes would count as repetitions."""
        if self._pid != os.getpid():
            self._open()

    def _run(self, call: Call[T]) -> T:
        self._follow_fork()
        with ExitStack() as held:
            result = None
            while True:
                try:
                    step = call.send(result)
                except StopIteration as end:
                    return end.value  # type: ignore[no-any-return]
                result = self._perform(step, held)

    def _perform(self, step: Send | Sleep | Lock, held: ExitStack) -> Any:
        if isinstance(step, Sleep):
            return time.sleep(step.seconds)
        if isinstance(step, Send):
            try:
                return self._http.send(step.request)
            except httpx.RequestError as error:
                return error
        with self._locks_lock:
            lock = self._locks.setdefault(step.name, threading.Semaphore(step.count))
        return _release(lock, held) if lock.acquire(timeout=max(step.seconds, 0)) else None


class AsyncClient(Methods):
    """The same as `Client`, for asyncio. The tasks of one event loop can share it."""

    _awaits = True

    def __init__(
        self,
        urls: str | Sequence[str],
        *,
        token: str | None = None,
        ca: str | os.PathLike[str] | None = None,
        timeout: float = 10,
        transport: httpx.AsyncBaseTransport | None = None,
    ) -> None:
        self._cluster = Cluster(urls, token, timeout)
        self._options: dict[str, Any] = {"verify": ssl.create_default_context(cafile=ca), "transport": transport}
        self._pid = os.getpid()
        self._loop: asyncio.AbstractEventLoop | None = None

    async def __aenter__(self) -> AsyncClient:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Closes the connections."""
        self._follow_loop()
        await self._http.aclose()

    async def scan(self, address: Address | str, *, prefix: str | None = None, reverse: bool = False) -> AsyncGenerator[Entry, None]:
        """Yields the keys of a collection in order, or those of a keyspace in no particular order."""
        parameters: dict[str, Any] = {"prefix": prefix, "reverse": reverse or None, "limit": PAGE_ROWS}
        while parameters.get("cursor", True):
            entries, parameters["cursor"] = await self._run(self._page(address, parameters))
            for entry in entries:
                yield entry

    async def watch(self, address: Address | str) -> AsyncGenerator[Change, None]:
        """Yields the content of a collection or a keyspace, and then every change.

        It continues at another node when its own stops, and after about two minutes if its own stands still.
        """
        watch = Watch(self._cluster, f"data/{Address.path_of(address)}/")
        while True:
            self._follow_loop()
            try:
                async with aclosing(await self._http.send(watch.request(), stream=True)) as response:
                    if is_stream(response):
                        async for chunk in response.aiter_bytes():
                            for change in watch.read(chunk):
                                yield change
                    else:
                        await response.aread()
                        await asyncio.sleep(watch.pause_after(response))
            except httpx.RequestError as error:
                await asyncio.sleep(watch.pause_after(error))

    @asynccontextmanager
    async def lock(
        self, address: Address | str, *, seconds: float = 10, holder: Any = None, wait: float = math.inf
    ) -> AsyncGenerator[Lease, None]:
        """The same as `Client.lock`, for `async with`. A task renews the lease, so the block must not block the event loop."""
        lease, give_up_at = Lease(self._cluster, address, seconds), time.monotonic() + wait
        while not await self._run(lease._acquire(holder, give_up_at)):
            pass

        async def renew() -> None:
            while await asyncio.sleep(lease._renewal_in(), True) and lease.is_held:
                await self._run(lease._renew())

        renewal = asyncio.create_task(renew())
        try:
            yield lease
        finally:
            renewal.cancel()
            was_held = await self._run(lease._release())
        if not was_held:
            raise lease._lost()

    def _follow_loop(self) -> None:
        """Gives each event loop its own connections, and a child process also its own session."""
        if self._pid != os.getpid():
            self._pid, self._loop = os.getpid(), None
            self._cluster.restart()
        if self._loop is not asyncio.get_running_loop():
            self._loop = asyncio.get_running_loop()
            self._http = httpx.AsyncClient(**self._options)
            self._locks: WeakValueDictionary[str, asyncio.Semaphore] = WeakValueDictionary()

    async def _run(self, call: Call[T]) -> T:
        self._follow_loop()
        with ExitStack() as held:
            result = None
            while True:
                try:
                    step = call.send(result)
                except StopIteration as end:
                    return end.value  # type: ignore[no-any-return]
                result = await self._perform(step, held)

    async def _perform(self, step: Send | Sleep | Lock, held: ExitStack) -> Any:
        if isinstance(step, Sleep):
            return await asyncio.sleep(step.seconds)
        if isinstance(step, Send):
            try:
                return await self._http.send(step.request)
            except httpx.RequestError as error:
                return error
        # Calls wait in order, and each ends at its deadline. So the earlier ones end before this one's time is up.
        lock = self._locks.setdefault(step.name, asyncio.Semaphore(step.count))
        await lock.acquire()
        return _release(lock, held)


def _release(lock: threading.Semaphore | asyncio.Semaphore, held: ExitStack) -> Callable[[], None]:
    """Returns a function that releases a lock once. `held` calls it at the end of the call."""
    once = held.enter_context(ExitStack())
    once.callback(lock.release)
    return once.close
