"""LIKE and substring searches under a nondeterministic collation, where texts of different lengths may be equal.

As in PostgreSQL 18, every substring is compared, so a search takes time cubic in the length of the text. Each function
takes the ICU locale first.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.large_values import PART_BYTES, Progress, joined
from txndb.sql.types import icu

_PATTERN_PART: Final = re.compile(r"[%_]|(?:[^%_\\]|\\.)+|\\", re.DOTALL)
_ESCAPED: Final = re.compile(r"\\(.)", re.DOTALL)


class _Matcher:
    """Finds the substrings of one text that are equal to a given one."""

    def __init__(self, locale: str, text: str) -> None:
        self._key = icu.collator(locale).key
        self._text = text
        self._progress = Progress()

    def ends(self, start: int, wanted: str) -> Iterator[int]:
        """Yield the ends of the matches that begin at `start`, shortest first."""
        key = self._key(wanted)
        for end in range(start, len(self._text) + 1):
            self._progress.add(8 * (PART_BYTES + end - start))
            if self._key(self._text[start:end]) == key:
                yield end

    def matches(self, wanted: str) -> Iterator[tuple[int, int]]:
        """Yield the start and end of the longest matches, from left to right and without overlaps."""
        start = 0
        while wanted and start < len(self._text):
            end = max(self.ends(start, wanted), default=start)
            if end > start:
                yield start, end
            start = max(end, start + 1)


def like(locale: str, text: str, pattern: str) -> bool:
    matcher = _Matcher(locale, text)
    progress = Progress()
    reached = {0}
    for found in _PATTERN_PART.finditer(pattern):
        part = found[0]
        progress.add(PART_BYTES * len(reached))
        if not reached:
            return False
        if part == "\\":
            raise sql_error(
                SqlState.INVALID_ESCAPE_SEQUENCE, "LIKE pattern must not end with escape character"
            )
        if part == "%":
            reached = set(range(min(reached), len(text) + 1))
        elif part == "_":
            reached = {at + 1 for at in reached if at < len(text)}
        else:
            literal = _ESCAPED.sub(r"\1", part)
            reached = {end for start in reached for end in matcher.ends(start, literal)}
    return len(text) in reached


def _not_like(locale: str, text: str, pattern: str) -> bool:
    return not like(locale, text, pattern)


def _position(locale: str, text: str, wanted: str) -> int:
    return next((start + 1 for start, _ in _Matcher(locale, text).matches(wanted)), 0) if wanted else 1


def _split(locale: str, text: str, separator: str) -> list[str]:
    parts = []
    at = 0
    for start, end in _Matcher(locale, text).matches(separator):
        parts.append(text[at:start])
        at = end
    return [*parts, text[at:]]


def _replace(locale: str, text: str, old: str, new: str) -> str:
    return joined(new, _split(locale, text, old))


def _split_part(locale: str, text: str, separator: str, number: int) -> str:
    if number == 0:
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, "field position must not be zero")
    parts = _split(locale, text, separator)
    return parts[number - (number > 0)] if abs(number) <= len(parts) else ""


FUNCTIONS: Final[dict[str, Callable[..., Datum]]] = {
    "~~": like,
    "!~~": _not_like,
    "position": _position,
    "strpos": _position,
    "replace": _replace,
    "split_part": _split_part,
}
