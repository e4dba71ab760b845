"""Ranges: int4range, int8range, numrange, daterange, tsrange, tstzrange, and those of users.

A value is a text such as `[5,10)`. Its bounds are the element type's internal numbers, a NUMERIC bound has the prefix
`n`, and a missing bound is infinite. Integer and date ranges always include the lower bound and exclude the upper
one, so equal ranges have equal texts. Equal numranges may have different texts, so ranges are compared by
`order_key`. `range_bounds` describes the bounds of other subtypes.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from decimal import Decimal
from typing import Any, Final, NamedTuple, NoReturn

from txndb.encoding.keys import encode_decimal, encode_int
from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.large_values import text_cache
from txndb.sql.types.core import SqlType
from txndb.sql.types.datetime.calendar import DATE_END
from txndb.sql.types.nested.fields import read_field
from txndb.sql.types.nested.range_bounds import MARK, KeyedBound, bound_of, read_bound, value_of
from txndb.sql.types.whitespace import as_keyword

EMPTY: Final = "empty"
_DISCRETE: Final = {
    3904: (-(2**31), 2**31 - 1, "integer out of range"),
    3926: (-(2**63), 2**63 - 1, "bigint out of range"),
    3912: (-(2**31) + 1, DATE_END - 1, "date out of range"),
}
"""The discrete range types, with their least and greatest values and the error message for exceeding them."""
_NEEDS_QUOTES: Final = re.compile(r'[\s"\\(),\[\]]')


class Range(NamedTuple):
    """The bounds of a non-empty range. A bound of None means that the range is unbounded on that side."""

    lower: Datum
    upper: Datum
    lower_included: bool
    upper_included: bool


class _NotANumber(Decimal):
    """NaN as PostgreSQL orders it: equal to itself, above everything else."""

    __slots__ = ()

    def __lt__(self, other: Datum) -> bool:
        return False

    def __le__(self, other: Datum) -> bool:
        return bool(other.is_nan())

    def __gt__(self, other: Datum) -> bool:
        return not other.is_nan()

    def __ge__(self, other: Datum) -> bool:
        return True

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Decimal) and other.is_nan()

    def __hash__(self) -> int:
        return 0


def _comparable(bound: Datum) -> Any:
    return _NotANumber("NaN") if isinstance(bound, Decimal) and bound.is_nan() else bound


def make(oid: int, lower: Datum, upper: Datum, lower_included: bool, upper_included: bool) -> str:
    """Build a range value in canonical form from its bounds. Raise if `lower` is greater than `upper`.

    `oid` is the range type. Integer and date ranges are normalized, so that [1,3] becomes [1,4). An `oid` of 0 skips
    this step.
    """
    lower = _comparable(lower)
    upper = _comparable(upper)
    if lower is not None and upper is not None and lower > upper:
        raise sql_error(
            SqlState.DATA_EXCEPTION, "range lower bound must be less than or equal to range upper bound"
        )
    discrete = _DISCRETE.get(oid)
    if discrete is not None:
        first = _moved(lower, not lower_included, discrete)
        end = _moved(upper, upper_included, discrete)
        lower, lower_included = first, lower_included or first != lower  # an infinite date does not move
        upper, upper_included = end, upper_included and end == upper
    lower_included = lower_included and lower is not None
    upper_included = upper_included and upper is not None
    if lower is not None and upper is not None:
        if lower > upper or (lower == upper and not (lower_included and upper_included)):
            return EMPTY
    low, high = map(_written, (lower, upper))
    return f"{'[' if lower_included else '('}{low},{high}{']' if upper_included else ')'}"


def _written(bound: Datum) -> str:
    if bound is None:
        return ""
    return f"n{bound}" if isinstance(bound, Decimal) else str(bound)


def _moved(bound: int | None, by_one: bool, discrete: tuple[int, int, str]) -> int | None:
    least, greatest, message = discrete
    if bound is None or not by_one or not least <= bound <= greatest:
        return bound
    if bound == greatest:
        raise sql_error(
            SqlState.NUMERIC_VALUE_OUT_OF_RANGE
            if "date" not in message
            else SqlState.DATETIME_FIELD_OVERFLOW,
            message,
        )
    return bound + 1


@text_cache(4096)
def parts(value: str) -> Range | None:
    """Return the bounds of a value, or None for the empty range."""
    if value == EMPTY:
        return None
    low, high = value[1:-1].split(",")
    return Range(_number(low), _number(high), value[0] == "[", value[-1] == "]")


def _number(text: str) -> Datum:
    if not text:
        return None
    if text[0] == MARK:
        return read_bound(text)
    return _comparable(Decimal(text[1:])) if text[0] == "n" else int(text)


# --- text


def _malformed(text: str, detail: str) -> NoReturn:
    raise sql_error(SqlState.INVALID_TEXT_REPRESENTATION, f'malformed range literal: "{text}"', detail=detail)


def parse_range(oid: int, text: str, parse: Callable[[str], Datum]) -> str:
    """Parse a range literal, using `parse` for each bound."""
    body = text.strip(" \t\n\r\v\f")
    if as_keyword(body) == EMPTY:
        return EMPTY
    if body[:1] not in ("[", "("):
        _malformed(text, "Missing left parenthesis or bracket.")
    low, at = read_field(body, 1, ",()[]")
    if body[at : at + 1] != ",":
        _malformed(text, "Missing comma after lower bound.")
    high, at = read_field(body, at + 1, ",()[]")
    if body[at : at + 1] not in ("]", ")"):
        _malformed(text, "Too many commas." if body[at : at + 1] == "," else "Unexpected end of input.")
    if at + 1 < len(body):
        _malformed(text, "Junk after right parenthesis or bracket.")
    lower, upper = (None if bound is None else parse(bound) for bound in (low, high))
    return make(oid, lower, upper, body[0] == "[", body[at] == "]")


def format_range(value: str, show: Callable[[Datum], str]) -> str:
    """Format a range, using `show` for each bound."""
    found = parts(value)
    if found is None:
        return EMPTY
    low, high = (
        "" if bound is None else _quoted(show(value_of(bound))) for bound in (found.lower, found.upper)
    )
    return f"{value[0]}{low},{high}{value[-1]}"


def _quoted(text: str) -> str:
    if text and _NEEDS_QUOTES.search(text) is None:
        return text
    return '"' + text.replace("\\", "\\\\").replace('"', '""') + '"'


# --- order: the empty range is least; then by lower, then by upper bounds


def _low_key(found: Range) -> tuple[Any, ...]:
    return (0,) if found.lower is None else (1, found.lower, 0 if found.lower_included else 1)


def _high_key(found: Range) -> tuple[Any, ...]:
    return (2,) if found.upper is None else (1, found.upper, 1 if found.upper_included else 0)


def order_key(value: str) -> tuple[Any, ...]:
    """Return the key by which ranges are ordered, grouped and hashed."""
    found = parts(value)
    return () if found is None else (_low_key(found), _high_key(found))


def key_form(value: str) -> bytes:
    """Return the form of a range in an index key: bytes that sort like `order_key`, with every number as a decimal."""
    return b"".join(map(_side_form, order_key(value)))


def key_span(value: str) -> tuple[bytes, bytes]:
    """Return a non-empty range as a half-open span of bytes. Two spans overlap exactly if their ranges do."""
    lower, upper = map(_side_form, order_key(value))
    return lower, upper


def _side_form(side: tuple[Any, ...]) -> bytes:
    if len(side) == 1:
        return encode_int(side[0])
    rank, bound, is_after = side
    encoded = bound if type(bound) is KeyedBound else encode_decimal(Decimal(bound))
    return encode_int(rank) + encoded + encode_int(is_after)


# --- tests and combinations


def contains_element(value: str, element: Datum) -> bool:
    """Implement `range @> element`."""
    found = parts(value)
    element = _comparable(element)
    if found is None:
        return False
    above = found.lower is None or found.lower < element or (found.lower == element and found.lower_included)
    below = found.upper is None or element < found.upper or (element == found.upper and found.upper_included)
    return above and below


def contains(a: str, b: str) -> bool:
    """Implement `range @> range`."""
    whole = parts(a)
    part = parts(b)
    if part is None or whole is None:
        return part is None
    return _low_key(whole) <= _low_key(part) and _high_key(part) <= _high_key(whole)


def _before(a: Range, b: Range) -> bool:
    """Whether a ends before b begins."""
    if a.upper is None or b.lower is None:
        return False
    return bool(a.upper < b.lower) or (a.upper == b.lower and not (a.upper_included and b.lower_included))


def overlaps(a: str, b: str) -> bool:
    """Implement `range && range`."""
    one = parts(a)
    other = parts(b)
    return one is not None and other is not None and not (_before(one, other) or _before(other, one))


def left_of(a: str, b: str) -> bool:
    """Implement `range << range`."""
    one = parts(a)
    other = parts(b)
    return one is not None and other is not None and _before(one, other)


def not_right_of(a: str, b: str) -> bool:
    """Implement `range &< range`."""
    one = parts(a)
    other = parts(b)
    return one is not None and other is not None and _high_key(one) <= _high_key(other)


def not_left_of(a: str, b: str) -> bool:
    """Implement `range &> range`."""
    one = parts(a)
    other = parts(b)
    return one is not None and other is not None and _low_key(one) >= _low_key(other)


def _meets(a: Range, b: Range) -> bool:
    return a.upper is not None and a.upper == b.lower and a.upper_included != b.lower_included


def adjacent(a: str, b: str) -> bool:
    """Implement `range -|- range`."""
    one = parts(a)
    other = parts(b)
    return one is not None and other is not None and (_meets(one, other) or _meets(other, one))


def _of(low: Range, high: Range) -> str:
    """Return the range from the lower bound of `low` to the upper bound of `high`."""
    return make(0, low.lower, high.upper, low.lower_included, high.upper_included)


def merge(a: str, b: str) -> str:
    """Implement range_merge: return the smallest range that contains both.

    If two bounds are equal, the second range's bound is used, as in PostgreSQL.
    """
    one = parts(a)
    other = parts(b)
    if one is None or other is None:
        return b if one is None else a
    return _of(min(other, one, key=_low_key), max(other, one, key=_high_key))


def union(a: str, b: str) -> str:
    """Implement `range + range`."""
    if EMPTY not in (a, b) and not overlaps(a, b) and not adjacent(a, b):
        raise sql_error(SqlState.DATA_EXCEPTION, "result of range union would not be contiguous")
    return merge(a, b)


def intersection(a: str, b: str) -> str:
    """Implement `range * range`."""
    one = parts(a)
    other = parts(b)
    if one is None or other is None or not overlaps(a, b):
        return EMPTY
    return _of(max(one, other, key=_low_key), min(one, other, key=_high_key))


def difference(a: str, b: str) -> str:
    """Implement `range - range`."""
    one = parts(a)
    other = parts(b)
    if one is None or other is None or not overlaps(a, b):
        return a
    begins = _low_key(one) < _low_key(other)
    ends = _high_key(other) < _high_key(one)
    if begins and ends:
        raise sql_error(SqlState.DATA_EXCEPTION, "result of range difference would not be contiguous")
    if begins:
        return make(0, one.lower, other.lower, one.lower_included, not other.lower_included)
    if ends:
        return make(0, other.upper, one.upper, not other.upper_included, one.upper_included)
    return EMPTY


def constructor(oid: int, subtype: SqlType) -> Callable[..., str]:
    """Return the SQL constructor function of the range type `oid`, such as `int4range(lower, upper [, bounds])`."""

    def build(lower: Datum, upper: Datum, bounds: str | None = "[)") -> str:
        if bounds is None:
            raise sql_error(SqlState.DATA_EXCEPTION, "range constructor flags argument must not be null")
        if bounds not in ("[)", "[]", "()", "(]"):
            hint = 'Valid values are "[]", "[)", "(]", and "()".'
            raise sql_error(SqlState.SYNTAX_ERROR, "invalid range bound flags", hint=hint)
        return make(
            oid, bound_of(subtype, lower), bound_of(subtype, upper), bounds[0] == "[", bounds[1] == "]"
        )

    return build
