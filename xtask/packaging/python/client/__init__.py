"""A client for keys, documents, vector collections and search. Needs Python 3.10 and psycopg 3.2.

Each operation is written once, as a coroutine. `calls` turns it into a blocking method for `Client`,
and leaves it awaitable for `AsyncClient`. Only `drivers` differs between the two.
"""

from .collection import AsyncCollection, Collection, Hit, HybridHit, Point
from .database import AsyncClient, AsyncTransaction, Client, Transaction, connect, connect_async
from .errors import ConnectionFailure, Error, PartialCommit, TransactionConflict, UnknownCommit
from .filters import Field, Filter
from .keyspace import AsyncKeyspace, Entry, Keyspace

__all__ = [
    "AsyncClient",
    "AsyncCollection",
    "AsyncKeyspace",
    "AsyncTransaction",
    "Client",
    "Collection",
    "ConnectionFailure",
    "Entry",
    "Error",
    "Field",
    "Filter",
    "Hit",
    "HybridHit",
    "Keyspace",
    "PartialCommit",
    "Point",
    "Transaction",
    "TransactionConflict",
    "UnknownCommit",
    "connect",
    "connect_async",
]
