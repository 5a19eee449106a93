"""Upserts a stream of rows in batches.

A batch goes through binary COPY. COPY cannot replace a row, so a batch with an existing key is sent
as INSERT ... ON CONFLICT. A staging table would avoid the second path, but is no faster than that
INSERT, and needs the TEMPORARY privilege.
"""

from __future__ import annotations

import math
import struct
from collections.abc import AsyncIterable, Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import TypeVar

from . import values
from .sessions import Session
from .statements import Parameters, Statement

T = TypeVar("T")

Value = str | bytes | values.Binary | None

Row = tuple[Value, ...]
"""The values of the columns. The first is the primary key."""

BATCH_SIZE = 1000
# A statement can have 65,535 parameters.
_BATCH_SIZE_MAX = 10_000
_BATCH_BYTES_MAX = 16 << 20
# A lookup of this many keys detects most batches that replace rows, at a fraction of a failed COPY.
_SAMPLE_SIZE = 16
# INSERT can succeed where COPY fails for an existing key, or for row-level security.
_NEEDS_INSERT = ("23505", "0A000")

_COPY_HEADER = b"PGCOPY\n\xff\r\n\0" + bytes(8)
_COPY_TRAILER = struct.pack(">h", -1)
_COPY_NULL = struct.pack(">i", -1)


@dataclass(frozen=True)
class Target:
    """A keyspace or collection. The caller checks its column types, because binary COPY does not."""

    table: str
    # The columns of a row. The first is the primary key.
    columns: Sequence[str]
    # True if the table has the column `expires_at`, which every upsert resets.
    expires: bool = False
    # The interval for `expires_at`. Without it, the column gets its default.
    ttl: str | None = None

    def find_any(self, keys: Sequence[Value]) -> Statement:
        """Returns the statement that returns a row if one of the keys exists."""
        text = f"SELECT 1 FROM {self.table} WHERE {self.columns[0]} = ANY($1) LIMIT 1"
        return Statement(text, [list(keys)], is_read_only=True)

    def copy(self, rows: Iterable[Row]) -> Statement:
        """Returns the statement that adds the rows, and fails if a key exists."""
        parts = [_COPY_HEADER]
        for row in rows:
            parts.append(struct.pack(">h", len(row)))
            for data in map(_binary, row):
                parts += [_COPY_NULL] if data is None else [struct.pack(">i", len(data)), data]
        parts.append(_COPY_TRAILER)
        text = f"COPY {self._table_and_columns()} FROM STDIN (FORMAT binary)"
        return Statement(text, copy_data=b"".join(parts))

    def insert(self, rows: Iterable[Row]) -> Statement:
        """Returns the statement that adds or replaces the rows."""
        parameters = Parameters()
        lists = "), (".join(", ".join(map(parameters.add, row)) for row in rows)
        key, *replaced = [*self.columns, *["expires_at"] * self.expires]
        return Statement(
            f"INSERT INTO {self._table_and_columns()} VALUES ({lists}) ON CONFLICT ({key})"
            f" DO UPDATE SET {', '.join(f'{it} = excluded.{it}' for it in replaced)}",
            parameters,
        )

    def _table_and_columns(self) -> str:
        return f"{self.table} ({', '.join(self.columns)}{', expires_at' if self.ttl else ''})"


async def upsert(
    session: Session,
    target: Target,
    items: Iterable[T] | AsyncIterable[T],
    encode: Callable[[T], Row],
    batch_size: int,
) -> int:
    """Stores the items in batches, and returns their number."""
    size = min(values.integer("batch_size", batch_size, 1), _BATCH_SIZE_MAX)
    batch = _Batch(session, target, size)
    if isinstance(items, AsyncIterable):
        async for item in items:
            await batch.add(encode(item))
    else:
        for item in items:
            await batch.add(encode(item))
    await batch.flush()
    return batch.n_added


def _binary(value: Value) -> bytes | None:
    if isinstance(value, str):
        return value.encode()
    return value.data if isinstance(value, values.Binary) else value


async def _expiry(session: Session, ttl: str) -> values.BinaryTimestamp:
    """Returns the end of a TTL by the server's clock. COPY cannot evaluate an expression."""
    text = "SELECT extract(epoch FROM statement_timestamp() + $1::interval) AS seconds"
    [row] = (await session.run(Statement(text, [ttl], is_read_only=True))).rows
    return values.timestamp(row["seconds"])


class _Batch:
    def __init__(self, session: Session, target: Target, size: int) -> None:
        self._session = session
        self._target = target
        self._size = size
        # ON CONFLICT cannot change a row twice, so a later row replaces one with the same key.
        self._rows: dict[str, Row] = {}
        self._n_bytes = 0
        # After a failed COPY, existing keys are too rare for a sample, or COPY is not allowed.
        self._tries_copy = True
        self.n_added = 0

    async def add(self, row: Row) -> None:
        self._rows[str(row[0])] = row
        self._n_bytes += sum(len(_binary(it) or b"") for it in row)
        self.n_added += 1
        if len(self._rows) >= self._size or self._n_bytes >= _BATCH_BYTES_MAX:
            await self.flush()

    async def flush(self) -> None:
        if self._rows:
            await self._store()
            self._rows.clear()
            self._n_bytes = 0

    async def _store(self) -> None:
        # Concurrent batches lock their rows in the same order.
        rows = [self._rows[key] for key in sorted(self._rows)]
        if self._target.ttl:
            expiry = await _expiry(self._session, self._target.ttl)
            rows = [(*row, expiry) for row in rows]
        if self._tries_copy and await self._seem_new(rows):
            if await self._session.attempt(self._target.copy(rows), _NEEDS_INSERT):
                return
            self._tries_copy = False
        insert = self._target.insert(rows)
        await self._session.atomically(lambda session: session.run(insert))

    async def _seem_new(self, rows: list[Row]) -> bool:
        sample = [row[0] for row in rows[:: math.ceil(len(rows) / _SAMPLE_SIZE)]]
        return not (await self._session.run(self._target.find_any(sample))).rows
