"""Lets reads see this client's writes after a move to another region.

A write is acknowledged in one region, and reaches the others later. So `Regions` keeps the contexts
of recent writes. A get names that of its key, and the node waits until it has the write. A scan
cannot, so the written keys are first read in its region, which repairs them there. Older writes are
*forgotten*. A region that may lack one of those is read at the level `each`, which asks all
regions. Source: docs/design/regions.md#clients.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING, Any, TypeVar

from .._calls import Call
from .._data import Json, encode_json
from .._errors import ShoalError
from .._regions import REPAIRED_KEYS_MAX
from .failure import Failure, error_of, is_retryable
from .node import Node
from .request import Request

if TYPE_CHECKING:
    from .cluster import Cluster

T = TypeVar("T")

#: The errors that a read may have only because of the level `each`.
TOO_HIGH = {"unavailable", "needs_index", "bad_query"}
STALE = "this region may lack some writes of this client; repeat the call to read without them"


def incomplete_keyspaces(cluster: Cluster, request: Request, node: Node) -> set[str]:
    """Returns the keyspaces of a read that have forgotten writes which the region of a node may
    lack.
    """
    if not cluster.regions.are_named or request.is_write or request.is_for_write:
        return set()
    if request.parameters.get("level") == "each":
        return set()

    keyspaces = cluster.regions.incomplete_in(cluster.regions.serving(node))
    if not keyspaces:
        return set()
    addresses = request.item_addresses or [request.address]
    return keyspaces & {address.split("/")[0] for address in addresses}


def read_at_each(
    cluster: Cluster,
    request: Request,
    node: Node,
    seconds: float,
    deadline: float,
    read: Callable[[Any], T],
) -> Call[T | Failure]:
    """Sends a read of the keyspaces in `incomplete_keyspaces` to all regions. If that is
    impossible, it fails with `stale` once.
    """

    def read_all(document: Any) -> T | Failure:
        if request.path == "batch":
            for result in document:
                if result.get("code") in TOO_HIGH:
                    return Failure(error_of(result))
        return read(document)

    keyspaces = incomplete_keyspaces(cluster, request, node)
    raised = replace(request, parameters={**request.parameters, "level": "each"})
    result: T | Failure = yield from cluster.attempt(raised, node, seconds, read_all, deadline)
    if not isinstance(result, Failure):
        cluster.regions.confirm(keyspaces)
    elif result.error.code in TOO_HIGH:
        cluster.regions.accept_missing(keyspaces, cluster.regions.serving(node))
        return Failure(ShoalError("stale", STALE))
    return result


def repair_in_region(
    cluster: Cluster, scan: Request, node: Node, seconds: float, deadline: float
) -> Call[Failure | None]:
    """Brings the client's writes to the region of a scan or a query, by reading their keys there.

    If one cannot be fetched, the scan fails with `stale`, but only once. Otherwise the last writes
    to a lost region would stop all queries.
    """
    region = cluster.regions.serving(node)
    missing = cluster.regions.missing_in(region, scan.address, bool(scan.parameters.get("below")))
    stale = []
    while missing:
        seconds = min(seconds, deadline - time.monotonic())
        if seconds <= 0:
            detail = "this client's writes are still being fetched from another region; try again"
            return Failure(ShoalError("timeout", detail))

        count_before = len(missing)
        sent = missing[:REPAIRED_KEYS_MAX]
        missing = missing[REPAIRED_KEYS_MAX:]
        body = encode_json([{"at": at, "get": True, "context": own.context} for at, own in sent])
        batch = Request(
            "POST",
            "batch",
            {"level": "local"},
            body=body,
            item_addresses=[at for at, _ in sent],
            needs_new_connection=scan.needs_new_connection,
        )
        errors = yield from cluster.attempt(batch, node, seconds, _errors_of, deadline)
        if isinstance(errors, Failure):
            return errors

        for (at, own), error in zip(sent, errors):
            if error and error.code in ("stale", "context_lost"):
                stale.append(own)
            elif error and (is_retryable(error) or error.code == "limit"):
                missing.append((at, own))
                # No key of this batch was fetched, so another one would not help.
                if len(missing) == count_before:
                    return Failure(error)
            else:
                own.regions.add(region)

    for own in stale:
        own.regions.add(region)
    return Failure(ShoalError("stale", STALE)) if stale else None


def _errors_of(results: list[Json]) -> list[ShoalError | None]:
    return [error_of(result) if "code" in result else None for result in results]
