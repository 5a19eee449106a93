"""Statements, their parameters and results, and the quoting of names."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from . import values

# SQL truncates a longer name, which could then refer to another table.
_NAME_BYTES_MAX = 63
# The protocol sends the number of parameters in 16 bits.
_PARAMETERS_MAX = 65_535

_SEPARATOR_OR_WORD = re.compile(r"[\s;]+|(?:--|#)[^\n\r]*|(/\*)|([\w$]+)")
_COMMENT_MARK = re.compile(r"/\*|\*/")


@dataclass(frozen=True)
class Statement:
    """SQL or CortexQL with the placeholders `$1`, `$2` and so on."""

    text: str
    parameters: Sequence[object] = ()
    # A connection that breaks during a read leaves no doubt about a commit.
    is_read_only: bool = False
    # True for the text of `query` and `execute`, whose tables and types the client does not know.
    is_from_caller: bool = False
    # The input of COPY FROM STDIN.
    copy_data: bytes | None = None

    def __post_init__(self) -> None:
        if len(self.parameters) > _PARAMETERS_MAX:
            raise ValueError(
                f"a statement can have {_PARAMETERS_MAX} parameters or filter values,"
                f" not {len(self.parameters)}"
            )

    def ends_transaction(self) -> bool:
        """True for COMMIT, ROLLBACK and their synonyms, but not for ROLLBACK TO a savepoint."""
        words = self._first_words(3)
        if words[:1] == ["rollback"]:
            return "to" not in words
        return words[:1] in (["commit"], ["end"], ["abort"]) or words == ["prepare", "transaction"]

    def streams_rows(self) -> bool:
        """True for COPY FROM STDIN and COPY TO STDOUT."""
        is_copy = self._first_words(1) == ["copy"]
        return is_copy and re.search(r"\bstd(in|out)\b", self.text, re.IGNORECASE) is not None

    def _first_words(self, limit: int) -> list[str]:
        """Returns the words before the first other token, in lower case. Skips nested comments."""
        words: list[str] = []
        position = 0
        while len(words) < limit and (token := _SEPARATOR_OR_WORD.match(self.text, position)):
            position = token.end()
            if token[2]:
                words.append(token[2].lower())
            depth = 1 if token[1] else 0
            while depth and (mark := _COMMENT_MARK.search(self.text, position)):
                depth += 1 if mark[0] == "/*" else -1
                position = mark.end()
        return words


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
