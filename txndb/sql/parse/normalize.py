"""Statement normalization, which computes the plan cache key by replacing literals with parameters.

A literal that is replaced is said to be *lifted*. `normalize("SELECT a FROM t WHERE b = 7")` returns `SELECT a FROM t
WHERE b = $1` and the literal 7. Statements that differ only in such literals share a plan. `shapes` finds the literals,
and `lifting` asks the parser which of them may be lifted. Leaving one in place is always correct, only slower.

Invariants
 1. With the lifted values bound to its parameters, the normalized statement means the same as the original.
 2. A statement that has parameters of its own, or that does not parse, is returned unchanged.
 3. A literal's type is part of the cache key, because the same text may be planned differently for another type.
 4. If a parameter cannot replace a lifted string, the binder raises `LiteralNeededError`. After that or any other
    error of planning, the statement is planned with its literals in place.

The position of an error refers to the normalized text. `original_position` maps it back.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from decimal import Decimal
from operator import attrgetter
from typing import Final

import msgspec

from txndb.resources import limits
from txndb.sql.parse.lifting import Lifting, confirm_lifting
from txndb.sql.parse.shapes import Literal, shorten, split_literals
from txndb.sql.parse.tokens import check_length
from txndb.text.lexical import SPACE

UNSHORTENED_LITERALS_MAX: Final = 32
"""A statement with more literals probably has a list, whose length differs the next time."""
SHAPE_CHARS_MAX: Final = 1024 * 1024
"""A statement with a longer shape keeps its literals, because the search for its lists cannot be interrupted."""

_MAY_BE_LIFTED: Final = re.compile(
    rf"{SPACE}*+(?:select|insert|update|delete|values|with|--|/\*)", re.IGNORECASE
)
"""This spares other statements, such as DDL, from being parsed twice."""
_kind_of: Final = attrgetter("kind")
_ALWAYS: Final = Lifting.ALWAYS
_UNLESS_ONE: Final = Lifting.UNLESS_ONE


class Normalized(msgspec.Struct, frozen=True, gc=False):
    """A normalized statement: parameter `$(i + 1)` of `text` stands for `literals[i]`."""

    text: str
    literals: tuple[Literal, ...]

    @property
    def kinds(self) -> tuple[str, ...]:
        return tuple(map(_kind_of, self.literals))

    @property
    def values(self) -> tuple[int | Decimal | str, ...]:
        return tuple(literal.value for literal in self.literals)

    def original_position(self, position: int) -> int:
        """Map a position in `text` to the position in the original statement. 0 stays 0."""
        shift = 0
        for number, literal in enumerate(self.literals, 1):
            at = literal.pos + shift
            if position < at:
                break
            width = len(f"${number}")
            if position < at + width:
                return literal.pos
            shift += width - (literal.end - literal.pos + 1)
        return position - shift

    def normalized_position(self, position: int) -> int:
        """Map the position of a token in the original statement to its position in `text`. 0 stays 0."""
        return position + sum(
            len(f"${number}") - (literal.end - literal.pos + 1)
            for number, literal in enumerate(self.literals, 1)
            if literal.end < position
        )


def normalize(sql: str, lifting_of: Callable[[str], Sequence[Lifting]] = confirm_lifting) -> Normalized:
    """Replace the literals of `sql` with parameters where that is safe, and return the new text with the literals.

    `lifting_of` is `confirm_lifting`, or a function that caches its results.
    """
    if len(sql) >= limits.STATEMENT_TOKENS_MAX:
        check_length(sql)
    parts = split_literals(sql) if _MAY_BE_LIFTED.match(sql) else None
    if parts is None or not 0 < len(parts[1]) < limits.PARAMETERS_MAX or len(parts[0]) > SHAPE_CHARS_MAX:
        return Normalized(sql, ())
    shape, literals = parts
    if len(literals) <= UNSHORTENED_LITERALS_MAX:
        liftings = lifting_of(shape)
    else:
        short_shape, indexes = shorten(shape)
        liftings = list(map(lifting_of(short_shape).__getitem__, indexes))
    lifted = []
    for index, literal in enumerate(literals):
        lifting = liftings[index]
        if literal.kind and (lifting is _ALWAYS or (lifting is _UNLESS_ONE and literal.value != 1)):
            lifted.append(literal)
    return with_parameters(sql, lifted)


def with_parameters(sql: str, literals: list[Literal]) -> Normalized:
    """Replace these literals of `sql` with parameters."""
    pieces: list[str] = []
    at = 0
    for number, literal in enumerate(literals, 1):
        pieces.append(f"{sql[at : literal.pos - 1]}${number}")
        at = literal.end
    pieces.append(sql[at:])
    return Normalized("".join(pieces), tuple(literals))
