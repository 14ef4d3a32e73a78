"""Tests documents, queries and lifetimes against real nodes."""

import io
import itertools
from contextlib import (
    redirect_stdout,
)
from typing import Any

import orders
from client_case import CLUSTER, BlockingCase, Lossy
from cluster import TIMEOUT

from shoal_client import (
    Client,
    Operation,
    ShoalError,
)


class Documents(BlockingCase):
    def test_a_consistent_value_keeps_its_expiry_until_a_plain_put(self) -> None:
        key = "core/expiring/key"
        self.shoal.create(key, {}, expires_in=3000)
        self.assertIsNotNone(end := self.shoal.get(key).expires_at)
        self.shoal.update(key, lambda values: values[0])
        self.shoal.put_document(key, {"a": 1}, after=self.shoal.get_document(key))
        self.shoal.transaction(lambda tx: tx.put(key, tx.get(key)))
        self.assertEqual(self.shoal.snapshot([key])[0].expires_at, end)
        self.shoal.put(key, 1)
        self.assertIsNone(self.shoal.get(key).expires_at)

    def test_the_order_service_answers_its_questions(self) -> None:
        orders.Orders(self.shoal).set_up()
        with redirect_stdout(io.StringIO()) as printed:
            orders.main(self.shoal)
        monday, tuesday = (
            "  2026-03-02 ada shipped paid 0 of 3000",
            "  2026-03-03 ada open paid 3000 of 3000",
        )
        wednesday, thursday = (
            "  2026-03-04 bob open paid 0 of 3000",
            "  2026-03-05 ada open paid 0 of 3000",
        )
        expected = ["Out of stock: lamp", "In stock: {'lamp': 3}"]
        expected += [
            "Orders since Tuesday:",
            tuesday,
            wednesday,
            thursday,
            "Open orders of Ada:",
            tuesday,
            thursday,
            "Ada owes 6000",
        ]
        self.assertEqual(
            printed.getvalue().splitlines(),
            [*expected, "History of Ada:", thursday, tuesday, "Next page:", monday],
        )

    def test_documents_come_back_as_they_were_written(self) -> None:
        values: list[dict[str, Any]] = [
            {"id": 2**63 + 1, "a.b": None, "ü": {"list": [{"x": 1.5}], "empty": {}}},
            {"ü": 1},
            {},
        ]
        for key in (self.key, "docs/whole/key", "core/whole/key"):
            for value in values:
                self.shoal.put_document(key, value)
                self.assertEqual(self.document(key), value, key)
            self.shoal.delete(key, after=self.shoal.get_document(key))
            self.assertIsNone(self.document(key))

    def test_a_crowded_document_is_put_back_and_takes_no_edit_of_an_earlier_one(self) -> None:
        key = "docs/popular/post"
        view = Operation({"path": ["views"], "counter_add": 1})
        self.shoal.put_document(key, {"title": "Draft", "views": 0})
        for _ in range(200):
            with Client(CLUSTER.urls, token=CLUSTER.token, timeout=TIMEOUT) as visitor:
                visitor.apply(key, view)
        seen = self.shoal.get_document(key)
        assert seen is not None
        self.shoal.apply(key, view)
        self.shoal.put_document(key, {**seen.value, "title": "Final"}, after=seen)
        self.assertEqual(self.document(key), {"title": "Final", "views": 201})

        self.shoal.delete(key, after=self.shoal.get_document(key))
        self.shoal.put_document(key, {"views": 0})
        with (
            Client(CLUSTER.urls, token=CLUSTER.token, timeout=TIMEOUT) as visitor,
            self.assertRaises(ShoalError) as refused,
        ):
            visitor.apply(key, view.after(seen))
        self.assertEqual(refused.exception.code, "not_found")

    def test_patches_count_once_if_their_responses_are_lost(self) -> None:
        losses = itertools.cycle([True, False])
        lossy = self.connect(transport=Lossy(lambda: next(losses)))
        for key in (self.key, "docs/lost/key"):
            lossy.put_document(key, {"note": "x", "stats": "none yet", "kept": 1})
            for tag in ("a", "b"):
                stats = {"edits": Operation.counter_add(1), "last": tag}
                lossy.patch(
                    key,
                    {
                        "note": None,
                        "stats": stats,
                        "tags": Operation.set_add(tag),
                        "null": Operation.put(None),
                    },
                )
            lossy.patch(key, {"tags": [Operation.set_remove("a"), Operation.set_add("b")]})
            # `get` would raise `siblings` if a repetition had left any.
            self.assertEqual(
                self.shoal.get(key).value,
                {"kept": 1, "stats": {"edits": 2, "last": "b"}, "tags": {"b"}, "null": None},
            )

            lossy.put_document(key, {**self.document(key), "kept": 2})
            lossy.patch(key, {"stats": Operation.counter_add(1).at("edits")})
            self.assertEqual(
                self.document(key),
                {"kept": 2, "stats": {"edits": 3, "last": "b"}, "tags": ["b"], "null": None},
            )

    def test_numbers_and_lists_of_a_document_take_operations_and_can_be_put_back(self) -> None:
        key = "docs/bases/key"
        self.shoal.put_document(key, {"stock": 10, "tags": ["a", "b"]})
        self.shoal.patch(key, {"stock": Operation.counter_add(-1), "tags": Operation.set_add("c")})
        self.shoal.apply(key, Operation.counter_add(-2).at("stock"))
        self.shoal.apply(key, Operation.set_remove("a").at("tags").after(self.shoal.get(key)))
        [read] = self.shoal.find("docs/bases")
        self.shoal.put_document(key, {**read.value, "name": "lamp"}, after=read)
        self.assertEqual(self.document(key), {"stock": 7, "tags": ["b", "c"], "name": "lamp"})

    def test_patches_after_the_same_read_conflict_until_a_later_one(self) -> None:
        self.shoal.put_document(self.key, {"city": "Paris"})
        read = self.shoal.get_document(self.key)
        for city in ("London", "Turin"):
            self.connect().patch(self.key, {"city": city}, after=read)
        [row] = self.shoal.find(self.collection, where={"city": "London"})
        self.assertCountEqual(row.conflicts["city"], ["London", "Turin"])
        self.shoal.patch(self.key, {"city": "Oslo"})
        self.assertEqual(
            [(row.value, row.conflicts) for row in self.shoal.find(self.collection)],
            [({"city": "Oslo"}, {})],
        )

    def test_a_patch_does_not_revive_a_deleted_document(self) -> None:
        key = "docs/deleted/key"
        self.shoal.put_document(key, {"title": "x"})
        self.shoal.delete(key)
        with self.failing("not_found"):
            self.shoal.patch(key, {"votes": Operation.counter_add(1)})
        [refused] = self.shoal.apply_many([(key, Operation.counter_add(1).at("votes"))])
        self.assertEqual(getattr(refused, "code"), "not_found")
        self.assertEqual((self.document(key), self.shoal.count("docs/deleted")), (None, 0))

    def test_a_conditional_patch_succeeds_once(self) -> None:
        key, losses = "core/patched/key", itertools.cycle([True, False])
        with self.failing("absent"):
            self.shoal.patch(key, {"status": "paid"}, where={"status": "open"})
        self.shoal.put_document(key, {"status": "open", "cents": 5})
        read = self.shoal.get_document(key)
        self.connect(transport=Lossy(lambda: next(losses))).patch(
            key, {"status": "paid"}, where={"status": "open"}
        )
        with self.failing("unmatched"):
            self.shoal.patch(key, {"status": "cancelled"}, where={"status": "open"})
        with self.failing("changed"):
            self.shoal.patch(key, {"cents": 6}, after=read)
        self.assertEqual(self.document(key), {"status": "paid", "cents": 5})

    def test_another_client_continues_a_range_from_its_cursor(self) -> None:
        keys = ["a", "b +&", "c", "\uffff", "\U0001f41f"]
        for key in keys:
            self.shoal.put(f"{self.collection}/{key}", 1)
        for reverse in (False, True):
            page = self.shoal.scan_page(
                self.collection, from_=keys[1], to=keys[4], reverse=reverse, limit=2
            )
            [last] = self.connect().scan(
                self.collection, from_=keys[1], to=keys[4], reverse=reverse, cursor=page.cursor
            )
            self.assertEqual(
                [entry.key for entry in [*page.rows, last]], sorted(keys[1:4], reverse=reverse)
            )
        self.assertEqual(
            [entry.key for entry in self.shoal.scan(self.collection, limit=2)], keys[:2]
        )

    def test_an_update_keeps_the_latest_expiry_unless_it_names_a_lifetime(self) -> None:
        for key in (self.key, "brief/updated/key"):
            for seconds in (3000, 6000, 4000):
                self.shoal.apply(key, Operation.put(1), expires_in=seconds)
            latest = max(
                value["expires_at"] for value in self.shoal.get(key).documents[0]["values"]
            )
            for merge in (sum, bytes):
                self.shoal.update(key, merge)
                self.assertEqual(
                    [
                        value.get("expires_at")
                        for value in self.shoal.get(key).documents[0]["values"]
                    ],
                    [latest],
                )
            self.assertEqual(self.shoal.get(key).expires_at, latest / 1000)
            self.shoal.update(key, len, expires_in=9000)
            self.assertGreater(self.shoal.get(key).expires_at or 0, latest / 1000)

        self.shoal.apply(self.key, Operation.put(1))
        self.shoal.update(self.key, sum)
        self.assertIsNone(self.shoal.get(self.key).expires_at)

    def test_a_put_after_a_read_keeps_the_lifetime_and_a_plain_put_sets_a_new_one(self) -> None:
        for key, value in itertools.product((self.key, "brief/kept/key"), (1, b"1")):
            self.shoal.put(key, value, expires_in=3000)
            self.shoal.put(key, value, after=(seen := self.shoal.get(key)))
            self.assertEqual(self.shoal.get(key).expires_at, seen.expires_at)
            self.shoal.put(key, value)
            self.assertNotEqual(self.shoal.get(key).expires_at, seen.expires_at)

    def test_new_counters_and_sets_take_the_lifetime_of_their_patch(self) -> None:
        self.shoal.put_document(self.key, {"user": "ada"}, expires_in=6000)
        self.shoal.patch(
            self.key, {"tags": Operation.set_add("a")}, after=self.shoal.get_document(self.key)
        )
        self.shoal.patch(self.key, {"tries": Operation.counter_add(1)}, expires_in=3000)
        read: Any = self.shoal.get_document(self.key)
        self.assertEqual(
            (read.value, list(read.lifetime["fields"])),
            ({"user": "ada", "tags": ["a"], "tries": 1}, ["tries"]),
        )

    def test_a_document_keeps_the_lifetime_of_each_field_after_a_read(self) -> None:
        def read() -> Any:
            return self.shoal.get_document(key)

        for key in (self.key, "docs/kept/key"):
            self.shoal.put_document(key, {"user": "ada"}, expires_in=6000)
            self.shoal.patch(key, {"login": {"code": "a"}}, expires_in=3000)
            first = read()
            self.assertLess(
                first.lifetime["fields"]["login"]["fields"]["code"]["expires_at"],
                first.expires_at * 1000,
            )
            self.shoal.put_document(key, {**first.value, "pages": 1}, after=first)
            self.shoal.patch(
                key, {"login": {"code": Operation.put("b")}, "new": True}, after=read()
            )
            self.shoal.apply_many(
                [(key, Operation.put("c").after(self.shoal.get(key)).at("login", "code"))]
            )
            self.shoal.apply(key, Operation.put(1).after(self.shoal.get(key)).at("added"))
            self.assertEqual(self.shoal.get(key).expires_at, first.expires_at)
            self.assertEqual(
                (read().value["login"], read().lifetime), ({"code": "c"}, first.lifetime)
            )
            self.shoal.put_document(key, first.value, after=read(), expires_in=9000)
            self.assertGreater(read().expires_at, first.expires_at)

        with self.failing("bad_request"):
            self.shoal.patch(key, {"user": "ben"}, expires_in=20000)
        self.shoal.put_document(key, first.value)
        self.assertIsNone(read().lifetime)
