"""Marks a dict that a document stores as one value, so that it never merges with another one.

Shape: `encode_json` writes a mark as its value. The member `atomic` of an operation tells the node
where the marks were. Source: docs/guides/documents.md#atomic-values.
"""

from __future__ import annotations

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
    paths: list[list[str]] = []
    try:
        if isinstance(written, list):
            _add_marks_of_parts(written, paths)
        else:
            _add_marks([], written, paths)
    except RecursionError as error:
        raise ShoalError("value", "the value is nested too deeply") from error

    if not paths:
        return members
    return {**members, "atomic": [*members.get("atomic", []), *paths]}


def _add_marks_of_parts(parts: list[Any], paths: list[list[str]]) -> None:
    for part in parts:
        # The node refuses a part of another shape.
        if isinstance(part, dict):
            _add_marks(part.get("path", []), part.get("put"), paths)


def _add_marks(path: list[str], value: Any, paths: list[list[str]]) -> None:
    """Adds the path of each mark in the value at `path` to `paths`."""
    if isinstance(value, dict):
        for name, inner in value.items():
            if isinstance(inner, _MAY_HAVE_MARKS):
                _add_marks([*path, name], inner, paths)
    elif isinstance(without_idle_marks(value), Atomic):
        paths.append(path)


_MAY_HAVE_MARKS = (dict, Atomic)
