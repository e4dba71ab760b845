"""LIKE and ILIKE.

A pattern is split at each `%` into segments, called runs here: 'a%b_c%' has the runs 'a', 'b_c' and ''. The runs are
searched for from left to right, without backtracking. Compiled patterns are cached by text, and the functions are pure.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import takewhile
from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.large_values import PART_BYTES, check_length, check_room, paced, pause, text_cache
from txndb.sql.types.text.lettercase import lower
from txndb.sql.types.text.match_time import timed
from txndb.text import regex

Matcher = Callable[[str], bool]
Run = list[str | None]
"""The characters of a pattern between two `%` wildcards. None stands for the wildcard `_`."""
COMPILED_CHARS_MAX: Final = 256
"""A longer run with the wildcard `_` is compiled in parts, because that takes ten microseconds for each character."""
CHARS_PER_STEP: Final = 512
PATTERN_CHARS_MAX: Final = 8 * 1024 * 1024
UNTIMED_COMPARISONS_MAX: Final = 100_000


@text_cache(1024)
def like_matcher(pattern: str, escape: str = "\\") -> Matcher:
    """Return a function that tests a text against a LIKE pattern."""
    if _ends_escaping(pattern, escape):
        return _unfinished(like_matcher(pattern[:-1] + "_%", escape))
    first, *middle = _runs(pattern, escape)
    begins = _test_at(first)
    if not middle:
        size = len(first)
        return lambda value: len(value) == size and begins(value, 0)
    last = middle.pop()
    if None not in first and not middle and not last:
        head = _text(first)
        return lambda value: value.startswith(head)
    if None not in last and not middle and not first:
        tail = _text(last)
        return lambda value: value.endswith(tail)
    in_order = _in_order(first, middle, last)
    if not middle or None in middle[0]:
        return in_order
    inner = _text(middle[0])
    if len(middle) == 1 and not first and not last:
        return lambda value: inner in value
    return lambda value: inner in value and in_order(value)


def _in_order(first: Run, middle: list[Run], last: Run) -> Matcher:
    """Return a matcher for texts that begin with `first`, end with `last`, and have the `middle` runs in order
    between.
    """
    begins = _test_at(first)
    ends = _test_at(last)
    start = len(first)
    least = len(first) + len(last)
    finders = [_finder(run) for run in paced(middle)]

    def test(value: str) -> bool:
        end = len(value) - len(last)
        if len(value) < least or not begins(value, 0) or not ends(value, end):
            return False
        at = start
        for find in finders:
            at = find(value, at)
            if not 0 <= at <= end:
                return False
        return True

    return test


@text_cache(1024)
def ilike_matcher(pattern: str) -> Matcher:
    """As `like_matcher`, ignoring case."""
    matcher = like_matcher(lower(pattern))
    return lambda value: matcher(lower(value))


def _ends_escaping(pattern: str, escape: str) -> bool:
    """Whether a pattern ends with an escape character that has nothing to escape."""
    if not escape or not pattern.endswith(escape):
        return False
    return (len(pattern) - len(pattern.rstrip(escape))) % 2 == 1


def _unfinished(passes: Matcher) -> Matcher:
    r"""Return the matcher for an invalid LIKE pattern that ends with its escape character, such as 'abc\'.

    `passes` tests whether a text matches up to that character and has input left. Only then is the error raised. For
    any other text, the matcher returns False.
    """

    def test(value: str) -> bool:
        if passes(value):
            raise sql_error(
                SqlState.INVALID_ESCAPE_SEQUENCE, "LIKE pattern must not end with escape character"
            )
        return False

    return test


def _admit(pattern: str) -> None:
    """Check that a pattern may be taken apart into its characters, with a function for each `%`."""
    if len(pattern) > CHARS_PER_STEP:
        check_length(pattern, PATTERN_CHARS_MAX, "LIKE pattern")
        each_bytes = 16 if pattern.isascii() else 16 + PART_BYTES
        check_room(each_bytes * len(pattern) + 8 * PART_BYTES * pattern.count("%"))


def _runs(pattern: str, escape: str) -> list[Run]:
    """Split a LIKE pattern into the segments between its `%` wildcards. Only the first and the last can be empty."""
    _admit(pattern)
    runs: list[Run] = [[]]
    at = 0
    while at < len(pattern):
        if at % CHARS_PER_STEP == 0:
            pause(1 + min(CHARS_PER_STEP, len(pattern) - at) // 16)
        character = pattern[at]
        if escape and character == escape:
            at += 1
            runs[-1].append(pattern[at])
        elif character != "%":
            runs[-1].append(None if character == "_" else character)
        elif len(runs) == 1 or runs[-1]:
            runs.append([])
        at += 1
    return runs


def _text(run: Run) -> str:
    """Join the characters of a pattern segment into a string. The segment must not contain the wildcard `_`."""
    return "".join(filter(None, run))


def _test_at(run: Run) -> Callable[[str, int], bool]:
    """Return a function (text, position) that tests whether a pattern segment matches at that position.

    The text must have enough characters left.
    """
    if None not in run:
        text = _text(run)
        return lambda value, at: value.startswith(text, at)
    if len(run) > COMPILED_CHARS_MAX:
        offsets = range(0, len(run), COMPILED_CHARS_MAX)
        parts = [(offset, _test_at(run[offset : offset + COMPILED_CHARS_MAX])) for offset in offsets]
        return lambda value, at: all(test(value, at + offset) for offset, test in parts)
    compiled = _compiled(run).match
    return lambda value, at: compiled(value, at) is not None


def _finder(run: Run) -> Callable[[str, int], int]:
    """Return a function (text, position) that finds a pattern segment's first occurrence at or after that position.

    The function returns the index just past the occurrence, or -1. Taking the first occurrence leaves the most room for
    later segments, so matching never has to backtrack.
    """
    size = len(run)
    if None not in run:
        text = _text(run)

        def find_text(value: str, at: int) -> int:
            found = value.find(text, at)
            return -1 if found < 0 else found + size

        return find_text
    if size > COMPILED_CHARS_MAX:
        return _long_finder(run)
    compiled = _compiled(run).search

    def find(value: str, at: int) -> int:
        is_quick = (len(value) - at) * size <= UNTIMED_COMPARISONS_MAX
        found = compiled(value, at) if is_quick else timed(partial(compiled, value, at))
        return -1 if found is None else found.end()

    return find


def _long_finder(run: Run) -> Callable[[str, int], int]:
    """Like `_finder`, for a run that is too long to compile. It tests each place where its beginning occurs."""
    find_beginning = _finder(run[:COMPILED_CHARS_MAX])
    matches_at = _test_at(run)
    part_count = len(run) // COMPILED_CHARS_MAX

    def find(value: str, at: int) -> int:
        while (end := find_beginning(value, at)) >= 0:
            at = end - COMPILED_CHARS_MAX
            if at + len(run) > len(value):
                break
            if matches_at(value, at):
                return at + len(run)
            at += 1
            pause(part_count)
        return -1

    return find


def _compiled(run: Run) -> regex.Pattern[str]:
    pause(16 + 2 * len(run))
    return regex.compile("".join("." if part is None else regex.escape(part) for part in run), regex.DOTALL)


def like_prefix(pattern: str) -> str:
    """Return the text with which every match of a LIKE pattern begins."""
    if _ends_escaping(pattern, "\\"):
        return ""  # matching reports the error
    return "".join(takewhile(bool, (part or "" for part in _runs(pattern, "\\")[0])))


def like(value: str, pattern: str) -> bool:
    if len(value) >= CHARS_PER_STEP:
        pause(len(value) // CHARS_PER_STEP)
    return like_matcher(pattern)(value)


def not_like(value: str, pattern: str) -> bool:
    return not like(value, pattern)


def ilike(value: str, pattern: str) -> bool:
    if len(value) >= CHARS_PER_STEP:
        pause(2 * len(value) // CHARS_PER_STEP)
    return ilike_matcher(pattern)(value)


def not_ilike(value: str, pattern: str) -> bool:
    return not ilike(value, pattern)


def bytea_like(value: bytes, pattern: bytes) -> bool:
    """LIKE on bytes: every byte is one character."""
    return like(value.decode("latin-1"), pattern.decode("latin-1"))


def like_escape(pattern: str, escape: str) -> str:
    """Rewrite the pattern of `LIKE pattern ESCAPE escape` to use the default escape character, a backslash.

    An empty `escape` means that the pattern has no escape character.
    """
    if len(escape) > 1:
        hint = "Escape string must be empty or one character."
        raise sql_error(SqlState.INVALID_ESCAPE_SEQUENCE, "invalid escape string", hint=hint)
    if escape == "\\":
        return pattern
    if not escape:
        return pattern.replace("\\", "\\\\")
    _admit(pattern)
    out: list[str] = []
    at = 0
    while at < len(pattern):
        if len(out) % CHARS_PER_STEP == CHARS_PER_STEP - 1:
            pause(CHARS_PER_STEP // 16)
        character = pattern[at]
        if character == escape:
            at += 1
            if at == len(pattern):
                raise sql_error(
                    SqlState.INVALID_ESCAPE_SEQUENCE, "LIKE pattern must not end with escape character"
                )
            out.append("\\" + pattern[at])
        elif character == "\\":
            out.append("\\\\")
        else:
            out.append(character)
        at += 1
    return "".join(out)
