"""The blocking and the asynchronous calls of psycopg, behind one interface."""

from __future__ import annotations

import asyncio
import json
import struct
import threading
import time
from contextlib import AbstractAsyncContextManager
from typing import Any, Protocol

import psycopg
from psycopg.abc import Buffer
from psycopg.adapt import AdaptersMap, Dumper, Loader
from psycopg.pq import Format
from psycopg.types import TypeInfo

from . import results, values
from .statements import Result, Statement

# Unlike in PostgreSQL with pgvector, these OIDs are the same in every database.
_VECTOR = TypeInfo("vector", 9_000_001, 9_000_002)
_HALFVEC = TypeInfo("halfvec", 9_000_003, 9_000_004)


class _BinaryDumper(Dumper):
    """Subclasses declare the type. Without one, the server would read the bytes as any type."""

    format = Format.BINARY

    def dump(self, value: values.Binary) -> bytes:
        return value.data


class _VectorDumper(_BinaryDumper):
    oid = _VECTOR.oid


class _JsonDumper(_BinaryDumper):
    oid = psycopg.postgres.types["jsonb"].oid


class _TimestampDumper(_BinaryDumper):
    oid = psycopg.postgres.types["timestamptz"].oid


class _JsonElementDumper(Dumper):
    """psycopg sends the elements of a list as text."""

    oid = _JsonDumper.oid

    def dump(self, value: values.BinaryJson) -> bytes:
        return value.data[1:]


class _VectorElementDumper(Dumper):
    oid = _VECTOR.oid

    def dump(self, value: values.BinaryVector) -> bytes:
        return json.dumps([it for (it,) in struct.iter_unpack(">f", value.data[4:])]).encode()


class _VectorLoader(Loader):
    def load(self, data: Buffer) -> list[float]:
        components: list[float] = json.loads(bytes(data), parse_int=float)
        return components


def _connection_options(options: dict[str, Any]) -> dict[str, Any]:
    context = psycopg.adapters if options.get("context") is None else options["context"]
    adapters = AdaptersMap(context.adapters)
    for info in (_VECTOR, _HALFVEC):
        info.register(adapters)
        adapters.register_loader(info.oid, _VectorLoader)
    adapters.register_dumper(values.BinaryVector, _VectorElementDumper)
    adapters.register_dumper(values.BinaryJson, _JsonElementDumper)
    # The dumper that is registered last applies to a parameter.
    adapters.register_dumper(values.BinaryVector, _VectorDumper)
    adapters.register_dumper(values.BinaryJson, _JsonDumper)
    adapters.register_dumper(values.BinaryTimestamp, _TimestampDumper)
    return {**options, "autocommit": True, "client_encoding": "UTF8", "context": adapters}


def _prepare(statement: Statement, options: dict[str, Any]) -> bool | None:
    """Returns psycopg's argument `prepare`, for which None means after some executions.

    A prepared statement keeps its parameter and result types when another session alters a table.
    The caller's statements are therefore prepared only on request.
    """
    return False if statement.is_from_caller and "prepare_threshold" not in options else None


class _Cursor(psycopg.RawCursor[Any]):
    """Always uses the extended protocol, in which the server rejects several statements.

    The only public way is pipeline mode, in which psycopg can lose the error of a commit.
    """

    def _execute_send(self, query: Any, **options: Any) -> None:
        super()._execute_send(query, **{**options, "force_extended": True})


class _AsyncCursor(psycopg.AsyncRawCursor[Any]):
    """The asynchronous counterpart of `_Cursor`."""

    def _execute_send(self, query: Any, **options: Any) -> None:
        super()._execute_send(query, **{**options, "force_extended": True})


class Driver(Protocol):
    """The operations that wait. A slot is the right to use one connection of the pool."""

    async def connect(self) -> Any: ...
    async def close(self, connection: Any) -> None: ...
    async def execute(self, connection: Any, statement: Statement) -> Result: ...
    async def sleep(self, seconds: float) -> None: ...
    async def acquire_slot(self, timeout: float) -> bool: ...
    def release_slot(self) -> None: ...
    def new_lock(self) -> AbstractAsyncContextManager[None]: ...


class _ThreadLock:
    def __init__(self) -> None:
        self._lock = threading.Lock()

    async def __aenter__(self) -> None:
        self._lock.acquire()

    async def __aexit__(self, *_: object) -> None:
        self._lock.release()


class BlockingDriver:
    """Blocks the calling thread, and never suspends."""

    def __init__(self, url: str, options: dict[str, Any], n_slots: int) -> None:
        self._url = url
        self._options = _connection_options(options)
        self._slots = threading.Semaphore(n_slots)

    async def connect(self) -> psycopg.Connection[Any]:
        return psycopg.Connection.connect(self._url, **self._options)

    async def close(self, connection: psycopg.Connection[Any]) -> None:
        connection.close()

    async def execute(self, connection: psycopg.Connection[Any], statement: Statement) -> Result:
        # Other cursor classes would read a "%" in a name as a placeholder.
        with _Cursor(connection) as cursor:
            text, prepare = statement.text.encode(), _prepare(statement, self._options)
            if statement.copy_data is not None:
                with cursor.copy(text) as copy:
                    copy.write(statement.copy_data)
            else:
                cursor.execute(text, statement.parameters, prepare=prepare)
            return results.read(cursor, statement)

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    async def acquire_slot(self, timeout: float) -> bool:
        return self._slots.acquire(timeout=timeout)

    def release_slot(self) -> None:
        self._slots.release()

    def new_lock(self) -> _ThreadLock:
        return _ThreadLock()


class AsyncDriver:
    """Waits in the event loop of asyncio."""

    def __init__(self, url: str, options: dict[str, Any], n_slots: int) -> None:
        self._url = url
        self._options = _connection_options(options)
        self._slots = asyncio.Semaphore(n_slots)

    async def connect(self) -> psycopg.AsyncConnection[Any]:
        return await psycopg.AsyncConnection.connect(self._url, **self._options)

    async def close(self, connection: psycopg.AsyncConnection[Any]) -> None:
        await connection.close()

    async def execute(
        self, connection: psycopg.AsyncConnection[Any], statement: Statement
    ) -> Result:
        async with _AsyncCursor(connection) as cursor:
            text, prepare = statement.text.encode(), _prepare(statement, self._options)
            if statement.copy_data is not None:
                async with cursor.copy(text) as copy:
                    await copy.write(statement.copy_data)
            else:
                await cursor.execute(text, statement.parameters, prepare=prepare)
            return results.read(cursor, statement)

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def acquire_slot(self, timeout: float) -> bool:
        if not self._slots.locked():
            return await self._slots.acquire()
        try:
            return await asyncio.wait_for(self._slots.acquire(), timeout)
        except asyncio.TimeoutError:
            return False

    def release_slot(self) -> None:
        self._slots.release()

    def new_lock(self) -> asyncio.Lock:
        return asyncio.Lock()
