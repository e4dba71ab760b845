"""The type `point`. A value is its binary wire form, which consists of two doubles."""

from __future__ import annotations

import re
import struct
from collections.abc import Callable
from typing import Final

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.types.context import EvalContext
from txndb.sql.types.numeric.floats import format_float
from txndb.sql.types.representations import Representation, ValueKind, bad_binary, invalid_syntax, parse_float
from txndb.text.deferred_pattern import DeferredPattern

TOLERANCE: Final = 1e-6
"""The operators on points treat coordinates as equal if they differ by no more than this."""
_LAYOUT: Final = struct.Struct("!dd")
_TEXT: Final = DeferredPattern(r"\s*+(\()?([^(),]*+),([^(),]*+)(?(1)\))\s*+", re.ASCII)

make: Final = _LAYOUT.pack


def coordinates(point: bytes) -> tuple[float, float]:
    x, y = _LAYOUT.unpack(point)
    return x, y


def coordinate(point: bytes, subscript: int) -> float | None:
    """Implement `point[subscript]`."""
    return coordinates(point)[subscript] if subscript in (0, 1) else None


def with_coordinate(point: bytes | None, value: float | None, subscript: int | None) -> bytes | None:
    """Implement `SET point[subscript] = value`. As in PostgreSQL, a NULL point or value changes nothing."""
    if subscript is None:
        raise sql_error(SqlState.NULL_VALUE_NOT_ALLOWED, "array subscript in assignment must not be null")
    if point is None or value is None:
        return point
    if subscript not in (0, 1):
        raise sql_error(SqlState.ARRAY_SUBSCRIPT_ERROR, "array subscript out of range")
    x, y = coordinates(point)
    return make(x, value) if subscript else make(value, y)


def _parse(text: str, ctx: EvalContext) -> bytes:
    if (parts := _TEXT.fullmatch(text)) is not None:
        try:
            return make(parse_float(parts[2], ctx), parse_float(parts[3], ctx))
        except SqlError as error:
            if error.code != SqlState.INVALID_TEXT_REPRESENTATION:
                raise
    invalid_syntax("point", text)


def format_point(point: bytes, show: Callable[[float], str] = format_float) -> str:
    return f"({','.join(map(show, coordinates(point)))})"


def _decode(data: bytes) -> bytes:
    if len(data) != _LAYOUT.size:
        bad_binary("point")
    return bytes(data)


VALUES: Final = Representation(ValueKind.BYTES, _LAYOUT.size, _parse, format_point, bytes, _decode)
