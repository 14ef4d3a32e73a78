"""Draws nested documents, orders of a shop, from a seed.

Units: sizes are bytes of JSON without white space.
"""

import json
import random
from dataclasses import dataclass
from typing import Any

Json = dict[str, Any]
#: Documents by their keys.
Rows = dict[str, Json]

SMALL = 300
MEDIUM = 3_000
LARGE = 100_000

#: Each state has a quarter of the rows.
STATES = ["open", "paid", "sent", "done"]
#: A filter by city matches 0.5 % of the rows.
CITIES_COUNT = 200
WORDS_COUNT = 2_000
#: Larger documents have so many further fields. Shoal stores each field with a history of its own.
OPTIONS_COUNT = 20


@dataclass(frozen=True)
class Table:
    """A collection in MongoDB. In Shoal it is a collection, or a keyspace with layout `key`."""

    keyspace: str
    collection: str | None = None

    @property
    def path(self) -> str:
        return f"{self.keyspace}/{self.collection}" if self.collection else self.keyspace


def key_of(number: int) -> str:
    return f"order-{number:08}"


class Orders:
    """Draws documents and arguments. The same seed gives the same ones."""

    def __init__(self, seed: str) -> None:
        self.dice = random.Random(seed)
        self._words = [
            "".join(self.dice.choices("abcdefghiklmnoprstuvw", k=self.dice.randint(3, 9)))
            for _ in range(WORDS_COUNT)
        ]

    def rows(self, count: int, size: int) -> Rows:
        """Returns documents with keys in order. No two have the same `email`, `placed` or `cents`,
        so each sort has one right result.
        """
        times = self.dice.sample(range(1_700_000_000, 1_800_000_000), count)
        prices = self.dice.sample(range(100, 10_000_000), count)
        rows = {}
        for number in range(count):
            order = {
                "email": f"{self._text(1)}{number}@example.com",
                "state": self.dice.choice(STATES),
                "placed": times[number],
                "cents": prices[number],
                **self._details(size),
            }
            rows[key_of(number)] = self._filled(order, size)
        return rows

    def _details(self, size: int) -> Json:
        details: Json = {
            "customer": {
                "name": self._text(2),
                "city": f"city-{self.dice.randrange(CITIES_COUNT)}",
                "member": self.dice.random() < 0.2,
            },
            "tags": self.dice.sample(self._words[:20], 2),
        }
        if size > SMALL:
            details["options"] = {f"option{n}": self._text(2) for n in range(OPTIONS_COUNT)}
        return details

    def _filled(self, order: Json, size: int) -> Json:
        """Adds lines to an order until it has about this size."""
        order["lines"] = []
        missing = size - _size_of(order)
        while True:
            line = {
                "sku": f"sku-{self.dice.randrange(100_000)}",
                "count": self.dice.randint(1, 9),
                "kilos": self.dice.randint(1, 999) / 100,
                "note": self._text(5),
            }
            line_bytes = _size_of(line) + 1
            order["lines"].append(line)
            missing -= line_bytes
            if missing < line_bytes / 2:
                return order

    def _text(self, words_count: int) -> str:
        return " ".join(self.dice.choices(self._words, k=words_count))


def _size_of(value: Json) -> int:
    return len(json.dumps(value, separators=(",", ":")))
