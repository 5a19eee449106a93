"""Converts the result of a cursor to dictionaries."""

from __future__ import annotations

from typing import Any

import psycopg
import psycopg.abc
from psycopg.adapt import Transformer
from psycopg.pq import Format

from .statements import Result, Statement

AnyCursor = psycopg.RawCursor[Any] | psycopg.AsyncRawCursor[Any]

# psycopg raises these for a value such as the timestamp 'infinity', for an interval in another
# IntervalStyle, and for JSON with very long numbers or very deep nesting.
_CONVERSION_ERRORS = (psycopg.DataError, NotImplementedError, ValueError, OverflowError, RecursionError)


def read(cursor: AnyCursor, statement: Statement) -> Result:
    """Returns the rows that the cursor has received."""
    tag = cursor.statusmessage or ""
    reply = cursor.pgresult
    if reply is None or reply.ntuples == 0:
        return Result([], tag)
    keys = _distinct([column.name for column in cursor.description or []])
    transformer = Transformer(cursor)
    transformer.set_pgresult(reply)
    try:
        rows = transformer.load_rows(0, reply.ntuples, tuple)
    except _CONVERSION_ERRORS:
        if not statement.is_from_caller:
            raise
        # The statement may have committed, so an error would misreport its outcome.
        rows = [
            tuple(_or_text(transformer, reply.ftype(n), reply.get_value(row, n)) for n in range(len(keys)))
            for row in range(reply.ntuples)
        ]
    return Result([dict(zip(keys, row)) for row in rows], tag)


def _or_text(transformer: psycopg.abc.Transformer, oid: int, data: bytes | None) -> object:
    """Converts a value, or returns its text if Python cannot represent the value."""
    if data is None:
        return None
    try:
        return transformer.get_loader(oid, Format.TEXT).load(data)
    except _CONVERSION_ERRORS:
        return bytes(data).decode()


def _distinct(names: list[str]) -> list[str]:
    """Renames repeated columns to `a_2`, `a_3` and so on, like the shell and the HTTP API."""
    keys: dict[str, None] = {}
    for name in names:
        key, n = name, 1
        while key in keys or (n > 1 and key in names):
            n += 1
            key = f"{name}_{n}"
        keys[key] = None
    return list(keys)
