"""Removes the comments from a statement, so that they are not part of the keys of the syntax and plan caches.

Tracing libraries add a different comment to each statement. Keeping a comment is always correct, only slower, so
unusual texts are left alone. So are scripts, and statements such as DDL, which may store parts of their text.
"""

from __future__ import annotations

import re
from typing import Final

from txndb.text.deferred_pattern import DeferredPattern
from txndb.text.lexical import LINE_COMMENT, SPACE, block_comment_end

TEXT_CHARS_MAX: Final = 256 * 1024
COMMENTS_MAX: Final = 256
"""Together with `TEXT_CHARS_MAX`, this bounds the time of the search, which cannot be interrupted."""

Removals = tuple[tuple[int, int], ...]
"""For each comment, the position of the space that replaced it, and how many characters shorter the text became."""

_UP_TO_COMMENT: Final = DeferredPattern(
    rf"""(?>[^-/'"$]++|-(?!-)|/(?!\*)|\$[0-9]|'(?>[^'\\]++|\\[^'])*+'|"[^"]*+")*+(?P<comment>{LINE_COMMENT}|/\*|\Z)"""
)
"""This fails at a dollar quote and at a backslash before a quote, which need the tokenizer."""
_ONE_STATEMENT: Final = DeferredPattern(
    rf"{SPACE}*+(?:select|insert|update|delete|merge|values|with|begin|start|commit|rollback|savepoint|release|set)\b"
    rf"""(?>[^;'"]++|'[^']*+'(?!{SPACE}++')|"[^"]*+")*+;?{SPACE}*+""",
    re.IGNORECASE,
)
"""This fails at two strings in a row, which would be joined once a block comment between them is gone."""


def remove_comments(sql: str) -> tuple[str, Removals]:
    """Return the statement with a space in place of each comment, and what was removed."""
    if len(sql) > TEXT_CHARS_MAX or sql.count("/*") + sql.count("--") > COMMENTS_MAX:
        return sql, ()
    pieces = []
    removals: list[tuple[int, int]] = []
    length = 0
    at: int | None = 0
    while at is not None and (match := _UP_TO_COMMENT.match(sql, at)):
        start, end = match.span("comment")
        pieces.append(sql[at:start])
        if start == end:
            text = " ".join(pieces)
            return (text, tuple(removals)) if _ONE_STATEMENT.fullmatch(text) else (sql, ())
        length += start - at + 1
        at = block_comment_end(sql, start) if match["comment"] == "/*" else end
        removals.append((length, (at or end) - start - 1))
    return sql, ()


def position_with_comments(position: int, removals: Removals) -> int:
    """Map a position in the text without comments to the position in the original text."""
    return position + sum(count for space_position, count in removals if space_position < position)
