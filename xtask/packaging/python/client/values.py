"""Checks Python values, and encodes them for parameters."""

from __future__ import annotations

import json
import re
import struct
import sys
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal
from typing import Any, SupportsFloat

from .errors import Error

Vector = Iterable[SupportsFloat]
"""A list, a tuple or a one-dimensional NumPy array of numbers."""

Duration = float | timedelta
"""A number of seconds, or a `timedelta`."""

_DIMENSIONS_MAX = 16_000
# The limit of CortexQL, which the SQL of a bulk upsert does not check.
_TTL_MAX = timedelta(days=36_500)
# The Unix time of 2000-01-01, from which a binary timestamp counts.
_TIMESTAMP_EPOCH = 946_684_800
_STRING_OR_LARGE_FLOAT = re.compile(r'"[^"\\]*(?:\\.[^"\\]*)*"|([\d.]+e\+\d+)')


@dataclass(frozen=True)
class Binary:
    """A value in the binary format of its type."""

    data: bytes


class BinaryJson(Binary):
    """A `jsonb`."""


class BinaryVector(Binary):
    """A `vector`."""


class BinaryTimestamp(Binary):
    """A `timestamptz`."""


def text(label: str, value: str) -> str:
    """Returns a string that the server can store. libpq would cut a string at its first NUL."""
    if not isinstance(value, str):
        raise TypeError(f"{label} must be a str, not {type(value).__name__}")
    if "\0" in value:
        raise Error("22021", f"{label} contains U+0000, which cannot be stored")
    # Subclasses, such as NumPy's strings and enums, may have their own psycopg adapters.
    return str.__str__(value)


def texts(label: str, values: Iterable[str]) -> list[str]:
    """Returns the distinct strings in order. A single string would be read as its characters."""
    if isinstance(values, (str, bytes)):
        raise TypeError(f"{label}s must be an iterable of str, not {type(values).__name__}")
    return list(dict.fromkeys(text(label, value) for value in values))


def integer(label: str, value: int, minimum: int | None = None) -> int:
    """Returns a Python or NumPy integer as an `int`."""
    if isinstance(value, bool) or not hasattr(value, "__index__"):
        raise TypeError(f"{label} must be an int, not {type(value).__name__}")
    if minimum is not None and value < minimum:
        raise ValueError(f"{label} must be at least {minimum}, not {value}")
    return int(value)


def choice(label: str, value: str, choices: tuple[str, ...]) -> str:
    """Returns the matching keyword, which is safe to write into a statement."""
    if value not in choices:
        raise ValueError(f"{label} must be one of {', '.join(choices)}, not {value!r}")
    return choices[choices.index(value)]


def milliseconds(duration: Duration) -> int:
    """Returns a TTL in whole milliseconds."""
    if not isinstance(duration, timedelta):
        duration = timedelta(seconds=duration)
    if not timedelta(milliseconds=1) <= duration <= _TTL_MAX:
        raise ValueError(f"ttl must be 1 ms to {_TTL_MAX.days} days, not {duration.total_seconds()} s")
    return duration // timedelta(milliseconds=1)


def interval(duration: Duration) -> str:
    """Returns a TTL as an interval without days, whose length would depend on the time zone."""
    return f"{milliseconds(duration)} milliseconds"


def timestamp(unix_seconds: Decimal) -> BinaryTimestamp:
    """Encodes a time in microseconds."""
    numerator, denominator = unix_seconds.as_integer_ratio()
    microseconds = numerator * 10**6 // denominator - _TIMESTAMP_EPOCH * 10**6
    return BinaryTimestamp(struct.pack(">q", microseconds))


def json_text(value: object) -> str:
    """Returns JSON text. NumPy arrays and numbers become lists and numbers."""
    encoded = json.dumps(value, ensure_ascii=False, allow_nan=False, default=_plain)
    return _STRING_OR_LARGE_FLOAT.sub(_with_fraction, encoded) if "e+" in encoded else encoded


def _with_fraction(token: re.Match[str]) -> str:
    """Writes a float with a fraction, because jsonb would return 1e+23 as an integer."""
    return f"{Decimal(token[1]):f}.0" if token[1] else token[0]


def _plain(value: Any) -> object:
    if isinstance(value, Mapping):
        return dict(value)
    # NumPy converts some times and durations to integers without a unit, and records to tuples.
    if (is_numpy(value, "ndarray") or is_numpy(value, "generic")) and value.dtype.kind in "MmV":
        raise TypeError(f"could not encode a value of type {value.dtype} as JSON")
    if is_numpy(value, "ndarray"):
        return value.tolist()
    if is_numpy(value, "floating"):
        return float(value)
    if is_numpy(value, "generic"):
        return value.item()
    raise TypeError(f"could not encode a value of type {type(value).__name__} as JSON")


def jsonb(value: object) -> BinaryJson:
    """Encodes any JSON value: a version byte, and the text."""
    return BinaryJson(b"\x01" + json_text(value).encode())


def json_object(label: str, value: Mapping[str, object]) -> BinaryJson:
    """Encodes a mapping, and rejects other JSON values."""
    if not isinstance(value, Mapping):
        raise TypeError(f"{label} must be a mapping, not {type(value).__name__}")
    return jsonb(value)


def is_numpy(value: object, class_name: str) -> bool:
    """True for an instance of a NumPy class. A caller that has one has already imported NumPy."""
    numpy = sys.modules.get("numpy")
    return numpy is not None and isinstance(value, getattr(numpy, class_name))


def vector(value: Vector) -> BinaryVector:
    """Encodes the length, two unused bytes and 32-bit floats. The server rejects NaN and infinity."""
    if is_numpy(value, "ndarray"):
        components = _array_components(value)
    elif isinstance(value, (str, bytes, Mapping, set)) or not isinstance(value, Iterable):
        raise TypeError(f"a vector must be a sequence of numbers, not {type(value).__name__}")
    else:
        numbers = tuple(value)
        try:
            components = struct.pack(f">{len(numbers)}f", *numbers)
        except struct.error as error:
            raise TypeError(f"a vector must be a sequence of numbers: {error}") from error
        except OverflowError as error:
            raise ValueError("a vector has a value that does not fit a 32-bit float") from error
    dimensions = len(components) // 4
    if not 1 <= dimensions <= _DIMENSIONS_MAX:
        raise ValueError(f"a vector must have 1 to {_DIMENSIONS_MAX} dimensions, not {dimensions}")
    return BinaryVector(struct.pack(">H2x", dimensions) + components)


def _array_components(array: Any) -> bytes:
    if array.ndim != 1:
        raise ValueError(f"a vector must have one axis, but the array has the shape {array.shape}")
    if array.dtype.kind not in "fiu":
        raise TypeError(f"a vector must be an array of real numbers, not of {array.dtype}")
    return bytes(array.astype(">f4").tobytes())


def sql_parameter(value: object) -> object:
    """Adds two conversions to those of psycopg: a mapping is jsonb, and an array is a vector."""
    if isinstance(value, Mapping):
        return jsonb(value)
    if isinstance(value, Iterable) and is_numpy(value, "ndarray"):
        return vector(value)
    if isinstance(value, list):
        return [sql_parameter(it) for it in value]
    return text("a parameter", value) if isinstance(value, str) else value
