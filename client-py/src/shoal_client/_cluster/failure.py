"""Why an attempt has not succeeded, and what its error code allows next."""

from __future__ import annotations

import re
from dataclasses import dataclass

from .._data import Json, decode_json
from .._errors import ShoalError, UnknownOutcome
from .._http.messages import HttpResponse, Origin, TransportError

#: The codes after which another node, or a later attempt, may succeed.
RETRYABLE = {
    "unavailable",
    "overloaded",
    "not_serving",
    "hints_full",
    "timeout",
    "unknown",
    "connect",
    "protocol",
}
#: The refusals of a region that has stored nothing. A batch that gets no other results moves to the
#: next one.
UNSERVED = {"unavailable", "wrong_region"}
#: The refusals that may hold for one node only. Another one may have a certificate that this client
#: trusts, or another region.
NODE_SPECIFIC = {"untrusted", "wrong_region"}
#: The refusals that say that a key is not as it was read.
CHANGED = {"changed", "exists", "absent"}
#: The refusals of a consistent keyspace. Nodes store them under the idempotency key, so they hold
#: for all attempts of a write.
UNMET = {
    *CHANGED,
    "too_little",
    "too_much",
    "not_a_number",
    "held",
    "not_held",
    "fenced",
    "unmatched",
    "not_json",
    "too_large",
    "not_an_object",
}
#: The same, with those of a transaction.
VERDICTS = {*UNMET, "refused", "conflict"}
#: The errors of reading a document that does not have the expected shape.
MALFORMED = (ValueError, LookupError, TypeError, AttributeError, RecursionError)


@dataclass(frozen=True)
class Failure:
    """The end of an attempt that has not succeeded."""

    error: ShoalError
    may_have_happened: bool = False
    pause_seconds: float = 0

    @staticmethod
    def of_transport(error: TransportError, origin: Origin) -> Failure:
        """Returns the failure of a request that has got no response."""
        if error.code == "config":
            return Failure(ShoalError("config", f"invalid request: {error}"))
        detail = f"{origin.authority}: {error}"
        if error.code == "untrusted":
            detail += "; use the URL that `shoal connect-info` prints, or pass the right `ca`"
        return Failure(ShoalError(error.code, detail), error.may_have_arrived)

    @staticmethod
    def of_response(response: HttpResponse, origin: Origin) -> Failure:
        """Returns the failure for a response that is not the expected success."""
        if not response.has_type("application/problem+json"):
            return Failure.foreign(response.status, origin)
        try:
            return Failure.of_problem(decode_json(response.body))
        except MALFORMED:
            return Failure.foreign(response.status, origin)

    @staticmethod
    def of_problem(problem: Json) -> Failure:
        """Returns the failure that a node has reported."""
        error = error_of(problem)
        return Failure(error, error.code == "unknown", problem.get("retry_after_ms", 0) / 1000)

    @staticmethod
    def foreign(status: int, origin: Origin) -> Failure:
        """Returns the failure for a response of another program. A proxy may have passed the
        request on.
        """
        detail = f"{origin.authority}: the response {status} is not from a node of Shoal"
        return Failure(ShoalError("protocol", detail), True)

    @property
    def is_final(self) -> bool:
        """Whether every node would refuse the request, also later."""
        return not is_retryable(self.error) and self.error.code not in NODE_SPECIFIC


def is_retryable(error: ShoalError) -> bool:
    """Returns whether a later attempt may succeed. A quota that passes by itself names a delay."""
    return error.code in RETRYABLE or "retry_after_ms" in error.problem


def error_of(problem: Json) -> ShoalError:
    """Returns the error for a problem of the API."""
    if not re.fullmatch("[a-z_]+", problem["code"]):
        raise ValueError("not an error code")
    error = (
        UnknownOutcome(problem["detail"])
        if problem["code"] == "unknown"
        else ShoalError(problem["code"], problem["detail"])
    )
    error.problem = problem
    return error
