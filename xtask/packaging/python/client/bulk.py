"""Upserts a stream of rows, with one INSERT ... ON CONFLICT for each batch."""

from __future__ import annotations

from collections.abc import AsyncIterable, Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import TypeVar

from . import values
from .sessions import Session
from .statements import Parameters, Statement

T = TypeVar("T")

Value = str | bytes | values.BinaryJson | values.BinaryVector | None

Row = tuple[Value, ...]
"""The values of the columns. The first is the primary key."""

BATCH_SIZE = 1000
# A statement can have 65,535 parameters.
_BATCH_SIZE_MAX = 10_000
_BATCH_BYTES_MAX = 16 << 20


@dataclass(frozen=True)
class Insert:
    """The parts of the statement around its VALUES list."""

    head: str
    tail: str
    # SQL that ends each row. Its parameters come first.
    shared: Sequence[str] = ()
    parameters: Sequence[object] = ()

    def of(self, rows: Iterable[Row]) -> Statement:
        """Returns the statement for these rows."""
        parameters = Parameters(self.parameters)
        lists = "), (".join(", ".join([*map(parameters.add, row), *self.shared]) for row in rows)
        return Statement(f"{self.head} VALUES ({lists}) {self.tail}", parameters)


async def upsert(
    session: Session,
    insert: Insert,
    items: Iterable[T] | AsyncIterable[T],
    encode: Callable[[T], Row],
    batch_size: int,
) -> int:
    """Runs `insert` for each batch, and returns the number of items."""
    size = min(values.integer("batch_size", batch_size, 1), _BATCH_SIZE_MAX)
    batch = _Batch(session, insert, size)
    if isinstance(items, AsyncIterable):
        async for item in items:
            await batch.add(encode(item))
    else:
        for item in items:
            await batch.add(encode(item))
    await batch.flush()
    return batch.n_added


def _size(value: Value) -> int:
    if value is None:
        return 0
    return len(value if isinstance(value, (str, bytes)) else value.data)


class _Batch:
    def __init__(self, session: Session, insert: Insert, size: int) -> None:
        self._session = session
        self._insert = insert
        self._size = size
        # ON CONFLICT cannot change a row twice, so a later row replaces one with the same key.
        self._rows: dict[str, Row] = {}
        self._n_bytes = 0
        self.n_added = 0

    async def add(self, row: Row) -> None:
        self._rows[str(row[0])] = row
        self._n_bytes += sum(map(_size, row))
        self.n_added += 1
        if len(self._rows) >= self._size or self._n_bytes >= _BATCH_BYTES_MAX:
            await self.flush()

    async def flush(self) -> None:
        if self._rows:
            # Concurrent batches lock their rows in the same order.
            statement = self._insert.of(self._rows[key] for key in sorted(self._rows))
            await self._session.atomically(lambda session: session.run(statement))
            self._rows.clear()
            self._n_bytes = 0
