"""Marks a dict that a document stores as one value, so that it never merges with another one.

Shape: `encode_json` writes a mark as its value. The member `atomic` of an operation tells the node
where the marks were. Source: docs/guides/documents.md#atomic-values.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

from ._errors import ShoalError

T = TypeVar("T")


@dataclass(frozen=True)
class Atomic(Generic[T]):
    """A field that is written as one value, as `atomic` returns it."""

    value: T


def atomic(value: T) -> Atomic[T]:
    """Marks a field of a document or a patch as one value: `{"state": atomic({"kind": "paid"})}`.

    Concurrent writes never mix their members there. In a patch, the dict replaces the whole field,
    and a `None` in it is stored. The field reads as a plain dict, and stays atomic if it is put
    back. A patch cannot change single members of it.

    The mark has no effect on other values than dicts, inside a list, or in a plain value. A mark on
    the whole document raises `value`.
    """
    return Atomic(value)


def without_idle_marks(value: Any) -> Any:
    """Removes the marks that have no effect: all but one around a dict."""
    while isinstance(value, Atomic) and not isinstance(value.value, dict):
        value = value.value
    return value


def check_unmarked(document: object) -> None:
    """Raises `value` if a whole document or patch has a mark."""
    if isinstance(document, Atomic):
        raise ShoalError(
            "value", "a whole document cannot be atomic; write it as a plain value, with `put`"
        )


def with_atomic_paths(members: dict[str, Any]) -> dict[str, Any]:
    """Returns an operation whose member `atomic` lists the marks of its document or patch."""
    written = members.get("document", members.get("patch"))
    check_unmarked(written)
    try:
        paths = list(_in_parts(written) if isinstance(written, list) else _in_value([], written))
    except RecursionError as error:
        raise ShoalError("value", "the value is nested too deeply") from error

    if not paths:
        return members
    return {**members, "atomic": [*members.get("atomic", []), *paths]}


def _in_parts(parts: list[Any]) -> Iterator[list[str]]:
    for part in parts:
        # The node refuses a part of another shape.
        if isinstance(part, dict):
            yield from _in_value(part.get("path", []), part.get("put"))


def _in_value(path: list[str], value: Any) -> Iterator[list[str]]:
    if isinstance(without_idle_marks(value), Atomic):
        yield path
    elif isinstance(value, dict):
        for name, inner in value.items():
            if isinstance(inner, (dict, Atomic)):
                yield from _in_value([*path, name], inner)
