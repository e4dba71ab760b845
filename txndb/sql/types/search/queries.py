"""The TSQUERY type: lexemes combined with the operators & | ! and <->.

A value is held as text, with enough parentheses to preserve the exact tree. So `a & (b & c)` keeps them, although they
are not displayed.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final, NamedTuple, NoReturn

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.large_values import PART_BYTES, Progress, check_length, pause, text_cache
from txndb.sql.types.search.vectors import (
    INPUT_CHARACTERS_MAX,
    POSITION_MAX,
    QUOTED,
    WEIGHTS,
    quoted,
    unquoted,
)
from txndb.text.deferred_pattern import DeferredPattern


class Lexeme(NamedTuple):
    """A query operand. `weights` has a bit for each allowed weight; 0 allows any."""

    text: str
    weights: int = 0
    prefix: bool = False


class Joined(NamedTuple):
    """A query operator. `sign` is ! (applied to `right`), &, |, or < with a `distance`."""

    sign: str
    left: Query
    right: Query
    distance: int = 0


Query = Lexeme | Joined | None
"""A parsed tsquery. None stands for the empty query, or for an operand that was dropped as a stop word."""

_LEVELS: Final = {"|": 1, "&": 2, "<": 3, "!": 4}
_CODES: Final = " !&|<"
_LEXEME: Final = DeferredPattern(rf"({QUOTED}|(?!')(?>[^\s!&|()<:\\]++|\\.)++)(?::([A-Da-d*]*))?", re.DOTALL)
_SIGN: Final = DeferredPattern(r"\s*+([!&|()]|<(?:-|[0-9]{1,9})>|)")


def followed(left: Query, right: Query, distance: int = 1) -> Query:
    if not 0 <= distance <= POSITION_MAX + 1:
        message = "distance in phrase operator must be an integer value between zero and 16384 inclusive"
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, message)
    return Joined("<", left, right, distance)


class _Parser:
    def __init__(self, text: str, operand: Callable[[Lexeme], Query]) -> None:
        self._text = text
        self._operand = operand
        self._progress = Progress()
        self._move(0)

    def _move(self, to: int) -> None:
        self._progress.add(2 * PART_BYTES)
        found = _SIGN.match(self._text, to)
        assert found is not None
        self._sign, self._at = found[1], found.end()

    def _fail(self) -> NoReturn:
        raise sql_error(SqlState.SYNTAX_ERROR, f'syntax error in tsquery: "{self._text}"')

    def whole(self) -> Query:
        found = self._above(0)
        return self._fail() if self._sign or self._at < len(self._text) else found

    def _above(self, level: int) -> Query:
        """Parse an operand, and the following operators that bind tighter than `level`."""
        sign = self._sign
        left: Query
        if sign in ("!", "("):
            self._move(self._at)
            left = Joined("!", None, self._above(3)) if sign == "!" else self._above(0)
            if sign == "(":
                self._move(self._at if self._sign == ")" else self._fail())
        else:
            found = (not sign and _LEXEME.match(self._text, self._at)) or self._fail()
            marks = (found[2] or "").upper()
            weights = sum(1 << at for at, letter in enumerate(WEIGHTS) if letter in marks)
            left = self._operand(Lexeme(unquoted(found[1]), weights, "*" in marks))
            self._move(found.end())
        while level < (own := _LEVELS.get((sign := self._sign)[:1], 0)) < 4:
            self._move(self._at)
            right = self._above(own)
            left = (
                followed(left, right, int(sign.strip("<->") or 1)) if own == 3 else Joined(sign, left, right)
            )
        return left


def parse(text: str, operand: Callable[[Lexeme], Query] = lambda lexeme: lexeme) -> Query:
    """Parse a query. `operand` converts each written operand to a subquery."""
    check_length(text, INPUT_CHARACTERS_MAX, "input for tsquery")
    return _Parser(text, operand).whole() if text.strip() else None


load: Final = text_cache(256)(parse)


def _without_gaps(query: Query) -> tuple[Query, int, int]:
    """Remove the empty operands that stop words left in a query, and increase phrase distances to make up for them.

    For example, `cat <-> the <-> hat` becomes `cat <2> hat`. Return the new query, and the number of positions removed
    at its left and right edges, which an enclosing phrase operator must add to its own distance.
    """
    if not isinstance(query, Joined):
        return query, 0, 0
    pause()
    (left, before, between) = _without_gaps(query.left)
    (right, more, after) = _without_gaps(query.right)
    phrase = query.sign == "<"
    if query.sign == "!":
        return right and query._replace(right=right), more, after
    if left and right:
        made = Joined(
            query.sign, left, right, min(query.distance + between + more, POSITION_MAX + 1) * phrase
        )
        return made, before * phrase, after * phrase
    gap = between + query.distance + more
    if left:
        return left, before, gap if phrase else between
    if right:
        return right, gap if phrase else more, after
    return (None, gap, gap) if phrase else (None, max(before, more), max(before, more))


def _text(query: Query, outer: float, exact: bool) -> str:
    if query is None:
        return ""
    if isinstance(query, Lexeme):
        marks = "*" * query.prefix + "".join(WEIGHTS[at] for at in (3, 2, 1, 0) if query.weights >> at & 1)
        return quoted(query.text) + (marks and ":" + marks)
    pause()
    level = _LEVELS[query.sign]
    sign = query.sign
    if sign == "!":
        return "!" + _text(query.right, level, exact)
    right = _text(query.right, level + 0.5 * (exact or sign == "<"), exact)
    if sign == "<":
        sign = "<->" if query.distance == 1 else f"<{query.distance}>"
    text = f"{_text(query.left, level, exact)} {sign} {right}"
    return f"( {text} )" if level < outer else text


def make(query: Query) -> str:
    """Return the TSQUERY value of a query tree."""
    return _text(_without_gaps(query)[0], 0, True)


def show(value: str) -> str:
    return _text(load(value), 0, False)


def _without_negations(query: Query) -> Query:
    if not isinstance(query, Joined):
        return query
    if query.sign == "!":
        return None
    pause()
    left = _without_negations(query.left)
    right = _without_negations(query.right)
    if left and right:
        return query._replace(left=left, right=right)
    return None if query.sign == "|" else left or right


def show_indexable(value: str) -> str:
    """Implement `querytree`: return the part of a query that an index can search for, or "T" if there is none."""
    return value and (_text(_without_negations(load(value)), 0, False) or "T")


def nodes(query: Query) -> Iterator[Lexeme | Joined]:
    """Yield all nodes of a query: each operator, then its right operand, then its left operand."""
    todo = [query]
    while todo:
        if (one := todo.pop()) is not None:
            pause()
            yield one
            todo += one[1:3] if isinstance(one, Joined) else ()


def order_key(value: str) -> bytes:
    """Return the sort key. As in PostgreSQL, smaller queries come first, and the order has no other meaning."""
    found = list(nodes(load(value)))
    size = sum(len(one.text.encode()) + 1 for one in found if isinstance(one, Lexeme))
    return struct.pack("!II", len(found), size) + value.encode()


def encode(value: str) -> bytes:
    parts = [
        bytes((1, one.weights, one.prefix)) + one.text.encode() + b"\0"
        if isinstance(one, Lexeme)
        else bytes((2, _CODES.index(one.sign))) + one.distance.to_bytes(2 * (one.sign == "<"))
        for one in nodes(load(value))
    ]
    return len(parts).to_bytes(4) + b"".join(parts)


def decode(data: bytes) -> str:
    rest = iter(data[4:])

    def node() -> Query:
        kind = next(rest)
        code = next(rest)
        if kind == 1:
            prefix = bool(next(rest))
            text = bytes(iter(rest.__next__, 0)).decode()
            return Lexeme(text, code, prefix) if text else None
        sign = _CODES[1:][code - 1]
        distance = next(rest) << 8 | next(rest) if sign == "<" else 0
        right = node()
        return Joined(sign, None if sign == "!" else node(), right, distance)

    with suppress(StopIteration, ValueError, IndexError):
        if encode(value := make(node() if data[4:] else None)) == data:
            return value
    raise sql_error(SqlState.INVALID_BINARY_REPRESENTATION, "incorrect binary data format for type tsquery")
