"""Clients and transactions: the entry points to keyspaces, collections and SQL."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable, Generator, Mapping
from typing import Any, Generic, Literal, TypeVar, get_args

from . import values
from .calls import Awaiting, Blocking, finish, operation
from .collection import AsyncCollection, Collection
from .drivers import AsyncDriver, BlockingDriver
from .errors import Error
from .keyspace import AsyncKeyspace, Keyspace
from .sessions import ATTEMPTS, Pool, Session
from .statements import Result, Statement, checked_name, cortexql_quoted, sql_name
from .values import Duration

T = TypeVar("T")
K = TypeVar("K")
C = TypeVar("C")

Isolation = Literal["read committed", "repeatable read", "serializable"]
Metric = Literal["cosine", "l2", "dot"]
Index = Literal["hnsw", "ivfflat", "flat"]
Quantization = Literal["int8", "int4", "none"]
ShardBy = Literal["hash", "range"]


class _Database(Generic[K, C]):
    _new_keyspace: Callable[[Session, str], K]
    _new_collection: Callable[[Session, str], C]

    def __init__(self, session: Session) -> None:
        self._session = session

    def keyspace(self, name: str = "kv") -> K:
        """Returns a keyspace without contacting the server. `kv` is created on first use."""
        return self._new_keyspace(self._session, name)

    def collection(self, name: str) -> C:
        """Returns a collection without contacting the server."""
        return self._new_collection(self._session, name)

    @operation
    async def create_keyspace(
        self,
        name: str,
        *,
        shard_by: ShardBy | None = None,
        ttl: Duration | None = None,
        schema: Mapping[str, object] | None = None,
        if_not_exists: bool = False,
    ) -> K:
        """Creates a keyspace. `ttl` applies to the keys that are stored without their own TTL."""
        text = f"CREATE KEYSPACE {_new_name(name, if_not_exists)}"
        if shard_by is not None:
            text += f" SHARD BY {values.choice('shard_by', shard_by, get_args(ShardBy))}"
        if ttl is not None:
            text += f" TTL {values.milliseconds(ttl)}ms"
        if schema is not None:
            text += f" SCHEMA JSON {cortexql_quoted(values.json_text(schema))}"
        await self._session.run(Statement(text))
        return self.keyspace(name)

    @operation
    async def create_collection(
        self,
        name: str,
        dimensions: int,
        *,
        metric: Metric = "cosine",
        index: Index = "hnsw",
        quantization: Quantization | None = None,
        sharded: bool = False,
        if_not_exists: bool = False,
    ) -> C:
        """Creates a collection. With `sharded`, the points are spread by the hash of their IDs."""
        text = (
            f"VCREATE {_new_name(name, if_not_exists)}"
            f" DIM {values.integer('dimensions', dimensions, 1)}"
            f" METRIC {values.choice('metric', metric, get_args(Metric))}"
            f" INDEX {values.choice('index', index, get_args(Index))}"
        )
        if quantization is not None:
            text += f" QUANTIZE {values.choice('quantization', quantization, get_args(Quantization))}"

        async def create_sharded(session: Session) -> None:
            # VCREATE has no placement option. The enclosing transaction may create other tables.
            [before] = (await session.run(Statement("SHOW cortex.default_shard_by"))).rows
            setting = "SELECT set_config('cortex.default_shard_by', $1, true)"
            await session.run(Statement(setting, ["primary_key"]))
            await session.run(Statement(text))
            await session.run(Statement(setting, list(before.values())))

        if sharded:
            await self._session.atomically(create_sharded)
        else:
            await self._session.run(Statement(text))
        return self.collection(name)

    @operation
    async def drop_keyspace(self, name: str, *, if_exists: bool = False) -> None:
        """Drops a keyspace with its keys."""
        quoted = cortexql_quoted(checked_name(name))
        await self._session.run(Statement(f"DROP KEYSPACE {'IF EXISTS ' * if_exists}{quoted}"))

    @operation
    async def drop_collection(self, name: str, *, if_exists: bool = False) -> None:
        """Drops a collection with its points. Fails with 42809 for any other table."""
        # DROP TABLE would accept any table, but VGET accepts only a collection.
        check = f"VGET {cortexql_quoted(checked_name(name))} ''"
        exists = Statement("SELECT to_regclass($1) AS oid", [sql_name(name)], is_read_only=True)
        if if_exists and (await self._session.run(exists)).rows[0]["oid"] is None:
            return
        await self._session.run(Statement(check, is_read_only=True))
        await self._session.run(Statement(f"DROP TABLE {'IF EXISTS ' * if_exists}{sql_name(name)}"))

    @operation
    async def list_keyspaces(self) -> list[str]:
        """Returns the names of the keyspaces."""
        result = await self._session.run(Statement("SHOW KEYSPACES", is_read_only=True))
        return [row["keyspace"] for row in result.rows]

    @operation
    async def list_collections(self) -> list[str]:
        """Returns the names of the collections."""
        result = await self._session.run(Statement("SHOW COLLECTIONS", is_read_only=True))
        return [row["collection"] for row in result.rows]

    @operation
    async def query(self, statement: str, *parameters: object) -> list[dict[str, Any]]:
        """Runs SQL or CortexQL with the placeholders `$1`, `$2` and so on, and returns the rows."""
        return (await self._run_text(statement, parameters)).rows

    @operation
    async def execute(self, statement: str, *parameters: object) -> int:
        """Runs a statement like `query`, and returns the number of affected rows."""
        return (await self._run_text(statement, parameters)).count

    async def _run_text(self, statement: str, parameters: tuple[object, ...]) -> Result:
        converted = [values.sql_parameter(it) for it in parameters]
        checked = Statement(values.text("statement", statement), converted, is_from_caller=True)
        if checked.streams_rows():
            message = "query and execute do not support COPY with STDIN or STDOUT"
            raise Error("0A000", message, hint="Use put_many, upsert_many or a psycopg connection.")
        return await self._session.run(checked)


class _BlockingDatabase(_Database[Keyspace, Collection], Blocking):
    _new_keyspace = Keyspace
    _new_collection = Collection


class _AsyncDatabase(_Database[AsyncKeyspace, AsyncCollection], Awaiting):
    _new_keyspace = AsyncKeyspace
    _new_collection = AsyncCollection


class Transaction(_BlockingDatabase):
    """The argument of a transaction's function. Its operations run in that transaction."""


