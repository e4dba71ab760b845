"""Splits a statement into its literals and its *shape*, which is the text with a mark in place of each literal.

Statements of the same shape have the same syntax tree, apart from the values of the literals. So whatever the parser
finds out about one of them holds for all (see `lifting`). This module follows only the lexical rules, and knows nothing
about the grammar, except that the items between the commas of one list play the same part.
"""

from __future__ import annotations

import re
from decimal import Decimal, InvalidOperation
from typing import Final

import msgspec

from txndb.resources import limits
from txndb.sql.bridge import yield_point
from txndb.sql.parse.precedence import number
from txndb.sql.parse.runs import BOUNDED, NOT_CONTINUED, SIMPLE_STRING, TURN_CHARS, comment_end
from txndb.sql.types.numeric.decimals import normalize as normalize_numeric
from txndb.text.deferred_pattern import DeferredPattern
from txndb.text.lexical import (
    IN_WORD,
    LINE_COMMENT,
    NUMBER,
    QUOTED_IDENTIFIER,
    SPACE,
    WORD,
    bracketed,
    code_start,
)

STRING_MARK: Final = "\0"
INTEGER_MARK: Final = "\1"
NUMERIC_MARK: Final = "\2"
_MARKS: Final = r"\x00-\x02"
MARK: Final = re.compile(f"[{_MARKS}]")


class Literal(msgspec.Struct, frozen=True, gc=False):
    """A string or a number in a statement's text."""

    kind: str
    """Its type: int4, int8, numeric, or unknown for a string. It is empty if no parameter can stand for the value."""
    value: int | Decimal | str
    pos: int
    """The position of its first character, counting from 1."""
    end: int
    """The offset after its last character."""


_ESCAPE_STRING: Final = rf"'(?>[^'\\]++|\\\\|''){BOUNDED}'{NOT_CONTINUED}"
_AFTER_NUMBER: Final = rf"(?!{IN_WORD})(?!\.)"
_PLAIN: Final = rf"""[^'"$0-9.;/\-{_MARKS}]*+"""
_INERT: Final = DeferredPattern(
    rf"""(?:"[^"{_MARKS}]*+"\.?+(?![0-9])|\.(?![0-9])|-(?!-)|/(?!\*)|[0-9$](?<={IN_WORD}.){IN_WORD}*+)"""
)
"""Text that `_PLAIN` stops at, although it begins no literal or comment."""
_NO_LITERAL: Final = rf"{_PLAIN}(?>{_INERT.pattern}{_PLAIN}){BOUNDED}"
_NEXT: Final = DeferredPattern(
    rf"""({_NO_LITERAL})
    (?: ([0-9]{{1,9}}+){_AFTER_NUMBER}                                        # 2 small integer
      | (?<!{IN_WORD})(?<![uU]&)({SIMPLE_STRING})(?!{IN_WORD})                # 3 string
      | (?<!{IN_WORD})(?<!\.)({NUMBER}){_AFTER_NUMBER}                        # 4 any other number
      | (;?+{SPACE}*+\Z)                                                      # 5 the end
      | (?<=[eE])(?<!{IN_WORD}[eE])({_ESCAPE_STRING})(?!{IN_WORD})            # 6 escape string, as libpq writes it
      | ({LINE_COMMENT}|/\*|;)                                                # 7 comment, or the end before one
    )""",
    re.VERBOSE,
)
"""The text up to the next literal, and that literal.

It does not match at a parameter, at an unusual kind of string, or at a literal that touches a word, with which a
parameter in its place would merge.
"""
_MORE_INTEGERS: Final = DeferredPattern(
    rf"(, ?+)[0-9]{{1,9}}+(?>\1[0-9]{{1,9}}+(?=[,)])){{3,{limits.STATEMENT_TURN_STEPS}}}+"
)
"""The items that follow in a list of integers. Reading them in bulk takes half the time."""
_BEFORE_ITEM: Final = frozenset((",", ", "))
_PLAIN_ENDS: Final = frozenset(("", ";", ")", ");"))


def split_literals(sql: str) -> tuple[str, list[Literal]] | None:
    """Return the shape of a statement, without comments, and its literals in order.

    Return None for a script, for a statement with too many literals or too much text between two, and where `_NEXT`
    does not match.
    """
    if "\0" in sql:
        return None  # The tokenizer rejects it, even in a string.
    pieces: list[str] = []
    literals: list[Literal] = []
    next_turn = limits.STATEMENT_TURN_STEPS
    turn_end = TURN_CHARS
    tail_start = len(sql) - 2
    at = 0
    while match := _NEXT.match(sql, at):
        group = match.lastindex
        gap = match[1]
        start = at + len(gap)
        at = match.end()
        if at >= turn_end:
            turn_end = at + TURN_CHARS
            yield_point(limits.STATEMENT_TURN_STEPS)
            if _INERT.match(sql, start):  # The gap has reached its bound, perhaps in the middle of a word.
                return None
        if group == 2:
            pieces.append(gap + INTEGER_MARK)
            literals.append(Literal("int4", int(match[2]), start + 1, at))
            if gap in _BEFORE_ITEM and (more := _MORE_INTEGERS.match(sql, at)):
                pieces += _read_integers(more, literals)
                at = more.end()
        elif group == 3:
            pieces.append(gap + STRING_MARK)
            literals.append(Literal("unknown", match[3][1:-1].replace("''", "'"), start + 1, at))
        elif group == 4:
            pieces.append(gap + (INTEGER_MARK if match[4].isdigit() else NUMERIC_MARK))
            literals.append(Literal(*_typed_number(match[4]), start + 1, at))
        elif group == 6:
            pieces.append(gap[:-1] + STRING_MARK)
            value = match[6][1:-1].replace("\\\\", "\\").replace("''", "'")
            literals.append(Literal("unknown", value, start, at))
        elif group == 5 or (
            match[7] == ";" and len(sql) - at <= TURN_CHARS and code_start(sql, at) == len(sql)
        ):
            return "".join(pieces) + gap, literals
        elif match[7] == ";":
            return None
        else:
            pieces.append(gap + " ")
            end = comment_end(sql, start)
            if end is None:
                return None
            at = end
        if at >= tail_start and sql[at:] in _PLAIN_ENDS:
            return "".join(pieces) + sql[at:].removesuffix(";"), literals
        if len(pieces) >= next_turn:
            if len(literals) >= limits.PARAMETERS_MAX:
                return None
            next_turn += limits.STATEMENT_TURN_STEPS
            yield_point(limits.STATEMENT_TURN_STEPS)
    return None


