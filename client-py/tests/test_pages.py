"""Tests how the client follows cursors, with responses that real nodes give only for large data or
after failures.
"""

import json
import unittest
from typing import Any

import httpx
from scripted import through

from shoal_client import Aggregates, Client, Operation, ShoalError
from shoal_client._data import decode_json, encode_json


def page(keys: str, cursor: str | None, complete: bool = True) -> dict[str, Any]:
    rows = [{"key": key, "value": 1} for key in keys]
    return {
        "rows": rows,
        "count": len(rows),
        "cursor": cursor,
        "complete": complete,
        "index": "due",
        "examined": 10,
    }


class Paging(unittest.TestCase):
    def connect(self, *pages: dict[str, Any]) -> Client:
        self.asked: list[tuple[str | None, int | None]] = []

        def respond(request: httpx.Request) -> httpx.Response:
            query = json.loads(request.content or "{}")
            self.asked.append((query.get("cursor"), query.get("limit")))
            return httpx.Response(
                200,
                content=encode_json(pages[len(self.asked) - 1]),
                headers={"Content-Type": "application/json"},
            )

        client = through(httpx.MockTransport(respond), Client("http://n1,http://n2", timeout=300))
        client._cluster.regions.are_named = False
        return client

    def test_a_page_is_filled_from_short_and_empty_responses(self) -> None:
        found = self.connect(page("a", "1"), page("", "2"), page("bc", "3")).find_page(
            "app", limit=3, cursor="0"
        )
        self.assertEqual(
            ([row.key for row in found.rows], found.cursor, found.index, found.examined),
            (["a", "b", "c"], "3", "due", 30),
        )
        self.assertEqual(self.asked, [("0", 3), ("1", 2), ("2", 2)])

    def test_the_aggregates_of_pages_combine_exactly(self) -> None:
        totals = [
            '{"sum": {"a": 0.1, "b": 9007199254740992.75}, "min": {"a": -1, "b": null}, "max": {"a": 9007199254740992.5, "b": ""}}',
            '{"sum": {"a": 0, "b": 0}, "min": {"a": null, "b": null}, "max": {"a": 9007199254740993.5, "b": null}}',
            '{"sum": {"a": 0.2, "b": 0.25}, "min": {"a": true, "b": null}, "max": {"a": 9007199254740994, "b": 7}}',
        ]
        shoal = self.connect(
            *(page("k", cursor) | decode_json(one) for cursor, one in zip(["1", "2", None], totals))
        )
        found = shoal.aggregate("app", sum=["a", "b"], min=["a", "b"], max=["a", "b"])
        self.assertEqual(
            repr(found),
            repr(
                Aggregates(
                    3, {"a": 0.3, "b": 2**53 + 1}, {"a": True, "b": None}, {"a": 2**53 + 2, "b": ""}
                )
            ),
        )

    def test_no_write_follows_a_read_of_selected_fields(self) -> None:
        shoal = self.connect(page("", None) | {"rows": [{"key": "k", "fields": {"a": 1}}]})
        [row] = shoal.select("app", "a")
        for write in (shoal.put, shoal.put_document, shoal.patch):
            self.assertRaisesRegex(
                ShoalError, "context_required", write, "app/k", row.fields, after=row
            )
        self.assertRaisesRegex(ShoalError, "context_required", Operation.delete().after, row)

    def test_find_and_count_fail_at_an_incomplete_page(self) -> None:
        pages = [page("", "1"), page("b", "2", complete=False)]
        self.assertRaisesRegex(ShoalError, "limit", list, self.connect(*pages).find("app"))
        self.assertRaisesRegex(ShoalError, "limit", self.connect(*pages).count, "app")

    def test_an_incomplete_response_to_a_scan_is_reported_also_if_it_is_empty(self) -> None:
        pages = [page("", "1", complete=False), page("a", None)]
        self.assertFalse(self.connect(*pages).scan_page("app").complete)
        with self.assertRaisesRegex(ShoalError, "limit"):
            self.connect(*pages).clear("app", dry_run=True)
