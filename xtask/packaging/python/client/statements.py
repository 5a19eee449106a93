"""Statements, their parameters and results, and the quoting of names."""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from . import values

# SQL truncates a longer name, which could then refer to another table.
_NAME_BYTES_MAX = 63


@dataclass(frozen=True)
class Statement:
    """SQL or CortexQL with the placeholders `$1`, `$2` and so on."""

    text: str
    parameters: Sequence[object] = ()
    # A connection that breaks during a read leaves no doubt about a commit.
    is_read_only: bool = False


@dataclass(frozen=True)
class Result:
    """The rows and the command tag of a statement."""

    rows: list[dict[str, Any]]
    tag: str

    @property
    def count(self) -> int:
        """The row count of the tag. psycopg does not read it from CortexQL's tags."""
        last = self.tag.rpartition(" ")[2]
        return int(last) if last.isdigit() else 0


class Parameters(list[object]):
    """The parameters of a statement that is being built."""

    def add(self, value: object) -> str:
        """Appends a value, and returns its placeholder."""
        self.append(value)
        return f"${len(self)}"


def checked_name(name: str) -> str:
    """Returns the name of a keyspace or collection, if both languages read it unchanged."""
    name = values.text("name", name)
    size = len(name.encode())
    if not 1 <= size <= _NAME_BYTES_MAX:
        raise ValueError(f"name must have 1 to {_NAME_BYTES_MAX} bytes, not {size}")
    return name


def index_name(table: str, *definition: object) -> str:
    """Returns the same SQL name for the same index, so that IF NOT EXISTS finds the index."""
    digest = hashlib.sha256(values.json_text([table, *definition]).encode()).hexdigest()[:12]
    start = table.encode()[: _NAME_BYTES_MAX - len(digest) - 1].decode(errors="ignore")
    return sql_name(f"{start}_{digest}")


def sql_name(name: str) -> str:
    """Quotes a name for SQL."""
    return '"' + name.replace('"', '""') + '"'


def sql_string(text: str) -> str:
    """Quotes a string for a schema change, which takes no parameters."""
    return "E'" + text.replace("\\", "\\\\").replace("'", "''") + "'"


def cortexql_quoted(text: str) -> str:
    """Quotes a name or a string for CortexQL. Unlike in SQL, a backslash starts an escape."""
    return sql_name(text.replace("\\", "\\\\"))
