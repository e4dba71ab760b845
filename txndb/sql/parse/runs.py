"""Finds the ends of comments, strings and quoted identifiers without blocking the event loop.

One of them may fill a whole statement, and a match of a regular expression cannot be interrupted. A repeated character
class is fast enough for that, but a repeated group is ten to a hundred times slower. So the patterns here repeat a
group only `REPEATS_MAX` times, and the functions apply them again after a yield point.
"""

from __future__ import annotations

import re
from typing import Final

from txndb.resources.limits import STATEMENT_TURN_STEPS
from txndb.sql.bridge import yield_point
from txndb.text.lexical import LINE_COMMENT, SPACE, block_comment_end

CHARS_PER_STEP: Final = 16
TURN_CHARS: Final = STATEMENT_TURN_STEPS * CHARS_PER_STEP
"""A scanner lets other tasks run after this much text, even if it has found few tokens."""
REPEATS_MAX: Final = 2 * TURN_CHARS
"""This must exceed `TURN_CHARS`, because `split_literals` checks for the bound only when it yields."""

BOUNDED: Final = f"{{0,{REPEATS_MAX}}}+"
"""The quantifier for a group."""
SOME_SPACES: Final = rf"{SPACE}*+(?>{LINE_COMMENT}{SPACE}*+){BOUNDED}"
"""White space and line comments. More of the comments may follow."""
_IN_STRING: Final = rf"[^']*+(?>''[^']*+){BOUNDED}"
_IN_IDENTIFIER: Final = rf'[^"]*+(?>""[^"]*+){BOUNDED}'
NOT_CONTINUED: Final = rf"(?!{SOME_SPACES}(?:'|--))"
"""After a quote, this ensures that the string ends here. It also fails if there are too many comments to tell."""
SIMPLE_STRING: Final = rf"'{_IN_STRING}'{NOT_CONTINUED}"
"""A whole string in one part. This does not match one with too many doubled quotes."""
SIMPLE_IDENTIFIER: Final = rf'"(?!"(?!")){_IN_IDENTIFIER}"(?!")'
"""The same for a quoted identifier, which must not be empty."""

STRING_BODY: Final = re.compile(_IN_STRING)
ESCAPE_STRING_BODY: Final = re.compile(rf"[^'\\]*+(?>(?:''|\\.)[^'\\]*+){BOUNDED}", re.DOTALL)
IDENTIFIER_BODY: Final = re.compile(_IN_IDENTIFIER)
_SPACES: Final = re.compile(SOME_SPACES)


def _run_end(pattern: re.Pattern[str], sql: str, at: int) -> int:
    while (match := pattern.match(sql, at)) and match.end() > at:
        yield_point(1 + (match.end() - at) // CHARS_PER_STEP)
        at = match.end()
    return at


def quoted_end(body: re.Pattern[str], sql: str, start: int) -> int | None:
    """Return the offset after the quote that closes the one at `start`, or None if there is none."""
    at = _run_end(body, sql, start + 1)
    return at + 1 if sql.startswith(sql[start], at) else None


def next_string_part(sql: str, end: int) -> int | None:
    """Return the offset of the quote at which the string that ended at `end` continues on a later line, if it does."""
    at = _run_end(_SPACES, sql, end)
    has_line_break = sql.find("\n", end, at) >= 0 or sql.find("\r", end, at) >= 0
    return at if has_line_break and sql.startswith("'", at) else None


def comment_end(sql: str, start: int) -> int | None:
    """Return the end of the block comment or the line comments at `start`, or None if a comment is not closed."""
    if sql.startswith("/*", start):
        end = block_comment_end(sql, start, yield_point)
        yield_point(((end or len(sql)) - start) // CHARS_PER_STEP)
        return end
    return _run_end(_SPACES, sql, start)


def undoubled(text: str, quote: str) -> str:
    """Replace the doubled quotes in the text of a string or identifier by single ones."""
    pieces = []
    at = 0
    while at < len(text):
        end = at + TURN_CHARS
        end += text.count(quote, at, end) % 2  # A piece must not end inside a pair.
        pieces.append(text[at:end].replace(2 * quote, quote))
        yield_point(len(pieces[-1]) // CHARS_PER_STEP)
        at = end
    return "".join(pieces)
