"""The two clients. They perform the steps of calls: one blocks, and the other awaits."""

from __future__ import annotations

import asyncio
import math
import os
import sys
import threading
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Generator, Sequence
from contextlib import ExitStack, aclosing, asynccontextmanager, closing, contextmanager, suppress
from queue import Empty, SimpleQueue
from typing import Any, TypeVar, cast
from weakref import WeakValueDictionary, finalize

import httpx

from ._calls import Await, Call, Cluster, Send, Sleep, Start, Step
from ._connections import AsyncConnections, Connections, pool_options
from ._data import Address, Change
from ._errors import ShoalError
from ._files import AsyncFiles, Files
from ._lease import Lease
from ._methods import Methods
from ._transaction import AsyncTransaction, Transaction, transact
from ._watch import Watch, is_stream

T = TypeVar("T")


class Client(Methods):
    """A client of the cluster with the `shoal://` URL that `shoal connect-info` prints. Threads can
    share it.

    `timeout` is the longest duration of a call in seconds, retries included.

    If the URLs lead to several regions, the client uses `region`, or else the nearest one that
    stores the keyspace. It moves to the next one when that fails, unless `failover` is false, and
    returns after a healthy minute.

    `urls` can also name nodes or proxies, as in `"https://n1:7400,https://n2:7400"`. The rest
    applies only to such URLs. `ca` is the file that `shoal connect-info --ca` prints.
    The proxies of the environment are used, except for loopback addresses and for `http://` with a
    token. A `transport` replaces the client's own connections; it must not limit their number,
    because each watch keeps one.
    """

    def __init__(
        self,
        urls: str | Sequence[str],
        *,
        token: str | None = None,
        ca: str | os.PathLike[str] | None = None,
        timeout: float = 10,
        region: str | None = None,
        failover: bool = True,
        transport: httpx.BaseTransport | None = None,
    ) -> None:
        self._cluster = Cluster(urls, token, timeout, region, failover)
        self._options = pool_options(self._cluster, ca, transport)
        self._open()

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Waits for the locks that are being released, and closes the connections."""
        self._follow_fork()
        _join_releases(self._keepers)
        self._http.close()

    def files(self, path: Address | str) -> Files:
        """Returns the files that are stored in the collection `KEYSPACE/COLLECTION`."""
        return Files(self._cluster, self._run, path)

    def transaction(self, function: Callable[[Transaction], T]) -> T:
        """Calls `function`, commits its writes if no key that it has read has changed, and returns
        its result.

        Otherwise it calls `function` again, so that must have no other effects. If `function`
        raises, nothing is written. Raises as `commit` does. The client's `timeout` applies to each
        request, and ends the repetitions with `conflict`.
        """
        return cast(
            T,
            self._run(
                transact(
                    lambda: Transaction(self._cluster, self._run),
                    function,
                    self._cluster.deadline(),
                )
            ),
        )

    def watch(
        self,
        address: Address | str,
        *,
        position: str | None = None,
        below: bool = False,
        initial: bool = True,
    ) -> Generator[Change, None, None]:
        """Yields the content of a collection or a keyspace, and then every change.

        `below` includes the collections below the named one. With `initial=False`, a new watch
        skips the content, and begins with `caught_up`. The content still follows `restarted`.

        Store `change.position` after the work for a change, and pass it as `position` to continue
        there; the last changes may come again. The watch leaves a node that stops, hangs or is cut
        off. It raises the reason if no node has served it for `timeout` seconds, `keyspace_gone` if
        the keyspace is dropped, and `limit` if no node has capacity for another watch.
        """
        watch = Watch(self._cluster, f"data/{Address.path_of(address)}/", position, below, initial)
        self._run(self._cluster.locate(watch.address, self._cluster.deadline()))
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
        self,
        address: Address | str,
        *,
        seconds: float = 10,
        holder: Any = None,
        wait: float = math.inf,
        on_lost: Callable[[], object] | None = None,
    ) -> Generator[Lease, None, None]:
        """Holds a lock in a consistent keyspace during a `with` block. A thread renews its lease of
        `seconds`.

        Readers of the key see the JSON value `holder`. Raises `held` if the lock is still taken
        after `wait` seconds, and `not_held` at the end of the block if the lease was lost. Another
        thread then calls `on_lost`: at once if a node refuses a renewal, and a tenth of the lease
        before its end if none succeeds. A `KeyboardInterrupt` at any point releases the lock.
        """
        self._follow_fork()
        lease, pid = Lease(self._cluster, address, seconds, on_lost), os.getpid()
        # A signal can leave a `threading.Event` locked, but not these queues.
        acquired, left, released = (SimpleQueue[None]() for _ in range(3))

        def perform(step: Step, held: ExitStack) -> Any:
            with suppress(Empty):
                return (
                    left.get(timeout=step.seconds)
                    if isinstance(step, Sleep)
                    else self._perform(step, held)
                )

        def keep() -> None:
            self._keepers[lease] = threading.current_thread()
            try:
                self._run(lease._keep(holder, wait, lambda: acquired.put(None)), perform)
            finally:
                del self._keepers[lease]
                released.put(None)

        try:
            threading.Thread(target=keep, daemon=True).start()
            acquired.get()
            lease._check()
            yield lease
        finally:
            # Python handles signals only around calls and in loops, so nothing may precede these
            # two lines.
            lease._is_left = True
            left.put(None)
            # The keeper does not run in a forked child, or while the interpreter ends.
            if lease.fence and os.getpid() == pid and not sys.is_finalizing():
                with suppress(Empty):
                    released.get(timeout=self._cluster.timeout)
        lease._check()

    def _open(self) -> None:
        self._http = Connections(self._options, self._cluster.pin)
        self._keepers: dict[Lease, threading.Thread] = {}
        # This also runs when the program exits without `close`.
        finalize(self, _join_releases, self._keepers)
        self._locks: WeakValueDictionary[str, threading.Semaphore] = WeakValueDictionary()
        self._locks_lock = threading.Lock()
        self._pid = os.getpid()
        self._cluster.restart()

    def _follow_fork(self) -> None:
        """Gives a child process its own connections and session. With those of its parent, its
        writes would count as repetitions.
        """
        if self._pid != os.getpid():
            self._open()

    def _run(self, call: Call[T], perform: Callable[[Step, ExitStack], Any] | None = None) -> T:
        self._follow_fork()
        with ExitStack() as held:
            resume: Callable[[Any], Step] = call.send
            result = None
            while True:
                try:
                    step = resume(result)
                except StopIteration as end:
                    return end.value  # type: ignore[no-any-return]
                try:
                    resume, result = call.send, (perform or self._perform)(step, held)
                except Exception as error:
                    resume, result = call.throw, error

    def _perform(self, step: Step, held: ExitStack) -> Any:
        if isinstance(step, Sleep):
            return time.sleep(step.seconds)
        if isinstance(step, Await):
            raise ShoalError("config", "an `async def` function needs an AsyncClient")
        if isinstance(step, Start):
            return threading.Thread(target=self._run, args=[step.call], daemon=True).start()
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
        region: str | None = None,
        failover: bool = True,
        transport: httpx.AsyncBaseTransport | None = None,
    ) -> None:
        self._cluster = Cluster(urls, token, timeout, region, failover)
        self._options = pool_options(self._cluster, ca, transport)
        self._pid = os.getpid()
        self._loop: asyncio.AbstractEventLoop | None = None

    async def __aenter__(self) -> AsyncClient:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Waits for the locks that are being released, and closes the connections."""
        self._follow_loop()
        if releases := [keeper for lease, keeper in self._keepers.items() if lease._is_left]:
            await asyncio.wait(releases)
        for task in self._started:
            task.cancel()
        await self._http.aclose()

    def files(self, path: Address | str) -> AsyncFiles:
        """The same as `Client.files`."""
        return AsyncFiles(self._cluster, self._run, path)

    async def transaction(self, function: Callable[[AsyncTransaction], Awaitable[T]]) -> T:
        """The same as `Client.transaction`, for an `async def` function."""
        return cast(
            T,
            await self._run(
                transact(
                    lambda: AsyncTransaction(self._cluster, self._run),
                    function,
                    self._cluster.deadline(),
                )
            ),
        )

    async def watch(
        self,
        address: Address | str,
        *,
        position: str | None = None,
        below: bool = False,
        initial: bool = True,
    ) -> AsyncGenerator[Change, None]:
        """The same as `Client.watch`, for `async for`."""
        watch = Watch(self._cluster, f"data/{Address.path_of(address)}/", position, below, initial)
        await self._run(self._cluster.locate(watch.address, self._cluster.deadline()))
        while True:
            self._follow_loop()
            try:
                async with aclosing(
                    await self._http.send(watch.request(), stream=True)
                ) as response:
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
        self,
        address: Address | str,
        *,
        seconds: float = 10,
        holder: Any = None,
        wait: float = math.inf,
        on_lost: Callable[[], object] | None = None,
    ) -> AsyncGenerator[Lease, None]:
        """The same as `Client.lock`, for `async with`. A task renews the lease, so the block must
        not block the event loop.

        A cancellation at any point releases the lock. `on_lost` runs in the event loop; it can be
        the `cancel` of the holder's task.
        """
        self._follow_loop()
        lease, task, keepers = (
            Lease(self._cluster, address, seconds, on_lost),
            asyncio.current_task(),
            self._keepers,
        )
        acquired, left = asyncio.Event(), asyncio.Event()

        def leave(_: object = None) -> None:
            lease._is_left = True
            left.set()

        async def perform(step: Step, held: ExitStack) -> Any:
            while True:
                try:
                    return await (
                        _wait(left, step.seconds)
                        if isinstance(step, Sleep)
                        else self._perform(step, held)
                    )
                except asyncio.CancelledError:
                    # `asyncio.run` cancels all tasks at its end, and waits for them. The keeper
                    # must outlive the holder's task.
                    if task:
                        task.add_done_callback(leave)
                    if isinstance(step, Sleep):
                        return None

        def end(_: object) -> None:
            del keepers[lease]
            acquired.set()

        keeper = keepers[lease] = asyncio.create_task(
            self._run(lease._keep(holder, wait, acquired.set), perform)
        )
        try:
            keeper.add_done_callback(end)
            await acquired.wait()
            if keeper.cancelled():
                raise asyncio.CancelledError
            lease._check()
            yield lease
        finally:
            leave()
            if lease.fence:
                await asyncio.wait([keeper])
        lease._check()

    def _follow_loop(self) -> None:
        """Gives each event loop its own connections, and a child process also its own session."""
        if self._pid != os.getpid():
            self._pid, self._loop = os.getpid(), None
            self._cluster.restart()
        if self._loop is not asyncio.get_running_loop():
            self._http = AsyncConnections(self._options, self._cluster.pin)
            self._loop = asyncio.get_running_loop()
            self._keepers: dict[Lease, asyncio.Task[None]] = {}
            self._started: set[asyncio.Task[None]] = set()
            self._locks: WeakValueDictionary[str, asyncio.Semaphore] = WeakValueDictionary()

    async def _run(
        self, call: Call[T], perform: Callable[[Step, ExitStack], Any] | None = None
    ) -> T:
        self._follow_loop()
        with ExitStack() as held:
            resume: Callable[[Any], Step] = call.send
            result = None
            while True:
                try:
                    step = resume(result)
                except StopIteration as end:
                    return end.value  # type: ignore[no-any-return]
                try:
                    resume, result = call.send, await (perform or self._perform)(step, held)
                except Exception as error:
                    resume, result = call.throw, error

    async def _perform(self, step: Step, held: ExitStack) -> Any:
        if isinstance(step, Sleep):
            return await asyncio.sleep(step.seconds)
        if isinstance(step, Await):
            return await step.awaitable
        if isinstance(step, Start):
            self._started.add(task := asyncio.create_task(self._run(step.call)))
            return task.add_done_callback(self._started.discard)
        if isinstance(step, Send):
            try:
                return await self._http.send(step.request)
            except httpx.RequestError as error:
                return error
        # Calls wait in order, and each holds a lock until its deadline at most. So this wait is
        # bounded by the timeout.
        lock = self._locks.setdefault(step.name, asyncio.Semaphore(step.count))
        await lock.acquire()
        return _release(lock, held)


async def _wait(event: asyncio.Event, seconds: float) -> None:
    """Waits until the event is set or the time is up, and clears it."""
    timer = asyncio.get_running_loop().call_later(seconds, event.set)
    try:
        await event.wait()
        event.clear()
    finally:
        timer.cancel()


def _join_releases(keepers: dict[Lease, threading.Thread]) -> None:
    for lease, keeper in keepers.copy().items():
        if lease._is_left:
            keeper.join()


def _release(lock: threading.Semaphore | asyncio.Semaphore, held: ExitStack) -> Callable[[], None]:
    """Returns a function that releases a lock once. `held` calls it at the end of the call."""
    once = held.enter_context(ExitStack())
    once.callback(lock.release)
    return once.close
