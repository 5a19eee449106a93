"""Upserts a stream of rows by binary COPY, one batch at a time.

COPY cannot replace rows, so each batch goes through a temporary table and INSERT ... ON CONFLICT.
"""

from __future__ import annotations

import struct
import uuid
from collections.abc import AsyncIterable, Callable, Iterable
from typing import TypeVar

from . import values
from .sessions import Session
from .statements import Statement

T = TypeVar("T")

Row = tuple[bytes | None, ...]
"""Column values in their binary formats. The first is the primary key."""

BATCH_SIZE = 1000
_BATCH_BYTES_MAX = 16 << 20
_HEADER = b"PGCOPY\n\xff\r\n\0" + bytes(8)
_TRAILER = b"\xff\xff"
_NULL = b"\xff\xff\xff\xff"


def staging_name() -> str:
    """Returns a unique name, because a temporary table hides any other table with its name."""
    return f"cortexdb_batch_{uuid.uuid4().hex}"


async def upsert(
    session: Session,
    staging: str,
    columns: str,
    merge: Statement,
    items: Iterable[T] | AsyncIterable[T],
    encode: Callable[[T], Row],
    batch_size: int,
) -> int:
    """Copies batches into the table `staging` with `columns`, and runs `merge` after each batch.

    Returns the number of items.
    """
    batch = _Batch(session, staging, columns, merge, values.integer("batch_size", batch_size, 1))
    if isinstance(items, AsyncIterable):
        async for item in items:
            await batch.add(encode(item))
    else:
        for item in items:
            await batch.add(encode(item))
    await batch.flush()
    return batch.n_added


class _Batch:
    def __init__(
        self, session: Session, staging: str, columns: str, merge: Statement, size: int
    ) -> None:
        self._session = session
        self._staging = staging
        self._columns = columns
        self._merge = merge
        self._size = size
        # ON CONFLICT cannot change a row twice, so a later row replaces one with the same key.
        self._rows: dict[bytes | None, bytes] = {}
        self._n_bytes = 0
        self.n_added = 0

    async def add(self, row: Row) -> None:
        fields = (_NULL if it is None else struct.pack(">i", len(it)) + it for it in row)
        encoded = struct.pack(">h", len(row)) + b"".join(fields)
        self._rows[row[0]] = encoded
        self._n_bytes += len(encoded)
        self.n_added += 1
        if len(self._rows) >= self._size or self._n_bytes >= _BATCH_BYTES_MAX:
            await self.flush()

    async def flush(self) -> None:
        if self._rows:
            await self._session.atomically(self._write)
            self._rows.clear()
            self._n_bytes = 0

    async def _write(self, session: Session) -> None:
        data = b"".join([_HEADER, *self._rows.values(), _TRAILER])
        staging = self._staging
        await session.run(Statement(f"CREATE TEMPORARY TABLE {staging} ({self._columns})"))
        await session.run(Statement(f"COPY {staging} FROM STDIN (FORMAT binary)", copy_data=data))
        await session.run(self._merge)
        await session.run(Statement(f"DROP TABLE {staging}"))
