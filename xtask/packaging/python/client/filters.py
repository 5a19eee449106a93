"""Conditions on the fields of documents and of vector metadata."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import NoReturn

from . import values
from .statements import Parameters, cortexql_quoted, sql_string


class Filter(ABC):
    """A condition. Combine conditions with `&`, `|` and `~`."""

    @abstractmethod
    def _render(self, parameters: Parameters, column: str | None, is_negated: bool) -> str:
        """Returns the condition or its complement: in SQL on `column`, or else in CortexQL."""

    def __and__(self, other: Where) -> Filter:
        return _joined(True, [self, _as_filter(other)])

    def __or__(self, other: Where) -> Filter:
        return _joined(False, [self, _as_filter(other)])

    def __invert__(self) -> Filter:
        return _Not(self)

    def __bool__(self) -> NoReturn:
        # `a and b` and `1 < field < 5` would silently drop one of the conditions.
        raise TypeError("a filter has no truth value: combine filters with &, | and ~")


Where = Filter | Mapping[str, object]
"""A filter, or a mapping of top-level fields to the values that they must equal."""


class Field:
    """A path into a document, such as `Field("address", "city")` or `Field("tags", 0)`."""

    def __init__(self, name: str, *path: str | int) -> None:
        self.path = (values.text("a field name", name), *map(_checked_step, path))

    def __repr__(self) -> str:
        return f"Field({', '.join(map(repr, self.path))})"

    def __eq__(self, value: object) -> Filter:  # type: ignore[override]
        return self._compared("=", value)

    def __ne__(self, value: object) -> Filter:  # type: ignore[override]
        return ~self._compared("=", value)

    def __lt__(self, value: object) -> Filter:
        return self._compared("<", value)

    def __le__(self, value: object) -> Filter:
        return self._compared("<=", value)

    def __gt__(self, value: object) -> Filter:
        return self._compared(">", value)

    def __ge__(self, value: object) -> Filter:
        return self._compared(">=", value)

    def is_in(self, choices: Iterable[object]) -> Filter:
        """Matches a value that equals one of the choices."""
        if isinstance(choices, (str, bytes)):
            raise TypeError(f"choices must be an iterable of values, not {type(choices).__name__}")
        operands = tuple(map(values.jsonb, choices))
        return _Comparison(self, "IN", operands) if operands else _Joined(False, ())

    def like(self, pattern: str) -> Filter:
        """Matches a string against a LIKE pattern, with the wildcards `%` and `_`."""
        return _Comparison(self, "LIKE", (values.text("pattern", pattern),))

    def exists(self) -> Filter:
        """Matches any value, including JSON's null."""
        return _Exists(self)

    def _compared(self, operator: str, value: object) -> Filter:
        return _Comparison(self, operator, (values.jsonb(value),))


def _checked_step(step: str | int) -> str | int:
    if isinstance(step, str):
        return values.text("a field name", step)
    return values.integer("an array index", step, 0)


@dataclass(frozen=True, eq=False)
class _Comparison(Filter):
    field: Field
    operator: str
    operands: tuple[object, ...]

    def _render(self, parameters: Parameters, column: str | None, is_negated: bool) -> str:
        path = _path(self.field, column)
        operands = ", ".join(map(parameters.add, self.operands))
        if self.operator == "IN":
            test = f"{path} IN ({operands})"
        elif column is None or self.operator == "=":
            test = f"{path} {self.operator} {operands}"
        # The other SQL forms add the type checks that are part of CortexQL's operators.
        elif self.operator == "LIKE":
            test = f"jsonb_typeof({path}) = 'string' AND {path} #>> '{{}}' LIKE {operands}"
        else:
            same_type = f"jsonb_typeof({path}) = jsonb_typeof({operands})"
            test = f"{path} {self.operator} {operands} AND {same_type}"
        if not is_negated:
            return test
        # A comparison with a missing field is NULL, so NOT alone would not match that document.
        return f"NOT ({_Exists(self.field)._render(parameters, column, False)} AND {test})"


@dataclass(frozen=True, eq=False)
class _Exists(Filter):
    field: Field

    def _render(self, parameters: Parameters, column: str | None, is_negated: bool) -> str:
        path = _path(self.field, column)
        test = f"EXISTS {path}" if column is None else f"{path} IS NOT NULL"
        return f"NOT ({test})" if is_negated else test


@dataclass(frozen=True, eq=False)
class _Not(Filter):
    inner: Filter

    def _render(self, parameters: Parameters, column: str | None, is_negated: bool) -> str:
        return self.inner._render(parameters, column, not is_negated)


@dataclass(frozen=True, eq=False)
class _Joined(Filter):
    needs_all: bool
    terms: tuple[Filter, ...]

    def _render(self, parameters: Parameters, column: str | None, is_negated: bool) -> str:
        needs_all = self.needs_all != is_negated
        if not self.terms:
            return "1 = 1" if needs_all else "1 = 0"
        terms = (term._render(parameters, column, is_negated) for term in self.terms)
        return f"({(' AND ' if needs_all else ' OR ').join(terms)})"


def _path(field: Field, column: str | None) -> str:
    return cortexql_path(field) if column is None else f"({sql_value(column, field)})"


def _joined(needs_all: bool, filters: list[Filter]) -> Filter:
    """Flattens a chain of one operator, because the server limits the nesting of parentheses."""
    terms: list[Filter] = []
    for it in filters:
        terms += it.terms if isinstance(it, _Joined) and it.needs_all == needs_all else [it]
    return _Joined(needs_all, tuple(terms))


def _as_filter(where: Where) -> Filter:
    if isinstance(where, Filter):
        return where
    if isinstance(where, Mapping):
        return _Joined(True, tuple(Field(name) == value for name, value in where.items()))
    raise TypeError(f"where must be a Filter or a mapping, not {type(where).__name__}")


def as_field(field: str | Field) -> Field:
    """Reads a string as the name of one top-level field, even if it contains dots."""
    return field if isinstance(field, Field) else Field(field)


def clause(
    keyword: str, where: Where | None, parameters: Parameters, sql_column: str | None = None
) -> str:
    """Returns the keyword and the condition, or nothing if there is no filter.

    The condition is CortexQL, unless `sql_column` names the column of the documents.
    """
    if where is None:
        return ""
    return f" {keyword} {_as_filter(where)._render(parameters, sql_column, False)}"


def cortexql_path(field: Field) -> str:
    """Returns `JSON(path)`. The names are quoted inside the path, and the path is quoted again."""
    steps = (f"[{cortexql_quoted(it) if isinstance(it, str) else it}]" for it in field.path)
    return f"JSON({cortexql_quoted('$' + ''.join(steps))})"


def sql_value(column: str, field: Field) -> str:
    """Returns the SQL expression that CortexQL compares, which is the key of a btree index."""
    steps = (str(it).replace("\\", "\\\\").replace('"', '\\"') for it in field.path)
    array = "{" + ",".join(f'"{step}"' for step in steps) + "}"
    return f"{column} #> {sql_string(array)}"


def sql_text(column: str, field: Field) -> str:
    """Returns the SQL expression that a hybrid search ranks, which is the key of a BM25 index."""
    *outer, last = (sql_string(it) if isinstance(it, str) else str(it) for it in field.path)
    return f"{' -> '.join([column, *outer])} ->> {last}"
