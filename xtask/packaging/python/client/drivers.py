"""The blocking and the asynchronous calls of psycopg, behind one interface."""

from __future__ import annotations

import asyncio
import threading
import time
from contextlib import AbstractAsyncContextManager
from typing import Any, Protocol

import psycopg
from psycopg.adapt import AdaptersMap, Dumper
from psycopg.pq import Format
from psycopg.rows import dict_row

from . import values
from .statements import Result, Statement


class _VectorDumper(Dumper):
    """Declares no type, so the server infers `vector` from the statement."""

    format = Format.BINARY

    def dump(self, value: values.BinaryVector | values.BinaryJson) -> bytes:
        return value.data


class _JsonDumper(_VectorDumper):
    oid = psycopg.postgres.types["jsonb"].oid


def _connection_options(options: dict[str, Any]) -> dict[str, Any]:
    adapters = AdaptersMap(options.get("context", psycopg.adapters).adapters)
    adapters.register_dumper(values.BinaryVector, _VectorDumper)
    adapters.register_dumper(values.BinaryJson, _JsonDumper)
    return {**options, "autocommit": True, "client_encoding": "UTF8", "context": adapters}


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
        with psycopg.RawCursor(connection, row_factory=dict_row) as cursor:
            cursor.execute(statement.text.encode(), statement.parameters)
            rows = cursor.fetchall() if cursor.description else []
            return Result(rows, cursor.statusmessage or "")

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
        async with psycopg.AsyncRawCursor(connection, row_factory=dict_row) as cursor:
            await cursor.execute(statement.text.encode(), statement.parameters)
            rows = await cursor.fetchall() if cursor.description else []
            return Result(rows, cursor.statusmessage or "")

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
