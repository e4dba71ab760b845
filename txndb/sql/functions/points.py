"""The functions and operators of points. Their arithmetic is that of complex numbers."""

from __future__ import annotations

from collections.abc import Callable
from math import hypot, inf, isinf, isnan, sqrt
from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.functions.definition import Builtin, Function, Implementation, Operator, added, swapped
from txndb.sql.types.arithmetic import float_add, float_div, float_eq, float_mul, float_sub
from txndb.sql.types.core import BOOL, FLOAT8, POINT
from txndb.sql.types.points import TOLERANCE, coordinates, make

_PAIR: Final = (POINT, POINT)


def _on_coordinates(fn: Callable[[float, float, float, float], Datum]) -> Implementation:
    return lambda a, b: fn(*coordinates(a), *coordinates(b))


def _is_close(a: float, b: float) -> bool:
    return a == b or abs(a - b) <= TOLERANCE


def _is_same(x1: float, y1: float, x2: float, y2: float) -> bool:
    if any(map(isnan, (x1, y1, x2, y2))):
        return float_eq(x1, x2) and float_eq(y1, y2)
    return _is_close(x1, x2) and _is_close(y1, y2)


def _distance(x1: float, y1: float, x2: float, y2: float) -> float:
    """Return the distance, rounded at the same steps as in PostgreSQL, which scales by the longer side."""
    shorter, longer = sorted((abs(float_sub(x1, x2)), abs(float_sub(y1, y2))))
    if not 0 < shorter <= longer < inf:
        return hypot(shorter, longer)
    ratio = shorter / longer
    distance = longer * sqrt(1 + ratio * ratio)
    if isinf(distance):
        raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, "value out of range: overflow")
    return distance


def _slope(x1: float, y1: float, x2: float, y2: float) -> float:
    if _is_close(x1, x2):
        return inf
    return 0.0 if _is_close(y1, y2) else float_div(float_sub(y1, y2), float_sub(x1, x2))


def _product(x1: float, y1: float, x2: float, y2: float) -> bytes:
    return make(
        float_sub(float_mul(x1, x2), float_mul(y1, y2)), float_add(float_mul(x1, y2), float_mul(y1, x2))
    )


def _quotient(x1: float, y1: float, x2: float, y2: float) -> bytes:
    divisor = float_add(float_mul(x2, x2), float_mul(y2, y2))
    return make(
        float_div(float_add(float_mul(x1, x2), float_mul(y1, y2)), divisor),
        float_div(float_sub(float_mul(y1, x2), float_mul(x1, y2)), divisor),
    )


_is_left: Final = _on_coordinates(lambda x1, y1, x2, y2: x1 + TOLERANCE < x2)
_is_below: Final = _on_coordinates(lambda x1, y1, x2, y2: y1 + TOLERANCE < y2)
_is_vertical: Final = _on_coordinates(lambda x1, y1, x2, y2: _is_close(x1, x2))
_is_horizontal: Final = _on_coordinates(lambda x1, y1, x2, y2: _is_close(y1, y2))
_sum: Final = _on_coordinates(lambda x1, y1, x2, y2: make(float_add(x1, x2), float_add(y1, y2)))
_difference: Final = _on_coordinates(lambda x1, y1, x2, y2: make(float_sub(x1, x2), float_sub(y1, y2)))

BUILTINS: Final[tuple[Builtin, ...]] = added(
    15,
    Function("point", (FLOAT8, FLOAT8), POINT, make),
    Function("slope", _PAIR, FLOAT8, _on_coordinates(_slope)),
    Function("isvertical", _PAIR, BOOL, _is_vertical),
    Function("ishorizontal", _PAIR, BOOL, _is_horizontal),
    Operator("?|", _PAIR, BOOL, _is_vertical),
    Operator("?-", _PAIR, BOOL, _is_horizontal),
    Operator("<<", _PAIR, BOOL, _is_left),
    Operator(">>", _PAIR, BOOL, swapped(_is_left)),
    Operator("<<|", _PAIR, BOOL, _is_below, aliases=("<^",)),
    Operator("|>>", _PAIR, BOOL, swapped(_is_below), aliases=(">^",)),
    Operator("~=", _PAIR, BOOL, _on_coordinates(_is_same)),
    Operator("<>", _PAIR, BOOL, _on_coordinates(lambda *numbers: not _is_same(*numbers))),
    Operator("<->", _PAIR, FLOAT8, _on_coordinates(_distance)),
    Operator("+", _PAIR, POINT, _sum),
    Operator("-", _PAIR, POINT, _difference),
    Operator("*", _PAIR, POINT, _on_coordinates(_product)),
    Operator("/", _PAIR, POINT, _on_coordinates(_quotient)),
)