class AsyncTransaction(_AsyncDatabase):
    """The argument of an asynchronous transaction's function."""


class Client(_BlockingDatabase):
    """A blocking client, which threads can share. `connect` returns one."""

    def __init__(self, pool: Pool) -> None:
        super().__init__(pool)
        self._pool = pool

    def transaction(
        self,
        function: Callable[[Transaction], T],
        *,
        isolation: Isolation | None = None,
        attempts: int = ATTEMPTS,
    ) -> T:
        """Calls `function` in a transaction, commits, and returns the function's result.

        After 40001 or 40P01 the function is called again, up to `attempts` times in total. No other
        error is retried, in particular not a `PartialCommit` or an `UnknownCommit`.
        """

        async def body(session: Session) -> T:
            result = function(Transaction(session))
            if inspect.iscoroutine(result):
                result.close()
                raise TypeError("the blocking client cannot run a coroutine: use connect_async")
            return result

        return finish(_transact(self._pool, body, isolation, attempts))

    def close(self) -> None:
        """Closes the connections."""
        finish(self._pool.close())

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class AsyncClient(_AsyncDatabase):
    """A client for asyncio, which the tasks of one event loop can share."""

    def __init__(self, pool: Pool) -> None:
        super().__init__(pool)
        self._pool = pool

    async def transaction(
        self,
        function: Callable[[AsyncTransaction], Awaitable[T]],
        *,
        isolation: Isolation | None = None,
        attempts: int = ATTEMPTS,
    ) -> T:
        """Awaits `function` in a transaction, with the retries of `Client.transaction`."""
        return await _transact(
            self._pool, lambda session: function(AsyncTransaction(session)), isolation, attempts
        )

    async def close(self) -> None:
        """Closes the connections."""
        await self._pool.close()

    def __await__(self) -> Generator[Any, None, AsyncClient]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> AsyncClient:
        await self._pool.open()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


def connect(
    url: str = "", *, max_connections: int = 10, pool_timeout: float = 30, **options: Any
) -> Client:
    """Connects to a server. `url` and `options` are those of `psycopg.connect`.

    An operation waits up to `pool_timeout` seconds while `max_connections` are in use.
    """
    n_slots = values.integer("max_connections", max_connections, 1)
    pool = Pool(BlockingDriver(url, options, n_slots), pool_timeout)
    finish(pool.open())
    return Client(pool)


def connect_async(
    url: str = "", *, max_connections: int = 10, pool_timeout: float = 30, **options: Any
) -> AsyncClient:
    """Returns a client that connects with `await` or `async with`. The arguments are `connect`'s."""
    n_slots = values.integer("max_connections", max_connections, 1)
    return AsyncClient(Pool(AsyncDriver(url, options, n_slots), pool_timeout))


async def _transact(
    pool: Pool, body: Callable[[Session], Awaitable[T]], isolation: Isolation | None, attempts: int
) -> T:
    begin = "BEGIN"
    if isolation is not None:
        begin += f" ISOLATION LEVEL {values.choice('isolation', isolation, get_args(Isolation))}"

    async def checked_body(session: Session) -> T:
        result = await body(session)
        # The statements of such an object would run only after the commit.
        if inspect.iscoroutine(result):
            result.close()
            raise TypeError("the transaction's function returned a coroutine: await it")
        is_generator = inspect.isgenerator(result) or inspect.isasyncgen(result)
        if is_generator and getattr(result, "__name__", "") != "<genexpr>":
            raise TypeError("the transaction's function returned a generator: return a list")
        return result

    return await pool.atomically(checked_body, begin, values.integer("attempts", attempts, 1))


def _new_name(name: str, if_not_exists: bool) -> str:
    return ("IF NOT EXISTS " if if_not_exists else "") + cortexql_quoted(checked_name(name))
