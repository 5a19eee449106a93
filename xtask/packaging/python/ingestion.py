"""Splits documents into chunks, embeds the chunks, and loads them into a table. Needs psycopg 3.

Each row stores a fingerprint of its whole document. A document is up to date if the table has the
expected number of rows for it, all with the expected fingerprint. There is no separate record of
progress, because a partial commit could store that record without the rows.
"""

from __future__ import annotations

import hashlib
import json
import math
import re
import struct
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, Callable, Iterable, Iterator, Mapping, SupportsFloat

import psycopg
from psycopg import sql
from psycopg.pq import TransactionStatus
from psycopg.rows import TupleRow, tuple_row

__all__ = ["Document", "IngestResult", "ingest", "split_text"]

_DIMENSIONS_MAX = 16_000
# The server truncates a longer identifier, which could then name another table.
_NAME_BYTES_MAX = 63
# The document ID is part of the primary key, whose size is limited.
_ID_BYTES_MAX = 2_000
# Ends of a paragraph, a sentence, a line and a word, in order of preference.
_BOUNDARIES = [re.compile(it) for it in (r"\n\s*\n", r"(?<=[.!?])\s|(?<=[。！？])", r"\n", r"\s")]
_WORD_START = re.compile(r"(?<=[\s。！？])\S")
_NOT_WHITESPACE = re.compile(r"\S")


@dataclass(frozen=True)
class Document:
    """A text with a stable, unique ID. Each chunk of the text stores the metadata as `jsonb`."""

    id: str
    text: str
    metadata: Mapping[str, object] = field(default_factory=dict)


@dataclass
class IngestResult:
    """Counts of the documents written, the documents skipped, and the chunks written."""

    written: int = 0
    unchanged: int = 0
    chunks: int = 0


@dataclass(frozen=True)
class _SplitDocument:
    id: str
    chunks: list[str]
    metadata_json: str
    fingerprint: bytes


