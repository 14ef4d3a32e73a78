"""Tests of watches against scripted streams."""

import itertools
import unittest
from collections.abc import Iterator

import httpx
from scripted import through

from shoal_client import Change, Client, ShoalError

CHANGE = 'event: deleted\ndata: {"collection":"c","key":"k","deleted":true}\n'


def error(code: str) -> str:
    return f'event: error\ndata: {{"code":"{code}","detail":""}}\n\n'


class Watching(unittest.TestCase):
    def watch(self, *streams: str, position: str | None = None) -> Iterator[Change]:
        """Watches at two nodes, which send these streams in turn."""
        self.requests: list[httpx.Request] = []

        def respond(request: httpx.Request) -> httpx.Response:
            self.requests.append(request)
            return httpx.Response(
                200,
                headers={"Content-Type": "text/event-stream"},
                text=streams[len(self.requests) - 1],
            )

        client = through(httpx.MockTransport(respond), Client("http://a,http://b", timeout=1e-09))
        client._cluster.regions.are_named = False
        return client.watch("app/c", position=position)

    def test_the_position_of_a_change_does_not_pass_later_changes_that_arrived_with_it(
        self,
    ) -> None:
        changes = self.watch(f"{CHANGE}\n:\n\n{CHANGE}id: 2\n\nid: 3\n\n", position="1")
        self.assertEqual([next(changes).position, next(changes).position], ["1", "2"])
        self.assertEqual(self.requests[0].headers["Last-Event-ID"], "1")

    def test_a_watch_leaves_a_node_that_reports_an_error(self) -> None:
        self.assertEqual(
            next(self.watch("id: 1\n\n" + error("unavailable"), f"{CHANGE}\n")).kind, "deleted"
        )
        first, second = self.requests
        self.assertNotEqual(first.url.host, second.url.host)
        self.assertEqual(second.headers["Last-Event-ID"], "1")

    def test_each_event_has_a_position_of_its_own_from_which_the_next_stream_begins(self) -> None:
        first = f"id: abcd\n\n{CHANGE}position: 2 xyz\n\n{CHANGE}position: 3 \n\n"
        cut_short = f"{CHANGE}position: 0 lost\n"
        changes = self.watch(first + cut_short, "event: progress\ndata: {}\nid: later\n\n")
        self.assertEqual(
            [(change.kind, change.position) for change in itertools.islice(changes, 3)],
            [("deleted", "abxyz"), ("deleted", "abx"), ("progress", "later")],
        )
        self.assertEqual(self.requests[1].headers["Last-Event-ID"], "abx")

    def test_an_error_is_raised_if_it_is_final_or_every_node_has_it(self) -> None:
        for code, attempts_count in ("keyspace_gone", 1), ("limit", 2), ("unavailable", 3):
            with self.assertRaisesRegex(ShoalError, code):
                list(self.watch(f"{CHANGE}\n", *["id: 1\n\n" + error(code)] * 9))
            self.assertEqual(len(self.requests), 1 + attempts_count)

    def test_a_watch_stays_at_a_node_whose_stream_ends_as_usual(self) -> None:
        changes = self.watch(f"{CHANGE}\n", f"{CHANGE}\n")
        self.assertEqual(next(changes), next(changes))
        self.assertEqual(self.requests[0].url, self.requests[1].url)

    def test_streams_that_are_always_cut_short_or_malformed_are_an_error(self) -> None:
        for code, stream in [
            ("connect", "id: 1\n\n"),
            ("protocol", "event: changed\ndata: {\n\n"),
            ("protocol", f"id: 1\n\n{CHANGE}position: 2 x\n\n"),
        ]:
            with self.assertRaisesRegex(ShoalError, code):
                next(self.watch(*[stream] * 9))
