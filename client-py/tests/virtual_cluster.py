"""The scripted nodes of balancing.md, and transports that reach them in virtual time."""

import asyncio
import json
import math
import selectors
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import parse_qsl, urlsplit

from shoal_client._http.exchange import Exchange
from shoal_client._http.messages import HttpRequest, HttpResponse, TransportError

Json = dict[str, Any]
#: A part of a streamed body, the end of an exchange, or `None` for a part of another response.
Event = bytes | HttpResponse | TransportError | None
#: The time between the parts of a response that trickles.
PART_MS = 500

KEYSPACES: dict[str, Json] = {
    "app": {"conflict": "lww"},
    "carts": {"conflict": "siblings"},
    "core": {"consistent": True},
    "brief": {"conflict": "lww", "ttl_max": 86400},
}
STATUSES = {"not_found": 404, "forbidden": 403, "crowded": 409, "unauthenticated": 401}


@dataclass
class Received:
    """A request for data, with the items that it stands for."""

    node: str
    is_batch: bool
    items: list[Json]
    parameters: Json


@dataclass
class Reply:
    """The events of one exchange, each with its time."""

    events: deque[tuple[float, Event]] = field(default_factory=deque)
    head: HttpResponse | None = None
    is_connected: bool = True

    @property
    def next_at(self) -> float:
        return self.events[0][0] if self.events else math.inf


class VirtualCluster:
    def __init__(self, nodes: dict[str, Json]) -> None:
        self.now = 1000.0
        self.nodes = dict(nodes)
        self.keys: dict[str, Json] = {}
        self.received: list[Received] = []
        self.replies: dict[Exchange, Reply] = {}

    def begin(self, exchange: Exchange) -> None:
        reply = self._serve(exchange.request)
        self.replies[exchange] = reply
        exchange.head = reply.head
        exchange.sent_at = self.now if reply.is_connected else None

    def deliver(self, exchange: Exchange) -> None:
        """Hands the next event to an exchange."""
        _, event = self.replies[exchange].events.popleft()
        exchange.active_at = self.now
        if event is None:
            exchange.head = HttpResponse(200, {})
        elif isinstance(event, bytes):
            exchange.chunks.append(event)
        else:
            exchange.outcome = event

    def _serve(self, request: HttpRequest) -> Reply:
        name = request.origin.host.split(".")[0]
        node = self.nodes[name]
        url = urlsplit(request.target)
        parameters = dict(parse_qsl(url.query))
        items = _items_of(request, url.path)
        if items:
            self.received.append(Received(name, url.path == "/v1/batch", items, parameters))

        if node.get("down") or request.origin.host.endswith(".unreachable"):
            return self._refusal(TransportError("connect", "refused"))
        if node.get("untrusted"):
            return self._refusal(TransportError("untrusted", "another CA"))
        if url.path == "/v1/batch" and "Accept" in request.headers:
            return self._batch(node, items, parameters)
        if url.path == "/v1/batch":
            return self._whole_batch(node, items, parameters)

        if items:
            behaviour = self._behaviour(node, items[0], parameters)
            document = _result(behaviour, items[0], parameters)
            document = document.get("record", document)
            if url.path == "/v1/transaction" and "code" not in document:
                document = {"results": [document]}
        else:
            is_scripted = url.path == "/readyz" and node.get("checks_ms")
            behaviour = {"delay_ms": node["checks_ms"].pop(0)} if is_scripted else node
            document = self._other(name, url.path)
        end = _broken() if behaviour.get("reset") else _response(node, document)
        *parts, last = self._times_of_parts(behaviour)
        return Reply(deque([*((due, None) for due in parts), (last, end)]))

    def _refusal(self, error: TransportError) -> Reply:
        return Reply(deque([(self._due({}), error)]), is_connected=False)

    def _batch(self, node: Json, items: list[Json], parameters: Json) -> Reply:
        if code := node.get("batch_code"):
            return Reply(deque([(self._due(node), _response(node, _problem(code)))]))

        chunks: dict[float, bytes] = {}
        reset_at = math.inf
        for index, item in enumerate(items):
            behaviour = self._behaviour(node, item, parameters)
            due = self._due(behaviour)
            if behaviour.get("reset"):
                reset_at = min(reset_at, due)
                continue
            line = json.dumps({**_result(behaviour, item, parameters), "index": index})
            *parts, last = self._times_of_parts(behaviour)
            for part_due in parts:
                chunks[part_due] = chunks.get(part_due, b"") + b" "
            chunks[last] = chunks.get(last, b"") + line.encode() + b"\n"

        head = HttpResponse(200, _headers(node, "application/x-ndjson"))
        reply = Reply(deque((due, chunks[due]) for due in sorted(chunks) if due < reset_at), head)
        reply.events.append((reset_at, _broken()) if reset_at < math.inf else (max(chunks), head))
        return reply

    def _whole_batch(self, node: Json, items: list[Json], parameters: Json) -> Reply:
        """Responds to the batch of one call, when all its results are ready."""
        behaviours = [self._behaviour(node, item, parameters) for item in items]
        results = [_result(one, item, parameters) for one, item in zip(behaviours, items)]
        body = json.dumps(results).encode()
        response = HttpResponse(200, _headers(node, "application/json"), body)
        return Reply(deque([(max(map(self._due, behaviours)), response)]))

    def _other(self, name: str, path: str) -> Json:
        if path == "/shoal.json":
            names = sorted(self.nodes, key=lambda other: other != name)
            return {"nodes": [self._member(other) for other in names]}
        if path == "/healthz":
            return {}
        if code := self.nodes[name].get("code"):
            return _problem(code)
        if path.startswith("/v1/keyspaces/"):
            keyspace = path.split("/")[-1]
            regions = sorted({node["region"] for node in self.nodes.values() if "region" in node})
            usual = {"n": 3, "r": "majority", "w": "majority", "layout": "collection"}
            return {"name": keyspace, "regions": regions, **usual, **KEYSPACES[keyspace]}
        return {"session": "session"}

    def _member(self, name: str) -> Json:
        node = self.nodes[name]
        urls = [f"wss://{host}:7400/shoal/ws" for host in node.get("hosts", [name])]
        return {"name": name, "alive": True, "region": node.get("region"), "websocket": urls}

    def _behaviour(self, node: Json, item: Json, parameters: Json) -> Json:
        key = self.keys.get(item["at"].split("/")[-1], {})
        behaviour = {**node, **(key["first"].pop(0) if key.get("first") else key)}
        if "work_ms" not in behaviour:
            return behaviour
        timeout_ms = int(parameters["timeout_ms"])
        if timeout_ms < behaviour["work_ms"]:
            return {"delay_ms": timeout_ms, "code": "unknown"}
        return {"delay_ms": behaviour["work_ms"]}

    def _times_of_parts(self, behaviour: Json) -> list[float]:
        due = self._due(behaviour)
        offsets_ms = range(0, behaviour.get("trickle_ms", 0) + 1, PART_MS)
        times = [due + offset_ms / 1000 for offset_ms in offsets_ms]
        return [*times, math.inf] if behaviour.get("stall") else times

    def _due(self, behaviour: Json) -> float:
        return math.inf if behaviour.get("hang") else self.now + behaviour.get("delay_ms", 1) / 1000


