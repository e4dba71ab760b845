"""The text forms of arrays (`{1,NULL,"a b"}`), of int2vector and oidvector (`1 2 3`), and of records (`(1,abc,)`).

An array value is a list, and a multidimensional array is a list of lists of equal length. A malformed literal raises
22P02 with PostgreSQL's detail message. ASCII white space around an element is ignored.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from decimal import Decimal
from typing import Final, NoReturn

from txndb.encoding.values import BoundedArray, with_bounds
from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.large_values import (
    ESCAPED_PARTS,
    PART_BYTES,
    Progress,
    check_escapes,
    check_room,
    joined,
    paced,
)
from txndb.sql.types.quoting import quote_element
from txndb.sql.types.whitespace import BLANKS
from txndb.text.deferred_pattern import DeferredPattern

_NEEDS_QUOTES: Final = DeferredPattern(r'[{}",\\\s]', re.ASCII)
DIMENSIONS_MAX: Final = 6
_BOUNDS: Final = DeferredPattern(r"\s*((?:\[\s*[+-]?\d+(?::[+-]?\d+)?\s*\]\s*)+)=", re.ASCII)
_BOUND: Final = DeferredPattern(r"([+-]?\d+)(?::([+-]?\d+))?", re.ASCII)
_TOKEN: Final = DeferredPattern(
    rf'[ \t\n\r\v\f]*(?:([{{}},])|"((?>[^"\\]++|\\.){ESCAPED_PARTS}|)"'
    rf'|((?>[^{{}},"\\]++|\\.){ESCAPED_PARTS}))[ \t\n\r\v\f]*',
    re.DOTALL,
)


def _malformed(text: str, detail: str) -> NoReturn:
    check_escapes(text)
    raise sql_error(SqlState.INVALID_TEXT_REPRESENTATION, f'malformed array literal: "{text}"', detail=detail)


def parse_array(text: str, parse_element: Callable[[str], Datum]) -> list[Datum]:
    """The value of an array literal."""
    match = _BOUNDS.match(text)
    body = text[match.end() :].strip(BLANKS) if match else text.strip(BLANKS)
    if not body.startswith("{"):
        _malformed(text, 'Array value must start with "{" or dimension information.')
    root: list[Datum] = []
    stack: list[list[Datum]] = []
    at = 0
    expect_item = True
    done = False
    progress = Progress()
    while at < len(body):
        if done:
            _malformed(text, "Junk after closing right brace.")
        token = _TOKEN.match(body, at)
        if token is None:
            _malformed(text, "Unexpected end of input.")
        progress.add(PART_BYTES // 2 + token.end() - at)
        at = token.end()
        mark = token[1]
        if mark == "{":
            if not expect_item:
                _malformed(text, 'Unexpected "{" character.')
            if len(stack) == DIMENSIONS_MAX:
                detail = f"number of array dimensions ({len(stack) + 1}) exceeds the maximum allowed ({DIMENSIONS_MAX})"
                raise sql_error(SqlState.PROGRAM_LIMIT_EXCEEDED, detail)
            inner: list[Datum] = root if not stack else []
            if stack:
                stack[-1].append(inner)
            stack.append(inner)
        elif mark == "}":
            if expect_item and (stack[-1] or len(stack) > 1):
                _malformed(text, 'Unexpected "}" character.')
            stack.pop()
            expect_item = False
            done = not stack
        elif mark == ",":
            if expect_item:
                _malformed(text, 'Unexpected "," character.')
            expect_item = True
        else:
            if not expect_item:
                _malformed(text, "Unexpected array element.")
            stack[-1].append(_element(token, parse_element))
            expect_item = False
    if not done:
        _malformed(text, "Unexpected end of input.")
    _check_shape(root, text)
    items = [] if _is_empty(root) else root
    return progress.finish(items if match is None else _bounded(items, match[1], text))


def _bounded(items: list[Datum], written: str, text: str) -> list[Datum]:
    """Apply the explicit bounds that precede an array literal, such as `[0:2]=`."""
    texts = [(low, high) if high else ("1", low) for low, high in _BOUND.findall(written)]
    pairs = [(Decimal(low), Decimal(high)) for low, high in texts]  # `int` refuses very long texts.
    sizes = []
    for low, high in pairs:
        if not (-(2**31) <= low < 2**31 and -(2**31) <= high < 2**31 - 1):
            raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, "array bound is out of integer range")
        if high < low:
            raise sql_error(SqlState.ARRAY_SUBSCRIPT_ERROR, "upper bound cannot be less than lower bound")
        sizes.append(int(high) - int(low) + 1)
    if tuple(sizes) != shape(items):
        _malformed(text, "Specified array dimensions do not match array contents.")
    return with_bounds(items, [int(low) for low, _ in pairs])


def _element(token: re.Match[str], parse_element: Callable[[str], Datum]) -> Datum:
    if token[2] is not None:
        return parse_element(_unescaped(token[2]))
    raw = _without_blanks(token[3])
    if len(raw) == 4 and raw.lower() == "null":
        return None
    return parse_element(_unescaped(raw))


def _unescaped(text: str) -> str:
    if "\\" not in text:
        return text
    check_room(PART_BYTES * text.count("\\\\"))
    return joined("\\", (part.replace("\\", "") for part in text.split("\\\\")))


def _without_blanks(raw: str) -> str:
    """Strip trailing blanks, except an escaped one."""
    cut = raw.rstrip(BLANKS)
    escaped = (len(cut) - len(cut.rstrip("\\"))) % 2 and len(cut) < len(raw)
    return raw[: len(cut) + 1] if escaped else cut


def _is_empty(value: list[Datum]) -> bool:
    return all(isinstance(item, list) and _is_empty(item) for item in value)


def shape(value: Datum) -> tuple[int, ...]:
    """The size of each dimension of an array; () for an empty one."""
    sizes: list[int] = []
    while isinstance(value, list) and value:
        sizes.append(len(value))
        value = value[0]
    return tuple(sizes)


def _check_shape(value: list[Datum], text: str) -> None:
    for item in paced(value):
        is_nested = isinstance(item, list)
        if is_nested != isinstance(value[0], list) or (is_nested and shape(item) != shape(value[0])):
            detail = "Multidimensional arrays must have sub-arrays with matching dimensions."
            _malformed(text, detail)
        if is_nested:
            _check_shape(item, text)


def format_array(value: Sequence[Datum], format_element: Callable[[Datum], str]) -> str:
    """The text of an array value."""
    if type(value) is BoundedArray:
        pairs = zip(value.lower, shape(list(value)), strict=True)
        bounds = "".join(f"[{low}:{low + size - 1}]" for low, size in pairs)
        return f"{bounds}={format_array(list(value), format_element)}"
    return "{" + joined(",", (_item_text(item, format_element) for item in value)) + "}"


def _item_text(item: Datum, format_element: Callable[[Datum], str]) -> str:
    if item is None:
        return "NULL"
    if isinstance(item, list):
        return format_array(item, format_element)
    text = format_element(item)
    if not text or (len(text) == 4 and text.lower() == "null") or _NEEDS_QUOTES.search(text):
        return quote_element(text)
    return text


def parse_vector(text: str, parse_element: Callable[[str], Datum]) -> list[Datum]:
    """Parse an int2vector or an oidvector, whose elements are separated by white space."""
    check_room(len(text) * PART_BYTES // 2)
    return [parse_element(item) for item in paced(text.split())]


def format_vector(value: Sequence[Datum], format_element: Callable[[Datum], str]) -> str:
    return joined(" ", map(format_element, value))


_RECORD_QUOTES: Final = DeferredPattern(r'[(),"\\\s]')


def format_record(value: Sequence[Datum]) -> str:
    """Format a row value from its fields, each of which is already a text or None."""
    parts = []
    for item in value:
        if item is None:
            parts.append("")
            continue
        text = ("t" if item else "f") if isinstance(item, bool) else str(item)
        if not text or _RECORD_QUOTES.search(text):
            text = quote_element(text, '""')
        parts.append(text)
    return f"({joined(',', parts)})"
