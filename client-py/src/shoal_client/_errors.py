"""Errors. Each has a code of docs/reference/errors.md."""

from dataclasses import dataclass, field
from typing import Any


class ShoalError(Exception):
    """A request has failed. Compare `code`, because the text can change. Nothing was stored, except
    after an `UnknownOutcome`.
    """

    def __init__(self, code: str, detail: str) -> None:
        super().__init__(code, detail)
        self.code, self.detail = code, detail
        #: The node's response, if there is one. After an unmet condition it has the key's
        #: `version`, `value` or `fence`. After `overloaded` it has `resource` and `retry_after_ms`;
        #: after `quota_exceeded`, `quota`, `scope` and `limit`.
        self.problem: dict[str, Any] = {}
        #: After `refused`: each action whose condition does not hold, with its `index`, its `at` as
        #: it was passed, `code` and `detail`.
        self.unmet: list[dict[str, Any]] = []

    def __str__(self) -> str:
        return f"{self.code}: {self.detail}"


@dataclass(frozen=True)
class PendingWrite:
    """A write with its number in a session. It counts once, however often `repeat` sends it in the
    next seven days.
    """

    method: str
    path: str
    parameters: dict[str, str]
    headers: dict[str, str] = field(repr=False)
    body: bytes = field(repr=False)


class UnknownOutcome(ShoalError):
    """Some replica may have stored the write. Pass `write` to `repeat`; calling the first method
    again is another write.

    `write` is `None` if the request had no session, as at a crowded key, and in a consistent
    keyspace. Read the key then, and decide. A `commit` can be repeated with
    `problem["idempotency_key"]`.
    """

    def __init__(self, detail: str, write: PendingWrite | None = None) -> None:
        super().__init__("unknown", detail)
        self.args, self.write = (detail, write), write