def _items_of(request: HttpRequest, path: str) -> list[Json]:
    """Returns a request for data in the form of a batch."""
    if path == "/v1/batch":
        return list(json.loads(request.body))
    if path == "/v1/transaction":
        return list(json.loads(request.body)["actions"])
    if not path.startswith("/v1/data/"):
        return []
    item = {"at": path.removeprefix("/v1/data/"), "get": request.method == "GET"}
    return [{**item, "session": request.headers.get("Shoal-Session")}]


def _result(behaviour: Json, item: Json, parameters: Json) -> Json:
    if code := behaviour.get("code"):
        return _problem(code)
    if item["at"].endswith("/"):
        return {"rows": [], "complete": True}
    if item.get("get"):
        record = {"key": "k", "type": "register", "values": [{"json": 1}], "context": "seen"}
        return {"record": record}
    if item["at"].startswith("core/"):
        return {"version": 1, "value": 1, "fence": 1}
    if behaviour.get("crowded") and parameters.get("fallback") == "false":
        return _problem("crowded")

    is_weak = parameters.get("w") == "1"
    return {
        "acks": 1 if is_weak else behaviour.get("acks", 2),
        "fallbacks": behaviour.get("fallbacks", 0),
        "weak": is_weak,
        "at_least_once": behaviour.get("crowded", False),
        "context": "seen",
    }


def _problem(code: str) -> Json:
    problem = {"status": STATUSES.get(code, 503), "code": code, "detail": ""}
    return {**problem, "context": "seen"} if code == "not_found" else problem


def _response(node: Json, document: Json) -> HttpResponse:
    content_type = "application/problem+json" if "code" in document else "application/json"
    body = json.dumps(document).encode()
    return HttpResponse(document.get("status", 200), _headers(node, content_type), body)


def _headers(node: Json, content_type: str) -> dict[str, str]:
    region = {"shoal-region": node["region"]} if "region" in node else {}
    return {"content-type": content_type, **region}


def _broken() -> TransportError:
    return TransportError("connect", "reset", may_have_arrived=True)


class VirtualBlockingTransport:
    """Stands in for `BlockingTransport`."""

    def __init__(self, cluster: VirtualCluster) -> None:
        self.cluster = cluster
        self.begin = cluster.begin

    def wait(self, exchanges: Sequence[Exchange], until: float) -> None:
        cluster = self.cluster
        first = min(exchanges, key=lambda exchange: cluster.replies[exchange].next_at)
        due = cluster.replies[first].next_at
        cluster.now = max(cluster.now, min(due, until))
        if due <= until:
            cluster.deliver(first)

    def close(self) -> None:
        pass


class VirtualAsyncTransport:
    """Stands in for `AsyncTransport`."""

    def __init__(self, cluster: VirtualCluster) -> None:
        self.cluster = cluster
        self.begin = cluster.begin

    async def wait(self, exchange: Exchange) -> None:
        while not exchange.has_news:
            seconds = self.cluster.replies[exchange].next_at - self.cluster.now
            await asyncio.sleep(min(seconds, 1e6))
            self.cluster.deliver(exchange)

    def close(self) -> None:
        pass


class VirtualSelector(selectors.DefaultSelector):
    """Makes an event loop skip to its next timer."""

    def __init__(self, cluster: VirtualCluster) -> None:
        super().__init__()
        self.cluster = cluster

    def select(self, timeout: float | None = None) -> list[Any]:
        assert timeout is not None, "all tasks wait for ever"
        # A timer that is due within the clock's resolution must not fire again and again.
        self.cluster.now += timeout or 1e-9
        return []
