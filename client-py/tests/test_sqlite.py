"""Compares the results of random queries on three nodes with those of SQLite. Each query runs without indexes, and with them."""

import os
import unittest
from collections import Counter
from dataclasses import dataclass

from cluster import TIMEOUT, start
from random_queries import Dataset, Json, Oracle, datasets, sql_of
from shoal_client import Address, Client, Document

IS_RELEASE = os.environ.get("TEST_TIER") == "release"
#: Each seed draws other rows from the four datasets. The queries are counted for each seed and dataset.
SEEDS_COUNT, QUERIES_COUNT = (2, 1250) if IS_RELEASE else (1, 60)
#: The scopes take turns. A query of a whole keyspace asks all partitions, so those are few.
SCOPES = ["documents", "values"] * (32 if IS_RELEASE else 9) + ["across", "key"]


@dataclass(frozen=True)
class Case:
    scope: str
    address: str
    query: Json
    #: The collection, key and value of each row, whatever the limit.
    rows: list[tuple[str | None, str, Json]]
    pages_count: int
    is_counted: bool


class Comparison(unittest.TestCase):
    def test_random_queries_find_the_rows_of_sqlite(self) -> None:
        self.servers, token, urls = start()
        self.tally = Counter[str]()
        with Client(urls, token=token, timeout=TIMEOUT) as self.shoal:
            for seed in range(SEEDS_COUNT):
                for dataset in datasets(seed):
                    self.compare(dataset, f"{dataset.name}{seed}")

        unittest.addModuleCleanup(print, "queries compared with SQLite:", dict(sorted(self.tally.items())), flush=True)
        self.assertGreater(self.tally["not empty"], self.tally["all"] * 0.6)
        for scope in set(SCOPES):
            self.assertGreater(self.tally[f"{scope} by index"], self.tally[scope] * 0.2, scope)

    def compare(self, dataset: Dataset, keyspace: str) -> None:
        flat = f"{keyspace}-flat"
        self.shoal.create_keyspace(keyspace, conflict="siblings" if dataset.name == "movies" else "delete_wins")
        self.shoal.create_keyspace(flat, conflict="lww", layout="key")

        def write(key: str, value: Json) -> None:
            self.shoal.put_document(Address(keyspace, "documents", key), value)
            self.shoal.put(Address(keyspace, "values", key), value)
            (self.shoal.put if key[-1] in "02468" else self.shoal.put_document)(Address(flat, key), value)

        for key, value in dataset.rows.items():
            write(key, value)
        cases = cases_of(dataset, keyspace, flat)
        for case in cases:
            self.assertIsNone(self.check(case))

        # Some rows have other values during the build, so the indexes get outdated entries, and must follow later writes.
        changed = list(dataset.rows)[::6]
        for key, other in zip(changed, reversed(changed)):
            write(key, dataset.rows[other])
        # To weigh its data for a plan, each node flushes. So most entries are on disk, and those of the later writes in memory.
        self.assertIsNotNone(self.servers.run("--timeout", TIMEOUT, "cluster", "plan"))
        for wait in (False, True):
            for path in dataset.indexed:
                self.shoal.create_index(keyspace, path, wait=wait)
                self.shoal.create_index(keyspace, path, across=True, wait=wait)
                self.shoal.create_index(flat, path, wait=wait)
        for key in changed:
            write(key, dataset.rows[key])

        for case in cases:
            index = self.check(case)
            self.tally.update({"all": 1, "not empty": int(bool(case.rows)), case.scope: 1, f"{case.scope} by index": int(bool(index))})

    def check(self, case: Case) -> str | None:
        """Compares the rows of a query and their number. Returns the index that it used."""
        options = {"from_" if name == "from" else name: value for name, value in case.query.items()}
        limit = options.pop("limit", 1000)
        page_rows = limit if case.pages_count == 1 else min(limit, len(case.rows)) // case.pages_count + 1
        found: list[Document] = []
        while options.get("cursor", True) and len(found) < limit:
            # Each page comes from another node.
            self.shoal._cluster.node = (self.shoal._cluster.node + 1) % 3
            page = self.shoal.find_page(case.address, limit=min(page_rows, limit - len(found)), **options)
            found, options["cursor"] = found + page.rows, page.cursor

        about = f"{case.address} {case.query} in pages of {page_rows} by index {page.index}\n{sql_of(case.query)}"
        self.assertEqual([(row.collection, row.key) for row in found], [row[:2] for row in case.rows[:limit]], about)
        self.assertEqual([row.value for row in found], [row[2] for row in case.rows[:limit]], about)
        if case.is_counted:
            del options["cursor"], options["reverse"]
            self.assertEqual(self.shoal.count(case.address, **options), len(case.rows), about)
        return page.index


def cases_of(dataset: Dataset, keyspace: str, flat: str) -> list[Case]:
    scopes = {
        "documents": (f"{keyspace}/documents", Oracle({"documents": dataset.rows})),
        "values": (f"{keyspace}/values", Oracle({"values": dataset.rows})),
        "across": (keyspace, Oracle({"documents": dataset.rows, "values": dataset.rows})),
        "key": (flat, Oracle({"": dataset.rows})),
    }
    cases = []
    for number in range(QUERIES_COUNT):
        scope, query = SCOPES[number % len(SCOPES)], dataset.query()
        address, oracle = scopes[scope]
        rows = [(collection or None, key, dataset.rows[key]) for collection, key in oracle.find(query)]
        is_counted = "order" not in query and dataset.random.random() < 0.3
        cases.append(Case(scope, address, query, rows, dataset.random.choice([1, 1, 1, 1, 2, 3]), is_counted))
    for _, oracle in scopes.values():
        oracle.database.close()
    return cases
