"""Keys with JSON or binary values, and queries on the documents among them."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterable, Iterable, Mapping
from datetime import timedelta
from typing import Any, NamedTuple

from . import bulk, values
from .calls import Awaiting, Blocking, iteration, operation
from .filters import Field, Where, as_field, clause, cortexql_path, sql_value
from .sessions import Session
from .statements import (
    Parameters,
    Result,
    Statement,
    checked_name,
    cortexql_quoted,
    index_name,
    sql_name,
)
from .values import Duration

_KEYS_PER_STATEMENT = 1000
_BINARY = (bytes, bytearray, memoryview)


class Entry(NamedTuple):
    """A key and its value."""

    key: str
    value: Any


class _Keyspace:
    def __init__(self, session: Session, name: str) -> None:
        self._session = session
        self.name = checked_name(name)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.name!r}>"

    @operation
    async def put(
        self, key: str, value: object, *, ttl: Duration | None = None, if_absent: bool = False
    ) -> bool:
        """Stores bytes or a JSON value. Returns false if `if_absent` prevented the write."""
        parameters = Parameters([values.text("key", key), _stored(value)])
        command = "PUT $1 $2" + _ttl(ttl, parameters) + (" IF ABSENT" if if_absent else "")
        return (await self._write(command, parameters)).count > 0

    @operation
    async def compare_and_set(
        self, key: str, expected: object, value: object, *, ttl: Duration | None = None
    ) -> bool:
        """Stores `value` if the key has the value `expected`. Returns true if it was stored."""
        parameters = Parameters([values.text("key", key), _stored(value), _stored(expected)])
        command = "PUT $1 $2 IF VALUE $3" + _ttl(ttl, parameters)
        return (await self._write(command, parameters)).count > 0

    @operation
    async def put_many(
        self,
        items: Mapping[str, object]
        | Iterable[tuple[str, object]]
        | AsyncIterable[tuple[str, object]],
        *,
        ttl: Duration | None = None,
        batch_size: int = bulk.BATCH_SIZE,
    ) -> int:
        """Stores keys and values, and returns their number. Each batch commits separately."""
        interval = None if ttl is None else values.interval(ttl)
        target = bulk.Target(sql_name(self.name), ["key", "value", "raw"], expires=True, ttl=interval)
        # SCAN creates the default keyspace, and fails unless the table has the columns of a keyspace.
        await self._read("SCAN ALL | LIMIT 0", [])
        pairs = items.items() if isinstance(items, Mapping) else items
        return await bulk.upsert(self._session, target, pairs, _bulk_row, batch_size)

    @operation
    async def get(self, key: str, default: object = None) -> Any:
        """Returns the value of a key, or `default` if the key is missing."""
        # GET returns text, in which the string "1" and the number 1 look the same.
        rows = await self._read("SCAN ALL | WHERE key == $1", [values.text("key", key)])
        return _entry(rows[0]).value if rows else default

    @operation
    async def get_many(self, keys: Iterable[str]) -> dict[str, Any]:
        """Returns the keys that exist with their values, in the order of `keys`."""
        wanted = values.texts("key", keys)
        found: dict[str, Any] = {}
        for start in range(0, len(wanted), _KEYS_PER_STATEMENT):
            parameters = Parameters()
            listed = ", ".join(map(parameters.add, wanted[start : start + _KEYS_PER_STATEMENT]))
            rows = await self._read(f"SCAN ALL | WHERE key IN ({listed})", parameters)
            found.update(map(_entry, rows))
        return {key: found[key] for key in wanted if key in found}

    @operation
    async def exists(self, key: str) -> bool:
        """Returns true if the key exists."""
        return bool((await self._read("EXISTS $1", [values.text("key", key)]))[0]["exists"])

    @operation
    async def update(self, key: str, fields: Mapping[str, object]) -> bool:
        """Sets top-level fields and keeps the TTL. Returns false if the key holds no JSON object."""
        statement = Statement(
            f"UPDATE {sql_name(self.name)} SET value = value || $2"
            " WHERE key = $1 AND jsonb_typeof(value) = 'object'",
            [values.text("key", key), values.json_object("fields", fields)],
        )
        await self._prepare_for_sql()
        return (await self._session.run(statement)).count > 0

    @operation
    async def increment(self, key: str, by: int = 1) -> int:
        """Adds to an integer, and returns the sum. A missing key counts as 0."""
        parameters: list[object] = [values.text("key", key), values.integer("by", by)]
        return int((await self._write("INCR $1 BY $2", parameters)).rows[0]["value"])

    @operation
    async def expire(self, key: str, ttl: Duration) -> bool:
        """Sets the TTL of a key. Returns false if the key is missing."""
        parameters: list[object] = [values.text("key", key), values.interval(ttl)]
        return (await self._write("EXPIRE $1 $2", parameters)).count > 0

    @operation
    async def ttl(self, key: str) -> timedelta | None:
        """Returns the remaining lifetime, or None if the key is missing or never expires."""
        rows = await self._read("TTL $1", [values.text("key", key)])
        return rows[0]["ttl"] if rows else None

    @operation
    async def delete(self, key: str) -> bool:
        """Deletes a key. Returns false if the key is missing."""
        return (await self._write("DELETE $1", [values.text("key", key)])).count > 0

    @operation
    async def delete_where(self, where: Where | None = None, *, prefix: str | None = None) -> int:
        """Deletes the matching keys, and returns their number. `prefix=""` matches all keys."""
        if where is None and prefix is None:
            raise TypeError("delete_where needs a filter or a prefix")
        parameters = Parameters()
        return (await self._write(f"DELETE {_range(where, prefix, parameters)}", parameters)).count

    @operation
    async def find(
        self,
        where: Where | None = None,
        *,
        prefix: str | None = None,
        order_by: str | Field | None = None,
        descending: bool = False,
        limit: int | None = None,
    ) -> list[Entry]:
        """Returns the matching entries, ordered by the field `order_by` and then by key."""
        parameters = Parameters()
        fields = [] if order_by is None else [cortexql_path(as_field(order_by))]
        order = ", ".join(it + (" DESC" if descending else "") for it in [*fields, "key"])
        command = f"SCAN {_range(where, prefix, parameters)} | SORT BY {order}"
        if limit is not None:
            command += f" | LIMIT {parameters.add(values.integer('limit', limit, 0))}"
        return [_entry(row) for row in await self._read(command, parameters)]

    @iteration
    async def scan(
        self, where: Where | None = None, *, prefix: str | None = None, batch_size: int = 1000
    ) -> AsyncGenerator[Entry, None]:
        """Yields the matching entries in key order. Each batch is a separate statement."""
        size = values.integer("batch_size", batch_size, 1)
        position = None
        while True:
            parameters = Parameters()
            command = f"SCAN {_range(where, prefix, parameters)}"
            if position is not None:
                command += f" | WHERE key > {parameters.add(position)}"
            rows = await self._read(f"{command} | LIMIT {parameters.add(size)}", parameters)
            for row in rows:
                yield _entry(row)
            if len(rows) < size:
                return
            position = rows[-1]["key"]

    @operation
    async def count(self, where: Where | None = None, *, prefix: str | None = None) -> int:
        """Returns the number of matching keys."""
        parameters = Parameters()
        command = f"SCAN {_range(where, prefix, parameters)} | AGGREGATE COUNT() AS n"
        return int((await self._read(command, parameters))[0]["n"])

    @operation
    async def create_index(self, field: str | Field, *, unique: bool = False) -> None:
        """Creates an index for filters on a field, unless an earlier call has created it."""
        field = as_field(field)
        name = index_name(self.name, "unique" if unique else "btree", field.path)
        statement = Statement(
            f"CREATE {'UNIQUE ' if unique else ''}INDEX IF NOT EXISTS {name}"
            f" ON {sql_name(self.name)} (({sql_value('value', field)}))"
        )
        await self._prepare_for_sql()
        await self._session.run(statement)

    async def _prepare_for_sql(self) -> None:
        """Creates the default keyspace, which only CortexQL does on first use."""
        if self.name == "kv":
            await self._read("SCAN ALL | LIMIT 0", [])

    async def _read(self, command: str, parameters: list[object]) -> list[dict[str, Any]]:
        text = f"IN {cortexql_quoted(self.name)} {command}"
        return (await self._session.run(Statement(text, parameters, is_read_only=True))).rows

    async def _write(self, command: str, parameters: list[object]) -> Result:
        text = f"IN {cortexql_quoted(self.name)} {command}"
        return await self._session.run(Statement(text, parameters))


class Keyspace(_Keyspace, Blocking):
    """A keyspace of a `Client` or a `Transaction`."""


class AsyncKeyspace(_Keyspace, Awaiting):
    """A keyspace of an `AsyncClient` or an `AsyncTransaction`."""


def _stored(value: object) -> bytes | values.BinaryJson:
    return bytes(value) if isinstance(value, _BINARY) else values.jsonb(value)


def _bulk_row(item: tuple[str, object]) -> bulk.Row:
    if isinstance(item, (str, Mapping)):
        raise TypeError(f"each item must be a key and a value, not {type(item).__name__}")
    key, value = item
    key, stored = values.text("key", key), _stored(value)
    return (key, None, stored) if isinstance(stored, bytes) else (key, stored, None)


def _entry(row: dict[str, Any]) -> Entry:
    return Entry(row["key"], row["value"] if row["raw"] is None else row["raw"])


def _ttl(ttl: Duration | None, parameters: Parameters) -> str:
    return "" if ttl is None else f" TTL {parameters.add(values.interval(ttl))}"


def _range(where: Where | None, prefix: str | None, parameters: Parameters) -> str:
    keys = "ALL" if prefix is None else f"PREFIX {parameters.add(values.text('prefix', prefix))}"
    return keys + clause("| WHERE", where, parameters)