def _read_integers(match: re.Match[str], literals: list[Literal]) -> list[str]:
    """Append the integers of a match of `_MORE_INTEGERS` to `literals`, and return their pieces of the shape."""
    separator = match[1]
    items = match[0].split(separator)[1:]
    end = match.start()
    for digits in items:
        start = end + len(separator)
        end = start + len(digits)
        literals.append(Literal("int4", int(digits), start + 1, end))
    return [separator + INTEGER_MARK] * len(items)


def _typed_number(text: str) -> tuple[str, int | Decimal]:
    """Return the `kind` and the `value` of a number."""
    if len(text) < 19 and "." in text and text.replace(".", "").isdigit():
        return "numeric", Decimal(text)
    if len(text) > 1000:
        return "", 0
    try:
        value = Decimal(text)
    except InvalidOperation:  # The parser reports the overflow.
        return "", 0
    if value.adjusted() > 1000:
        return "", 0
    if value in (2**31, 2**63):  # A minus sign gives these numbers a smaller type.
        return "", 0
    if not text.isdigit():
        return ("numeric", normalize_numeric(value)) if value.adjusted() > -1000 else ("", 0)
    constant = number(value, 0).value
    if not isinstance(constant, int):
        return "numeric", value
    return ("int4" if constant < 2**31 else "int8"), constant


_ITEM: Final = (
    rf"(?>{SPACE}*+-?+(?>{WORD}{SPACE}*+)?+(?>[{_MARKS}]|{bracketed(4)})?+"
    rf"(?>::{WORD}(?>{bracketed(1)})?+)*+{SPACE}*+)"
)
"""An item of a list that is too simple to end one clause and begin another: a constant, a call or a row, with casts."""
_REPEATED_ITEM: Final = DeferredPattern(rf"(?P<item>{_ITEM},)(?P=item)*+")
_INNER_ITEMS: Final = DeferredPattern(rf"{QUOTED_IDENTIFIER}|,(?P<items>(?>{_REPEATED_ITEM.pattern})++)")


def count_marks(shape: str) -> int:
    """Return the number of literals in a shape, or in a part of one."""
    return shape.count(STRING_MARK) + shape.count(INTEGER_MARK) + shape.count(NUMERIC_MARK)


def shorten(shape: str) -> tuple[str, list[int]]:
    """Remove the repeated items from the lists of a shape, so that the parser need not read thousands of rows.

    Return the shorter shape and, for each mark of the given one, the index of the mark that stands for it. Only items
    between two commas are removed, and those that remain are sorted, so that lists of any length give the same result.
    """
    pieces: list[str] = []
    indexes: list[int] = []
    marks = 0
    at = 0
    for match in _INNER_ITEMS.finditer(shape):
        yield_point()
        if match["items"] is None or not MARK.search(match["items"]):
            continue
        pieces.append(shape[at : match.start("items")])
        marks_before = count_marks(pieces[-1])
        indexes += range(marks, marks + marks_before)
        marks += marks_before
        at = match.end()
        repeats = _runs_of_items(match["items"])
        yield_point(len(repeats))
        shortened = {item: _shorten_item(item) for item in dict(repeats)}
        first_marks = {}
        for text in sorted({text for text, _ in shortened.values()}):
            pieces.append(text)
            first_marks[text] = marks
            marks += count_marks(text)
        item_indexes = {
            item: [first_marks[text] + index for index in inner] for item, (text, inner) in shortened.items()
        }
        for item, count in repeats:
            indexes += item_indexes[item] * count
    pieces.append(shape[at:])
    indexes += range(marks, marks + count_marks(pieces[-1]))
    return "".join(pieces), indexes


def _runs_of_items(items: str) -> list[tuple[str, int]]:
    """Return each item of a list, with the number of times that it occurs in a row."""
    runs = []
    at = 0
    while run := _REPEATED_ITEM.match(items, at):
        runs.append((run["item"], len(run[0]) // len(run["item"])))
        at = run.end()
    return runs


def _shorten_item(item: str) -> tuple[str, list[int]]:
    """Shorten the lists inside an item, which ends with its comma."""
    return shorten(item) if item.count(",") > 3 else (item, list(range(count_marks(item))))
