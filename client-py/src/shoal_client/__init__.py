"""The Python client of Shoal. `Client` blocks, and `AsyncClient` has the same methods for asyncio."""

from ._client import AsyncClient, Client
from ._data import Address, Change, CollectionSize, Content, Entry, Keyspace, Operation, Written
from ._errors import PendingWrite, ShoalError, UnknownOutcome
from ._lease import Lease

__all__ = [
    "Address",
    "AsyncClient",
    "Change",
    "Client",
    "CollectionSize",
    "Content",
    "Entry",
    "Keyspace",
    "Lease",
    "Operation",
    "PendingWrite",
    "ShoalError",
    "UnknownOutcome",
    "Written",
]
