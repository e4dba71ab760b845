"""Multiranges: sets of ranges of one type.

A value is a text that lists its range values in order, separated by spaces. No range is empty, and no two overlap or
are adjacent. A range value is therefore also a valid multirange, and all functions here accept both.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.large_values import (
    PART_BYTES,
    PIECE_LENGTH,
    Progress,
    joined,
    paced,
    paced_sort,
)
from txndb.sql.types.nested import ranges
from txndb.sql.types.nested.ranges import EMPTY
from txndb.sql.types.whitespace import BLANKS
from txndb.text.deferred_pattern import DeferredPattern

NO_RANGES: Final = ""
"""The empty multirange."""
# The possessive groups are also atomic, because before Python 3.11.5 a failed last repetition may still consume
# input.
_MEMBER: Final = r'empty|[\[(](?>[^\\"\])]++|\\.|"(?>[^"\\]++|\\.)*+")*+[\])]'
_FLAGS: Final = re.DOTALL | re.IGNORECASE
_NEXT_MEMBER: Final = DeferredPattern(rf"\s*+({_MEMBER})\s*+(?:,(?=.)|\}}\Z)", _FLAGS)
_NO_MEMBERS: Final = re.compile(r"\{\s*+\}")


def members(value: str) -> list[str]:
    if len(value) <= PIECE_LENGTH:
        return [] if value == EMPTY else value.split()
    ranges_in_order: list[str] = []
    progress = Progress()
    start = 0
    while start < len(value):
        end = value.find(" ", start + PIECE_LENGTH) + 1 or len(value)
        progress.add(end - start + PART_BYTES * value.count(" ", start, end))
        ranges_in_order += value[start:end].split()
        start = end
    return progress.finish(ranges_in_order)


def make(values: Iterable[str]) -> str:
    """The union of ranges or multiranges."""
    made: list[str] = []
    given: list[str] = []
    progress = Progress()
    for value in values:
        progress.add(2 * PART_BYTES + 4 * len(value))
        given += members(value)
    for one in paced(paced_sort(given, ranges.order_key), PART_BYTES):
        if made and (ranges.overlaps(made[-1], one) or ranges.adjacent(made[-1], one)):
            made[-1] = ranges.merge(made[-1], one)
        else:
            made.append(one)
    return " ".join(made)


def of(*values: str | None) -> str | None:
    """Implement int4multirange(range, …) and the other multirange constructors."""
    if values == (None,):
        return None
    if None in values:
        raise sql_error(SqlState.NULL_VALUE_NOT_ALLOWED, "multirange values cannot contain null members")
    return make(filter(None, values))


def parse(text: str, parse_range: Callable[[str], str]) -> str:
    """Parse a multirange literal."""
    body = text.strip(BLANKS)
    if _NO_MEMBERS.fullmatch(body):
        return make(())
    written: list[str] = []
    progress = Progress()
    at = 1
    while at < len(body) or not written:
        member = _NEXT_MEMBER.match(body, at)
        if member is None or body[0] != "{":
            raise sql_error(SqlState.INVALID_TEXT_REPRESENTATION, f'malformed multirange literal: "{text}"')
        progress.add(PART_BYTES + len(member[1]))
        written.append(member[1])
        at = member.end()
    return make(map(parse_range, written))


def order_key(value: str) -> tuple[Any, ...]:
    return tuple(map(ranges.order_key, paced(members(value), 5 * PART_BYTES)))


def key_form(value: str) -> bytes:
    return joined(b"", map(ranges.key_form, members(value)))


def hull(value: str) -> str:
    """Return the smallest range that contains the multirange."""
    return ranges.merge(value.partition(" ")[0], value.rpartition(" ")[2]) if value else EMPTY


def intersection(a: str, b: str) -> str:
    ones = members(a)[::-1]
    others = members(b)[::-1]
    found = []
    progress = Progress()
    while ones and others:
        progress.add(3 * PART_BYTES)
        found.append(ranges.intersection(ones[-1], others[-1]))
        (ones if ranges.not_right_of(ones[-1], others[-1]) else others).pop()
    return make(found)


def _gaps(value: str) -> Iterator[str]:
    lower = None
    included = False
    for one in filter(None, map(ranges.parts, paced(members(value), 2 * PART_BYTES))):
        if one.lower is not None:
            yield ranges.make(0, lower, one.lower, included, not one.lower_included)
        if one.upper is None:
            return
        lower = one.upper
        included = not one.upper_included
    yield ranges.make(0, lower, None, included, False)


def difference(a: str, b: str) -> str:
    return intersection(a, " ".join(_gaps(b)))


def contains_element(value: str, element: Datum) -> bool:
    return any(ranges.contains_element(one, element) for one in paced(members(value)))
