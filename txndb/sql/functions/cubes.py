"""The functions and operators of the extension cube. A cube has the coordinate 0 in the dimensions that it lacks."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import zip_longest
from math import prod, sqrt
from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.functions.definition import Builtin, Function, Operator, added, swapped
from txndb.sql.types.core import BOOL, CUBE, FLOAT8, INT4, array_of
from txndb.sql.types.cubes import DIMENSIONS_MAX, corners, dimensions, is_point, make, order_key, sides
from txndb.sql.types.ordering import elements

Side = tuple[float, float]
_MISSING: Final = (0.0, 0.0)
_PAIR: Final = (CUBE, CUBE)


def _paired(a: bytes, b: bytes) -> Iterator[tuple[Side, Side]]:
    return zip_longest(sides(a), sides(b), fillvalue=_MISSING)


def _of_sides(ends: list[Side]) -> bytes:
    return make([low for low, _ in ends], [high for _, high in ends])


def _items(array: list[Datum]) -> list[Datum]:
    items = elements(array)
    if None in items:
        raise sql_error(SqlState.ARRAY_SUBSCRIPT_ERROR, "cannot work with arrays containing NULLs")
    return items


def _of_arrays(first: list[Datum], second: list[Datum] | None = None) -> bytes:
    corner = _items(first)
    opposite = corner if second is None else _items(second)
    if len(corner) != len(opposite):
        raise sql_error(SqlState.ARRAY_SUBSCRIPT_ERROR, "UR and LL arrays must be of same length")
    return make(corner, opposite)


def _extended(cube: bytes, first: float, second: float | None = None) -> bytes:
    corner, opposite = corners(cube)
    if second is None and is_point(cube):
        point = [*corner, first]
        return make(point, point)
    return make([*corner, first], [*opposite, first if second is None else second])


def _subset(cube: bytes, indexes: list[Datum]) -> bytes:
    chosen = _items(indexes)
    if not all(1 <= index <= dimensions(cube) for index in chosen[:DIMENSIONS_MAX]):
        raise sql_error(SqlState.ARRAY_SUBSCRIPT_ERROR, "Index out of bounds")
    if len(chosen) > DIMENSIONS_MAX:
        raise sql_error(SqlState.PROGRAM_LIMIT_EXCEEDED, "array is too long")
    return make(*([corner[index - 1] for index in chosen] for corner in corners(cube)))


def side_at(cube: bytes, dimension: int) -> Side:
    return sides(cube)[dimension - 1] if 1 <= dimension <= dimensions(cube) else _MISSING


def _written_coordinate(cube: bytes, number: int) -> float:
    """Implement `cube -> number`, which counts through the first corner and then through the second."""
    first, second = corners(cube)
    if not 1 <= number <= 2 * len(first):
        raise sql_error(SqlState.ARRAY_SUBSCRIPT_ERROR, f"cube index {number} is out of bounds")
    return (*first, *second)[number - 1]


def _ordered_coordinate(cube: bytes, number: int) -> float:
    """Implement `cube ~> number`, which counts the low and high end of each side. A negative number negates."""
    if number == 0:
        raise sql_error(SqlState.ARRAY_SUBSCRIPT_ERROR, "zero cube index is not defined")
    dimension, end = divmod(abs(number) - 1, 2)
    value = side_at(cube, dimension + 1)[end]
    return value if number > 0 else -value


def _contains(a: bytes, b: bytes) -> bool:
    """Implement `a @> b`. As in PostgreSQL, only the dimensions that `b` has are compared."""
    pairs = list(_paired(a, b))[: dimensions(b)]
    return not any(outer[0] > inner[0] or outer[1] < inner[1] for outer, inner in pairs)


def _overlaps(a: bytes, b: bytes) -> bool:
    return not any(one[0] > other[1] or one[1] < other[0] for one, other in _paired(a, b))


def _union(a: bytes, b: bytes) -> bytes:
    return _of_sides([(min(one[0], other[0]), max(one[1], other[1])) for one, other in _paired(a, b)])


def _intersection(a: bytes, b: bytes) -> bytes:
    return _of_sides([(max(one[0], other[0]), min(one[1], other[1])) for one, other in _paired(a, b)])


def _gaps(a: bytes, b: bytes) -> list[float]:
    return [max(0.0, one[0] - other[1], other[0] - one[1]) for one, other in _paired(a, b)]


def _total(numbers: Iterable[float]) -> float:
    """Add numbers from left to right. The rounding of Python's `sum` depends on its version."""
    total = 0.0
    for number in numbers:
        total += number
    return total


