"""Follows the cursor of a scan or a query. This module does no I/O.

Shape: a node bounds the work of each response, so a response can be short or empty and still have a
cursor.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

from ._calls import Call
from ._cluster.cluster import Cluster
from ._cluster.request import Request
from ._data import Address, Json, each, encode_json
from ._errors import ShoalError

T = TypeVar("T")

#: Most rows that one request asks for.
PAGE_ROWS = 1000


@dataclass(frozen=True)
class Page(Generic[T]):
    """A part of the result of a scan or a query."""

    rows: list[T]
    #: Continues the same scan or query, in any client. It is safe in a URL. `None` after the last
    #: page, which can be empty.
    cursor: str | None
    #: False if a scan has left out a row that is too large to be read. A query raises `limit` then.
    complete: bool
    #: The name of the index that a query used, and the number of rows that it examined.
    index: str | None
    examined: int


class Pages(Generic[T]):
    """The rest of a scan or a query. `request` gets the `limit` and `cursor` of a page, and
    `read_row` each row.
    """

    def __init__(
        self,
        cluster: Cluster,
        request: Callable[[Json], Request],
        read_row: Callable[[Json], T],
        limit: int | None,
        cursor: str | None,
    ) -> None:
        if limit is not None and (not isinstance(limit, int) or limit < 1):
            raise ShoalError("config", f"invalid limit {limit!r}: it must be a positive integer")
        self.cluster, self.request, self.read_row, self.rows_left, self.cursor = (
            cluster,
            request,
            read_row,
            limit,
            cursor or None,
        )
        self.has_more = True
        #: Whether its call has begun its work, and so waits for no other calls.
        self.is_admitted = False

    def next(self, rows_max: int = PAGE_ROWS) -> Call[Page[T]]:
        """Returns the next response."""
        request = self.request(
            {"limit": min(self.rows_left or rows_max, rows_max), "cursor": self.cursor}
        )
        if self.is_admitted:
            page = yield from self.cluster.request(request, self.cluster.deadline(), self._read)
        else:
            page = yield from self.cluster.request_when_admitted(request, self._read)
            self.is_admitted = True
        if self.rows_left is not None:
            self.rows_left -= len(page.rows)
        self.cursor, self.has_more = page.cursor, page.cursor is not None and self.rows_left != 0
        return page

    def fill(self) -> Call[Page[T]]:
        """Joins responses until the limit is reached. Begins no request after the client's timeout."""
        deadline = self.cluster.deadline()
        pages = [(yield from self.next())]
        while self.has_more and time.monotonic() < deadline:
            pages.append((yield from self.next()))
        rows = [row for page in pages for row in page.rows]
        return Page(
            rows,
            self.cursor,
            all(page.complete for page in pages),
            pages[0].index,
            sum(page.examined for page in pages),
        )

    def _read(self, page: Json) -> Page[T]:
        rows = each(page["rows"], self.read_row)
        return Page(
            rows, page.get("cursor"), page["complete"], page.get("index"), page.get("examined", 0)
        )


def key_range(prefix: str | None, from_: str | None, to: str | None) -> Json:
    """Returns the options that select keys, or raises `config`."""
    bounds = {"prefix": prefix, "from": from_, "to": to}
    if not all(bound is None or isinstance(bound, str) for bound in bounds.values()):
        raise ShoalError("config", "`prefix`, `from_` and `to` must be text")
    return bounds


def scanning(address: Address | str, below: bool, **options: Any) -> Callable[[Json], Request]:
    """Returns the function that makes the requests of a scan."""
    return lambda paging: Request(
        "GET", f"data/{Address.path_of(address)}/", {"below": below or None, **options, **paging}
    )


def querying(
    address: Address | str, below: bool, level: object = None, **options: Any
) -> Callable[[Json], Request]:
    """Returns the function that makes the requests of a query."""
    parameters = {"below": below or None, "level": level}
    return lambda paging: Request(
        "POST",
        f"query/{Address.path_of(address)}",
        parameters,
        body=encode_json({**options, **paging}),
    )
