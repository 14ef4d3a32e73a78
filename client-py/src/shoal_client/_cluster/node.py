"""What a client knows about one address of a node."""

from __future__ import annotations

import itertools
import random

from .._errors import ShoalError
from .._http.messages import Origin
from .circuit_breaker import CircuitBreaker
from .readiness import Readiness

#: The weight of a new sample in a smoothed latency. Two slow samples outlast a hedge's delay.
LATENCY_WEIGHT = 0.25

_numbers = itertools.count(1)


class Node:
    """A node, or a load balancer in front of several."""

    def __init__(self, url: str, *, is_learned: bool = False) -> None:
        try:
            self.origin = Origin.parse(url)
        except ValueError as error:
            raise ShoalError("config", f"invalid URL {url!r}: {error}") from error
        #: Orders the nodes as the client's URLs do.
        self.number = next(_numbers)
        #: Whether the address comes from the list of members, and so goes when its member goes.
        self.is_learned = is_learned
        #: The member's name, once the node has told it.
        self.name: str | None = None
        self.breaker = CircuitBreaker()
        self.readiness = Readiness()
        #: Smoothed seconds, by `Request.latency_class`.
        self.usual_latency: dict[str, float] = {}
        #: The node with the least value is next. Clients begin in different orders.
        self.last_turn = -random.random()

    def take_turn(self) -> None:
        self.last_turn = next(_numbers)

    def note_latency(self, latency_class: str, seconds: float) -> None:
        usual = self.usual_latency.get(latency_class, seconds)
        self.usual_latency[latency_class] = usual + LATENCY_WEIGHT * (seconds - usual)