def distance(a: bytes, b: bytes) -> float:
    return sqrt(_total(gap * gap for gap in _gaps(a, b)))


def _size(cube: bytes) -> float:
    return 0.0 if is_point(cube) else prod(high - low for low, high in sides(cube))


def enlarge(cube: bytes, radius: float, dimensions_min: int) -> bytes:
    """Move each side outwards by `radius`. A side that a negative radius would turn over shrinks to its middle."""
    ends = sides(cube)
    if radius > 0:
        ends += [_MISSING] * (min(dimensions_min, DIMENSIONS_MAX) - len(ends))
    moved = [(low - radius, high + radius) for low, high in ends]
    return _of_sides(
        [((low + high) / 2, (low + high) / 2) if low > high else (low, high) for low, high in moved]
    )


def _compare(a: bytes, b: bytes) -> int:
    return (order_key(a) > order_key(b)) - (order_key(a) < order_key(b))


def members() -> Iterator[Builtin]:
    """Yield the members other than the comparison operators, which are derived from the type's order."""
    numbers = array_of(FLOAT8)
    nothing = make((), ())
    functions = [
        Function("cube", (FLOAT8, FLOAT8), CUBE, lambda *ends: _extended(nothing, *ends), optional=1),
        Function("cube", (numbers, numbers), CUBE, _of_arrays, optional=1),
        Function("cube", (CUBE, FLOAT8, FLOAT8), CUBE, _extended, optional=1),
        Function("cube_dim", (CUBE,), INT4, dimensions),
        Function("cube_is_point", (CUBE,), BOOL, is_point),
        Function("cube_size", (CUBE,), FLOAT8, _size),
        Function("cube_ll_coord", (CUBE, INT4), FLOAT8, lambda cube, at: side_at(cube, at)[0]),
        Function("cube_ur_coord", (CUBE, INT4), FLOAT8, lambda cube, at: side_at(cube, at)[1]),
        Function("cube_subset", (CUBE, array_of(INT4)), CUBE, _subset),
        Function("cube_union", _PAIR, CUBE, _union),
        Function("cube_inter", _PAIR, CUBE, _intersection),
        Function("cube_enlarge", (CUBE, FLOAT8, INT4), CUBE, enlarge),
        Function("cube_cmp", _PAIR, INT4, _compare),
    ]
    operators = {
        "cube_contains": Operator("@>", _PAIR, BOOL, _contains),
        "cube_contained": Operator("<@", _PAIR, BOOL, swapped(_contains)),
        "cube_overlap": Operator("&&", _PAIR, BOOL, _overlaps),
        "cube_coord": Operator("->", (CUBE, INT4), FLOAT8, _written_coordinate),
        "cube_coord_llur": Operator("~>", (CUBE, INT4), FLOAT8, _ordered_coordinate),
        "cube_distance": Operator("<->", _PAIR, FLOAT8, distance),
        "distance_taxicab": Operator("<#>", _PAIR, FLOAT8, lambda a, b: _total(_gaps(a, b))),
        "distance_chebyshev": Operator("<=>", _PAIR, FLOAT8, lambda a, b: max(_gaps(a, b), default=0.0)),
    }
    functions += [Function(name, one.arg_types, one.result, one.fn) for name, one in operators.items()]
    yield from added(15, *functions, *operators.values())
