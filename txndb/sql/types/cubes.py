"""The type `cube`: a box with up to 100 dimensions, given by two opposite corners.

A value is its binary wire form: the number of dimensions, and the doubles of both corners as they were written. If the
corners are equal, the number has its top bit set and the second corner is left out.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Iterable, Sequence
from typing import Final, NoReturn

from txndb.encoding.keys import encode_float, encode_int
from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.large_values import check_length
from txndb.sql.types.context import EvalContext
from txndb.sql.types.numeric.floats import format_float
from txndb.sql.types.representations import Representation, ValueKind, bad_binary, parse_float
from txndb.text.deferred_pattern import DeferredPattern

_INPUT_CHARACTERS_MAX: Final = 1024 * 1024
DIMENSIONS_MAX: Final = 100
_IS_POINT: Final = 1 << 31
_CORNER: Final = r"\s*+\(([^()]*+)\)\s*+"
_TEXT: Final = DeferredPattern(rf"\s*+(\[)?{_CORNER},{_CORNER}(?(1)\])\s*+|{_CORNER}|([^()]++)", re.ASCII)

Corner = Sequence[float]


def make(first: Corner, second: Corner) -> bytes:
    """Build a cube from two corners with the same number of coordinates."""
    if len(first) > DIMENSIONS_MAX:
        detail = f"A cube cannot have more than {DIMENSIONS_MAX} dimensions."
        raise sql_error(SqlState.PROGRAM_LIMIT_EXCEEDED, "can't extend cube", detail=detail)
    if first is second or all(a == b for a, b in zip(first, second, strict=True)):
        return struct.pack(f"!I{len(first)}d", _IS_POINT | len(first), *first)
    return struct.pack(f"!I{2 * len(first)}d", len(first), *first, *second)


def dimensions(cube: bytes) -> int:
    return int.from_bytes(cube[:4]) & ~_IS_POINT


def is_point(cube: bytes) -> bool:
    return len(cube) == 4 + 8 * dimensions(cube)


def corners(cube: bytes) -> tuple[Corner, Corner]:
    count = dimensions(cube)
    numbers = struct.unpack_from(f"!{len(cube) // 8}d", cube, 4)
    return (numbers, numbers) if len(numbers) == count else (numbers[:count], numbers[count:])


def sides(cube: bytes) -> list[tuple[float, float]]:
    """Return the lowest and the highest coordinate in each dimension."""
    return [(a, b) if a < b else (b, a) for a, b in zip(*corners(cube), strict=True)]


def _invalid(detail: str) -> NoReturn:
    raise sql_error(SqlState.INVALID_TEXT_REPRESENTATION, "invalid input syntax for cube", detail=detail)


def _parse_corner(text: str, ctx: EvalContext) -> Corner:
    if text.count(",") >= DIMENSIONS_MAX:
        _invalid(f"A cube cannot have more than {DIMENSIONS_MAX} dimensions.")
    try:
        return [parse_float(number, ctx) for number in text.split(",")] if text.strip() else []
    except SqlError as error:
        if error.code != SqlState.INVALID_TEXT_REPRESENTATION:
            raise
    _invalid("Each coordinate must be a number.")


def _parse(text: str, ctx: EvalContext) -> bytes:
    check_length(text, _INPUT_CHARACTERS_MAX, "input for cube")
    parts = _TEXT.fullmatch(text)
    if parts is None or text.isspace():
        _invalid("A cube is one corner, or two corners in parentheses.")
    given = [_parse_corner(corner, ctx) for corner in parts.groups()[1:] if corner is not None]
    if len(given[0]) != len(given[-1]):
        _invalid("The corners have different numbers of dimensions.")
    return make(given[0], given[-1])


def _format(cube: bytes) -> str:
    shown = corners(cube)[: 1 if is_point(cube) else 2]
    return ",".join(f"({', '.join(map(format_float, corner))})" for corner in shown)


def _decode(data: bytes) -> bytes:
    count = dimensions(data) if len(data) >= 4 else DIMENSIONS_MAX + 1
    if count > DIMENSIONS_MAX or len(data) != 4 + count * (8 if data[0] & 0x80 else 16):
        bad_binary("cube")
    return make(*corners(data))


def _corner_key(corner: Iterable[float]) -> bytes:
    """Return bytes that sort like the coordinates followed by any number of zeros. Zeros are therefore left out."""
    parts = (
        (b"\x00" + encode_int(at) if value < 0 else b"\x02" + encode_int(-at)) + encode_float(value)
        for at, value in enumerate(corner)
        if value != 0
    )
    return b"".join(parts) + b"\x01"


def order_key(cube: bytes) -> bytes:
    """Order cubes by their lowest corner, then by their highest, and then by their number of dimensions."""
    ends = sides(cube)
    return _corner_key(low for low, _ in ends) + _corner_key(high for _, high in ends) + encode_int(len(ends))


VALUES: Final = Representation(
    ValueKind.BYTES, -1, _parse, _format, bytes, _decode, order_key, ("bytes", order_key)
)
