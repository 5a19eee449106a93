"""Vectors with IDs and metadata, and vector and hybrid search."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterable, Iterable, Mapping
from typing import Any, NamedTuple

from . import bulk, values
from .calls import Awaiting, Blocking, iteration, operation
from .errors import Error
from .filters import Field, Where, as_field, clause, cortexql_path, sql_text, sql_value
from .sessions import Session
from .statements import (
    Parameters,
    Statement,
    checked_name,
    cortexql_quoted,
    index_name,
    sql_name,
    sql_string,
)
from .values import Vector

Meta = Mapping[str, object]
PointInput = tuple[str, Vector] | tuple[str, Vector, Meta | None]


class Point(NamedTuple):
    """A stored vector. `meta` is empty if the vector has no metadata."""

    id: str
    vector: list[float]
    meta: dict[str, Any]


class Hit(NamedTuple):
    """A result of a vector search. A smaller distance is nearer, with every metric."""

    id: str
    distance: float
    meta: dict[str, Any]


class HybridHit(NamedTuple):
    """A result of a hybrid search. A higher score is better."""

    id: str
    score: float
    meta: dict[str, Any]


class _Collection:
    def __init__(self, session: Session, name: str) -> None:
        self._session = session
        self.name = checked_name(name)
        self._table = sql_name(self.name)
        self._quoted = cortexql_quoted(self.name)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.name!r}>"

    @operation
    async def upsert(self, id: str, vector: Vector, meta: Meta | None = None) -> None:
        """Stores a point, and replaces the vector and the metadata of an existing ID."""
        parameters = Parameters([values.text("id", id), values.vector(vector)])
        text = f"VPUT {self._quoted} $1 VECTOR($2)"
        if meta is not None:
            text += f" META {parameters.add(values.json_object('meta', meta))}"
        await self._session.run(Statement(text, parameters))

    @operation
    async def upsert_many(
        self,
        points: Iterable[PointInput] | AsyncIterable[PointInput],
        *,
        batch_size: int = bulk.BATCH_SIZE,
    ) -> int:
        """Stores `(id, vector)` or `(id, vector, meta)` tuples, and returns their number.

        Each batch commits separately. For a NumPy matrix, pass `zip(ids, matrix)`.
        """
        # VGET fails unless the table has the key and the column types of a collection.
        await self._read(f"VGET {self._quoted} ''", [])
        target = bulk.Target(self._table, ["id", "embedding", "meta"])
        return await bulk.upsert(self._session, target, points, _bulk_row, batch_size)

    @operation
    async def get(self, id: str) -> Point | None:
        """Returns a point, or None if the ID is missing."""
        rows = await self._read(f"VGET {self._quoted} $1", [values.text("id", id)])
        return _point(rows[0]) if rows else None

    @operation
    async def get_many(self, ids: Iterable[str]) -> list[Point]:
        """Returns the points that exist, in the order of `ids`."""
        wanted = values.texts("id", ids)
        text = f"SELECT id, embedding, meta FROM {self._table} WHERE id = ANY($1)"
        found = {row["id"]: _point(row) for row in await self._read(text, [wanted])}
        return [found[id] for id in wanted if id in found]

    @operation
    async def update(self, id: str, fields: Meta) -> bool:
        """Sets top-level fields of the metadata. Returns false if the ID is missing."""
        statement = Statement(
            f"UPDATE {self._table} SET meta = coalesce(meta, '{{}}') || $2 WHERE id = $1",
            [values.text("id", id), values.json_object("fields", fields)],
        )
        return (await self._session.run(statement)).count > 0

    @operation
    async def delete(self, *ids: str) -> int:
        """Deletes points, and returns the number that existed."""
        text = f"DELETE FROM {self._table} WHERE id = ANY($1)"
        return (await self._session.run(Statement(text, [values.texts("id", ids)]))).count

    @operation
    async def delete_where(self, where: Where) -> int:
        """Deletes the matching points, and returns their number."""
        if where is None:
            raise TypeError("delete_where needs a filter")
        parameters = Parameters()
        text = f"DELETE FROM {self._table}{clause('WHERE', where, parameters, 'meta')}"
        return (await self._session.run(Statement(text, parameters))).count

    @operation
    async def count(self, where: Where | None = None) -> int:
        """Returns the number of matching points."""
        parameters = Parameters()
        text = f"SELECT count(*) FROM {self._table}{clause('WHERE', where, parameters, 'meta')}"
        return int((await self._read(text, parameters))[0]["count"])

    @iteration
    async def scan(
        self, where: Where | None = None, *, batch_size: int = 1000
    ) -> AsyncGenerator[Point, None]:
        """Yields the matching points in ID order. Each batch is a separate statement."""
        size = values.integer("batch_size", batch_size, 1)
        comparison, position = ">=", ""
        while True:
            parameters = Parameters([position, size])
            rows = await self._read(
                f"SELECT id, embedding, meta FROM {self._table} WHERE id {comparison} $1"
                f"{clause('AND', where, parameters, 'meta')} ORDER BY id LIMIT $2",
                parameters,
            )
            for row in rows:
                yield _point(row)
            if len(rows) < size:
                return
            comparison, position = ">", rows[-1]["id"]

    @operation
    async def search(
        self, vector: Vector, *, limit: int = 10, where: Where | None = None
    ) -> list[Hit]:
        """Returns the nearest points among those that match the filter, nearest first."""
        parameters = Parameters([values.vector(vector), values.integer("limit", limit, 1)])
        text = f"VSEARCH {self._quoted} VECTOR($1) TOPK $2{clause('FILTER', where, parameters)}"
        rows = await self._read(text, parameters)
        return [Hit(row["id"], row["distance"], row["meta"] or {}) for row in rows]

    @operation
    async def hybrid_search(
        self,
        vector: Vector,
        text: str,
        *,
        field: str | Field,
        limit: int = 10,
        where: Where | None = None,
    ) -> list[HybridHit]:
        """Fuses the ranks of a vector search and a BM25 search. `field` needs a text index."""
        parameters = Parameters(
            [values.vector(vector), values.text("text", text), values.integer("limit", limit, 1)]
        )
        field = as_field(field)
        command = (
            f"VSEARCH {self._quoted} VECTOR($1) TEXT $2 IN {cortexql_path(field)}"
            f" TOPK $3{clause('FILTER', where, parameters)}"
        )
        try:
            rows = await self._read(command, parameters)
        except Error as error:
            if error.sqlstate != "42704" or "no BM25 index" not in error.message:
                raise
            message = f'could not search collection "{self.name}": {field!r} has no text index'
            raise Error("42704", message, hint=f"Call create_text_index({field!r}).") from error
        return [HybridHit(row["id"], row["score"], row["meta"] or {}) for row in rows]

    @operation
    async def create_index(self, field: str | Field) -> None:
        """Creates an index for filters on a field, unless an earlier call has created it."""
        field = as_field(field)
        name = index_name(self.name, "btree", field.path)
        text = f"CREATE INDEX IF NOT EXISTS {name} ON {self._table} (({sql_value('meta', field)}))"
        await self._session.run(Statement(text))

    @operation
    async def create_text_index(self, field: str | Field, *, language: str = "english") -> None:
        """Creates the BM25 index for `hybrid_search`, unless an earlier call has created one."""
        field = as_field(field)
        # The name omits the language, because a search fails if a field has two text indexes.
        name = index_name(self.name, "bm25", field.path)
        statement = Statement(
            f"CREATE INDEX IF NOT EXISTS {name} ON {self._table}"
            f" USING bm25 (({sql_text('meta', field)}))"
            f" WITH (text_config = {sql_string(values.text('language', language))})"
        )
        await self._session.run(statement)

    async def _read(self, text: str, parameters: list[object]) -> list[dict[str, Any]]:
        return (await self._session.run(Statement(text, parameters, is_read_only=True))).rows


class Collection(_Collection, Blocking):
    """A collection of a `Client` or a `Transaction`."""


class AsyncCollection(_Collection, Awaiting):
    """A collection of an `AsyncClient` or an `AsyncTransaction`."""


def _bulk_row(point: PointInput) -> bulk.Row:
    if not isinstance(point, (tuple, list)) or len(point) not in (2, 3):
        raise TypeError("each point must be a tuple (id, vector) or (id, vector, meta)")
    meta = point[2] if len(point) == 3 else None
    return (
        values.text("id", point[0]),
        values.vector(point[1]),
        None if meta is None else values.json_object("meta", meta),
    )


def _point(row: dict[str, Any]) -> Point:
    return Point(row["id"], row["embedding"], row["meta"] or {})
