"""Tests conditional writes, locks and transactions against real nodes."""

import gc
import itertools
import multiprocessing
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import (
    ExitStack,
    suppress,
)

import httpx
from client_case import CLUSTER, BlockingCase, Lossy
from cluster import ROOT, TIMEOUT
from scripted import through

from shoal_client import (
    Client,
    Transaction,
)


class Consistent(BlockingCase):
    def test_a_burst_of_transactions_from_several_clients_counts_each_one(self) -> None:
        key = "core/turns/burst"
        with ExitStack() as stack, ThreadPoolExecutor(30) as pool:
            clients = [
                stack.enter_context(Client(CLUSTER.urls, token=CLUSTER.token, timeout=TIMEOUT))
                for _ in range(3)
            ]

            def increment(client: Client) -> None:
                client.transaction(lambda tx: tx.put(key, (tx.get(key) or 0) + 1))

            list(pool.map(increment, clients * 20))
        self.assertEqual(self.shoal.get(key).value, 60)

    def test_a_node_grants_a_turn_takes_it_with_a_commit_and_ends_it_on_request(self) -> None:
        key = "core/turns/granted"
        accepted: list[str] = []
        real = httpx.HTTPTransport()
        self.addCleanup(real.close)

        def forward(request: httpx.Request) -> httpx.Response:
            response = real.handle_request(request)
            if response.is_success:
                accepted.extend(re.findall('"(take|turn|end)":', request.content.decode()))
            return response

        def lose_once(*, writes_again: bool) -> None:
            runs = itertools.count()

            def function(tx: Transaction) -> None:
                tx.get(key)
                is_first = next(runs) == 0
                if is_first:
                    self.shoal.add(key, 1)
                if is_first or writes_again:
                    tx.put(key, 0)

            client.transaction(function)

        client = through(
            httpx.MockTransport(forward), Client(CLUSTER.urls, token=CLUSTER.token, timeout=TIMEOUT)
        )
        lose_once(writes_again=True)
        lose_once(writes_again=False)
        self.assertEqual(accepted, ["take", "turn", "take", "end"])

    def test_the_examples_of_transactions_run_although_responses_are_lost(self) -> None:
        losses = itertools.cycle([True, False])
        shoal = self.connect(transport=Lossy(lambda: next(losses)))
        exec(
            "".join(
                re.findall(
                    "```python\n(.*?)```",
                    (ROOT / "docs/guides/transactions.md").read_text(),
                    re.DOTALL,
                )
            ),
            {"shoal": shoal},
        )
        self.assertEqual([entry.value for entry in shoal.scan("core/accounts")], [35, 65])

    def test_a_consistent_key_refuses_writes_that_have_not_seen_its_value(self) -> None:
        key = "core/seen/key"
        absent = self.shoal.get(key)
        version = self.shoal.put(key, b"\xff", after=absent).version
        with self.failing("exists"):
            self.shoal.put(key, 2, after=absent)

        first = self.shoal.get(key)
        self.assertEqual((first.value, first.version), (b"\xff", version))
        self.shoal.put(key, 2, fence=5)
        with self.failing("changed"):
            self.shoal.delete(key, after=first)
        with self.failing("fenced"):
            self.shoal.delete(key, fence=4)
        self.shoal.delete(key, after=self.shoal.get(key))
        self.assertTrue(self.shoal.get(key).is_absent)

    def test_conditional_writes_count_once_if_their_responses_are_lost(self) -> None:
        losses = itertools.cycle([True, False])
        shoal = self.connect(transport=Lossy(lambda: next(losses)))
        shoal.create("core/lost/name", 1)
        self.assertEqual(
            [shoal.next("core/lost/ids", 2) for _ in range(2)], [range(1, 3), range(3, 5)]
        )

    def test_updates_and_locks_of_several_clients_exclude_each_other(self) -> None:
        def count(client: Client) -> None:
            client.update("core/counts/updated", lambda values: sum(values) + 1)
            with client.lock("core/counts/lock", seconds=TIMEOUT):
                client.put("core/counts/locked", (client.get("core/counts/locked").value or 0) + 1)

        with ThreadPoolExecutor(4) as pool:
            list(pool.map(count, [self.connect() for _ in range(4)]))
        self.assertEqual([entry.value for entry in self.shoal.scan("core/counts")], [4, 4])

    def test_the_error_of_a_block_is_not_replaced_by_the_loss_of_its_lock(self) -> None:
        with self.assertRaises(ValueError), self.shoal.lock("core/errors/key"):
            self.shoal.delete("core/errors/key")
            raise ValueError

    def test_a_lease_is_renewed_and_its_loss_is_reported(self) -> None:
        key = "core/leases/key"
        with self.failing("not_held"), self.shoal.lock(key, seconds=12) as lease:
            while self.shoal.get(key).version == lease.fence:
                pass
            self.shoal.delete(key)
            while lease.is_held:
                self.shoal.get(key)

    def test_an_interrupt_at_any_point_releases_the_lock(self) -> None:
        def interrupt(_frame: object, event: str, _argument: object) -> None:
            # These are the points at which Python handles signals.
            if event in ("call", "c_return") and next(points) == point:
                raise KeyboardInterrupt

        shoal = self.shoal
        for point in itertools.count():
            points = itertools.count()
            # An interrupted `Thread.start` can raise the second one.
            with suppress(KeyboardInterrupt, RuntimeError):
                try:
                    sys.setprofile(interrupt)
                    with shoal.lock(f"core/interrupted/{point}", seconds=86400):
                        pass
                finally:
                    sys.setprofile(None)
            if next(points) <= point:
                break
        gc.collect()
        shoal.close()
        self.assertEqual([entry.key for entry in self.connect().scan("core/interrupted")], [])

    def test_a_program_that_is_interrupted_while_it_acquires_releases_before_it_exits(self) -> None:
        program = f"""if True:
            import sys
            sys.path[:] = {sys.path}
            import httpx, scripted, shoal_client, signal, threading
            class Interrupting(httpx.HTTPTransport):
                def handle_request(self, request):
                    response = super().handle_request(request)
                    if b"acquire" in request.content and response.is_success:
                        signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
                        threading.main_thread().join({TIMEOUT})
                    return response
            signal.signal(signal.SIGINT, signal.default_int_handler)
            shoal = shoal_client.Client({CLUSTER.urls}, token={CLUSTER.token!r}, timeout={TIMEOUT})
            with scripted.through(Interrupting(), shoal).lock("core/exits/a", seconds=86400):
                pass"""
        self.assertIn(
            "KeyboardInterrupt",
            subprocess.run(
                [sys.executable, "-c", program], capture_output=True, text=True, check=False
            ).stderr,
        )
        self.assertTrue(self.shoal.get("core/exits/a").is_absent)

    def test_a_child_process_that_leaves_the_block_does_not_release_the_lock_of_its_parent(
        self,
    ) -> None:
        with ExitStack() as block:
            block.enter_context(self.shoal.lock("core/forks/lock", seconds=TIMEOUT))
            child = multiprocessing.get_context("fork").Process(target=block.close)
            child.start()
            child.join()
            self.assertEqual(child.exitcode, 0)
            with self.failing("held"), self.connect().lock("core/forks/lock", wait=0):
                pass