def split_text(text: str, size: int = 800, overlap: int | None = None) -> list[str]:
    """Splits a text into chunks of at most `size` characters, without surrounding whitespace.

    A chunk ends after a paragraph, sentence, line or word if its second half has such a boundary.
    The next chunk repeats the whole words of the last `overlap` characters, by default `size // 8`.
    """
    if not isinstance(text, str):
        raise TypeError(f"text must be a str, not {type(text).__name__}")
    _check_integer("size", size, 1)
    if overlap is None:
        overlap = size // 8
    _check_integer("overlap", overlap, 0, size // 2)

    chunks = []
    text = text.strip()
    start = end = 0
    while unread := _NOT_WHITESPACE.search(text, end):
        earliest = max(start + 1, unread.start() - overlap)
        repeated = _WORD_START.search(text, earliest, end)
        start = (repeated or unread).start()
        end = _chunk_end(text, start, size)
        chunks.append(text[start:end].rstrip())
    return chunks


def _chunk_end(text: str, start: int, size: int) -> int:
    limit = start + size
    if limit >= len(text):
        return len(text)
    for boundary in _BOUNDARIES:
        matches = boundary.finditer(text, start + size // 2 + 1, limit + 1)
        ends = [match.start() for match in matches if match.start() <= limit]
        if ends:
            return ends[-1]
    return limit


def ingest(
    connection: psycopg.Connection[Any],
    table: str,
    documents: Iterable[Document],
    embed: Callable[[list[str]], Iterable[Iterable[SupportsFloat]]],
    *,
    model: str,
    dimensions: int,
    schema: str | None = None,
    split: Callable[[str], Iterable[str]] = split_text,
    batch_size: int = 256,
) -> IngestResult:
    """Stores the chunks and embeddings of new and changed documents, committing batch by batch.

    To resume after any error, including a partial commit, repeat the call with the same documents.
    A document without chunks is deleted. If an ID occurs twice, the later document is stored.

    Args:
        connection: A connection without an open transaction.
        table: The case-sensitive table name. A missing table is created.
        documents: The documents, which are read once. Memory holds one batch and one document.
        embed: Returns one vector for each text of a list.
        model: A name for `embed`. Documents stored under another name are embedded again.
        dimensions: The length of each vector.
        schema: The table's schema. By default `search_path` applies.
        split: Returns the chunks of a text.
        batch_size: The most chunks per call of `embed`. It also limits a transaction, except
            that a larger document is written in one transaction.

    Raises:
        TypeError, ValueError: An argument, a document, a vector or the table is invalid.
        psycopg.Error: A statement or the connection failed.
    """
    if not isinstance(connection, psycopg.Connection):
        raise TypeError(f"connection must be a psycopg.Connection, not {type(connection).__name__}")
    _check_name("table", table, _NAME_BYTES_MAX)
    if schema is not None:
        _check_name("schema", schema, _NAME_BYTES_MAX)
    if isinstance(documents, (str, bytes)) or not isinstance(documents, Iterable):
        raise TypeError(f"documents must be an iterable of Document, not {type(documents).__name__}")
    for label, function in (("embed", embed), ("split", split)):
        if not callable(function):
            raise TypeError(f"{label} must be callable, not {type(function).__name__}")
    _check_text("model", model)
    _check_integer("dimensions", dimensions, 1, _DIMENSIONS_MAX)
    _check_integer("batch_size", batch_size, 1)

    name = sql.Identifier(table) if schema is None else sql.Identifier(schema, table)
    target = _ChunkTable(connection, name, dimensions)
    target.create_or_check()
    result = IngestResult()
    for batch in _batches((_split_document(it, split, model) for it in documents), batch_size):
        outdated = target.outdated(batch)
        result.unchanged += len(batch) - len(outdated)
        if outdated:
            # Embedding is slow, so it finishes before the transaction takes locks.
            vectors = list(_embed_chunks(outdated, embed, dimensions, batch_size))
            target.replace(outdated, iter(vectors))
            result.written += len(outdated)
            result.chunks += len(vectors)
    return result


class _ChunkTable:
    """The statements on a table of chunks. Each method runs in its own transaction."""

    def __init__(self, connection: psycopg.Connection[Any], name: sql.Identifier, dimensions: int):
        self._connection = connection
        self._name = name.as_string(connection)
        self._has_row_security = False
        self._columns = {
            "document_id": "text",
            "chunk_index": "integer",
            "body": "text",
            "metadata": "jsonb",
            "fingerprint": "bytea",
            "embedding": f"vector({dimensions})",
        }

    @contextmanager
    def _transaction(self) -> Iterator[psycopg.RawCursor[TupleRow]]:
        # Inside the caller's transaction, psycopg would use a savepoint and commit nothing.
        # UNKNOWN means a broken connection, which psycopg reports.
        status = self._connection.info.transaction_status
        if status not in (TransactionStatus.IDLE, TransactionStatus.UNKNOWN):
            raise ValueError(
                f"could not ingest into {self._name}: the connection has an open transaction"
            )
        # Other cursor classes would read a "%" in the table name as a placeholder.
        with psycopg.RawCursor(self._connection, row_factory=tuple_row) as cursor:
            with self._connection.transaction():
                yield cursor

    def create_or_check(self) -> None:
        """Creates the table, or checks its column types, because binary COPY does not cast."""
        with self._transaction() as cursor:
            cursor.execute(
                """SELECT attname, format_type(atttypid, atttypmod) FROM pg_attribute
                   WHERE attrelid = to_regclass($1) AND NOT attisdropped""",
                [self._name],
            )
            types = {column: type_name for column, type_name in cursor}
            if not types:
                columns = ", ".join(f"{name} {it} NOT NULL" for name, it in self._columns.items())
                # With this shard key a document is on one shard, so it changes atomically.
                cursor.execute(
                    f"""CREATE TABLE IF NOT EXISTS {self._name}
                        ({columns}, PRIMARY KEY (document_id, chunk_index))
                        WITH (shard_by = 'hash(document_id)')"""
                )
                return
            cursor.execute("SELECT row_security_active(to_regclass($1)::oid)", [self._name])
            self._has_row_security = cursor.fetchone() == (True,)
        for column, expected in self._columns.items():
            if types.get(column) != expected:
                raise ValueError(
                    f'could not ingest into {self._name}: column "{column}" must be {expected}, '
                    f"but is {types.get(column, 'missing')}"
                )

    def outdated(self, documents: list[_SplitDocument]) -> list[_SplitDocument]:
        """Returns the documents that have missing rows, or rows of another version."""
        stored: dict[str, list[bytes]] = {it.id: [] for it in documents}
        with self._transaction() as cursor:
            cursor.execute(
                f"SELECT document_id, fingerprint FROM {self._name} WHERE document_id = ANY($1)",
                [list(stored)],
            )
            for document_id, fingerprint in cursor:
                stored[document_id].append(fingerprint)
        return [it for it in documents if stored[it.id] != [it.fingerprint] * len(it.chunks)]

    def replace(self, documents: list[_SplitDocument], vectors: Iterator[bytes]) -> None:
        """Replaces all rows of the documents. `vectors` yields one encoded vector per chunk."""
        with self._transaction() as cursor:
            ids = [it.id for it in documents]
            cursor.execute(f"DELETE FROM {self._name} WHERE document_id = ANY($1)", [ids])
            columns = ", ".join(self._columns)
            if self._has_row_security:
                self._insert(cursor, documents, vectors)
                return
            with cursor.copy(f"COPY {self._name} ({columns}) FROM STDIN (FORMAT binary)") as copy:
                # The metadata and the vector are already encoded, and `bytea` sends them unchanged.
                copy.set_types(["text", "int4", "text", "bytea", "bytea", "bytea"])
                for it in documents:
                    # The binary format of `jsonb` is a version byte and the JSON text.
                    jsonb = b"\x01" + it.metadata_json.encode()
                    for index, body in enumerate(it.chunks):
                        copy.write_row((it.id, index, body, jsonb, it.fingerprint, next(vectors)))

    def _insert(
        self,
        cursor: psycopg.RawCursor[TupleRow],
        documents: list[_SplitDocument],
        vectors: Iterator[bytes],
    ) -> None:
        """Writes the rows without COPY, which row-level security does not allow."""
        cursor.executemany(
            f"INSERT INTO {self._name} ({', '.join(self._columns)}) VALUES ($1, $2, $3, $4, $5, $6)",
            (
                (it.id, index, body, it.metadata_json, it.fingerprint, _vector_text(next(vectors)))
                for it in documents
                for index, body in enumerate(it.chunks)
            ),
        )


def _split_document(
    document: Document, split: Callable[[str], Iterable[str]], model: str
) -> _SplitDocument:
    if not isinstance(document, Document):
        raise TypeError(f"each document must be a Document, not {type(document).__name__}")
    prefix = f"could not ingest document {document.id!r:.200}"
    _check_name(f"{prefix}: id", document.id, _ID_BYTES_MAX)
    _check_text(f"{prefix}: text", document.text)
    metadata = _encode_metadata(f"{prefix}: metadata", document.metadata)
    parts = split(document.text)
    if isinstance(parts, str) or not isinstance(parts, Iterable):
        raise TypeError(f"{prefix}: split must return an iterable of str, not {type(parts).__name__}")
    chunks = []
    for part in parts:
        _check_text(f"{prefix}: a chunk", part)
        if part.strip():
            chunks.append(part)
    fingerprint = hashlib.sha256(json.dumps([model, metadata, chunks]).encode()).digest()
    return _SplitDocument(document.id, chunks, metadata, fingerprint)


def _encode_metadata(label: str, metadata: Mapping[str, object]) -> str:
    """Returns JSON that is ASCII and does not depend on the order of the keys."""
    if not isinstance(metadata, Mapping):
        raise TypeError(f"{label} must be a mapping, not {type(metadata).__name__}")
    try:
        encoded = json.dumps(dict(metadata), sort_keys=True, allow_nan=False)
    except (TypeError, ValueError) as error:
        raise ValueError(f"{label} is not valid JSON: {error}") from error
    pending: list[object] = [metadata]
    while pending:
        value = pending.pop()
        if isinstance(value, str):
            _check_text(label, value)
        elif isinstance(value, Mapping):
            pending.extend(value.items())
        elif isinstance(value, (list, tuple)):
            pending.extend(value)
    return encoded


def _batches(documents: Iterable[_SplitDocument], size: int) -> Iterator[list[_SplitDocument]]:
    """Groups whole documents with distinct IDs into batches of at most `size` chunks."""
    batch: dict[str, _SplitDocument] = {}
    batch_weight = 0
    for document in documents:
        # Empty documents count too, so that a stream of deletions uses bounded memory.
        weight = max(len(document.chunks), 1)
        if batch and (batch_weight + weight > size or document.id in batch):
            yield list(batch.values())
            batch, batch_weight = {}, 0
        batch[document.id] = document
        batch_weight += weight
    if batch:
        yield list(batch.values())


def _embed_chunks(
    documents: list[_SplitDocument],
    embed: Callable[[list[str]], Iterable[Iterable[SupportsFloat]]],
    dimensions: int,
    batch_size: int,
) -> Iterator[bytes]:
    chunks = [(document.id, body) for document in documents for body in document.chunks]
    for start in range(0, len(chunks), batch_size):
        batch = chunks[start : start + batch_size]
        returned = embed([body for _, body in batch])
        if not isinstance(returned, Iterable):
            raise TypeError(f"embed must return vectors, not {type(returned).__name__}")
        vectors = list(returned)
        if len(vectors) != len(batch):
            raise ValueError(f"embed returned {len(vectors)} vectors for {len(batch)} texts")
        for (document_id, _), vector in zip(batch, vectors):
            label = f"could not ingest document {document_id!r}: the embedding"
            yield _encode_vector(label, vector, dimensions)


def _encode_vector(label: str, vector: Iterable[SupportsFloat], dimensions: int) -> bytes:
    """Returns pgvector's binary format: the length, two unused bytes, and 32-bit floats."""
    try:
        values = list(vector)
        if len(values) != dimensions:
            raise ValueError(f"{label} has {len(values)} dimensions instead of {dimensions}")
        if not all(map(math.isfinite, values)):
            raise ValueError(f"{label} contains NaN or infinity")
        return struct.pack(f">H2x{dimensions}f", dimensions, *map(float, values))
    except TypeError as error:
        raise TypeError(f"{label} must be a sequence of numbers: {error}") from error
    except OverflowError as error:
        raise ValueError(f"{label} has a value that is out of range for a 32-bit float") from error


def _vector_text(encoded: bytes) -> str:
    """Converts the result of `_encode_vector` to the text form, without rounding."""
    return str([value for (value,) in struct.iter_unpack(">f", encoded[4:])])


def _check_integer(label: str, value: int, minimum: int, maximum: int | None = None) -> None:
    if not isinstance(value, int) or isinstance(value, bool):
        raise TypeError(f"{label} must be an int, not {type(value).__name__}")
    if value < minimum:
        raise ValueError(f"{label} must be at least {minimum}, not {value}")
    if maximum is not None and value > maximum:
        raise ValueError(f"{label} must be at most {maximum}, not {value}")


def _check_text(label: str, value: str) -> None:
    if not isinstance(value, str):
        raise TypeError(f"{label} must be a str, not {type(value).__name__}")
    if invalid := re.search("[\0\ud800-\udfff]", value):
        raise ValueError(f"{label} contains U+{ord(invalid.group()):04X}, which cannot be stored")


def _check_name(label: str, value: str, bytes_max: int) -> None:
    _check_text(label, value)
    if not 1 <= len(value.encode()) <= bytes_max:
        raise ValueError(f"{label} must have 1 to {bytes_max} bytes, not {len(value.encode())}")
