"""Regular expressions for SQL's words, strings and comments, shared by the server, the shell and the driver.

As in PostgreSQL, every non-ASCII character is a letter, including marks and symbols. The character classes are written
as negations because `re` compiles a wide range character by character, which would slow down startup.

Every repetition is possessive, so a pattern built from these fragments cannot end a comment or a string early, and
takes linear time. Repeated groups are also atomic, because Python before 3.11.5 does not otherwise undo a failed
repetition.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

LETTER: Final = r"[^\x00-@\[-^`{-\x7f]"
"""A to Z, a to z, the underscore, and any non-ASCII character."""
LETTER_OR_DIGIT: Final = r"[^\x00-/:-@\[-^`{-\x7f]"
IN_WORD: Final = r"[^\x00-\#%-/:-@\[-^`{-\x7f]"
"""A letter, a digit or the dollar sign."""
WORD: Final = rf"{LETTER}{IN_WORD}*+"
DOLLAR_QUOTE: Final = rf"\$(?:{LETTER}{LETTER_OR_DIGIT}*+)?\$"
NUMBER: Final = r"(?>(?:[0-9]++(?:\.(?!\.)[0-9]*+)?|\.[0-9]++)(?:[eE][+-]?[0-9]++)?)"
QUOTED_IDENTIFIER: Final = r'"[^"]*+(?>""[^"]*+)*+"'

SPACE: Final = r"[ \t\n\r\f\v]"
LINE_COMMENT: Final = r"--[^\n\r]*+"
SPACES_AND_LINE_COMMENTS: Final = rf"{SPACE}*+(?>{LINE_COMMENT}{SPACE}*+)*+"

STRING_PART: Final = r"'[^']*+(?>''[^']*+)*+'"
ESCAPE_STRING_PART: Final = r"'[^'\\]*+(?>(?:''|\\(?s:.))[^'\\]*+)*+'"
CONTINUATION: Final = rf"[ \t\f\v]*+(?:{LINE_COMMENT})?[\n\r]{SPACES_AND_LINE_COMMENTS}(?=')"
"""The separator between two parts of a continued string literal. It has a line break and no block comment."""

QUOTED_OR_COMMENT: Final = (
    rf"(?P<string>(?>{STRING_PART}(?>{CONTINUATION}{STRING_PART})*+"
    rf"|[eE]{ESCAPE_STRING_PART}(?>{CONTINUATION}{ESCAPE_STRING_PART})*+)(?!{CONTINUATION})"
    rf"|(?P<tag>{DOLLAR_QUOTE})(?s:.*?)(?P=tag))"
    rf"|(?P<identifier>{QUOTED_IDENTIFIER})"
    rf"|(?P<comment>{LINE_COMMENT}|/\*)"
    rf"""|(?P<unclosed>(?:[eE]?'|"|{DOLLAR_QUOTE})(?s:.*))"""
)
"""A pattern for strings, quoted identifiers, comments and unclosed quotes. Every pattern for `find_pieces` must start
with it.
"""

_COMMENT_MARK: Final = re.compile(r"/\*|\*/")
_SPACES: Final = re.compile(SPACES_AND_LINE_COMMENTS)
_PIECE: Final = re.compile(rf"{QUOTED_OR_COMMENT}|{WORD}")


class Piece(NamedTuple):
    """A match that `find_pieces` found in SQL text. `kind` names the group that matched, such as "string"
    or "comment".
    """

    kind: str | None
    text: str
    start: int
    end: int


def bracketed(depth: int) -> str:
    """Return a pattern for text in parentheses or brackets, which nest up to `depth` levels."""
    inner = f"|{bracketed(depth - 1)}" if depth > 1 else ""
    return rf"""[(\[](?>[^()\[\]'"]++|'[^']*+'|"[^"]*+"{inner})*+[)\]]"""


def block_comment_end(text: str, start: int, pause: Callable[[], None] = lambda: None) -> int | None:
    """Return the end of the block comment that starts here, or None if it is not closed.

    Block comments nest. `pause` is called at each of their delimiters.
    """
    depth = 0
    for mark in _COMMENT_MARK.finditer(text, start):
        depth += 1 if mark[0] == "/*" else -1
        if depth == 0:
            return mark.end()
        pause()
    return None


def code_start(text: str, at: int = 0) -> int:
    """Return the offset of the first character that is neither white space nor in a closed comment."""
    while True:
        spaces = _SPACES.match(text, at)
        assert spaces is not None
        at = spaces.end()
        if not text.startswith("/*", at) or (end := block_comment_end(text, at)) is None:
            return at
        at = end


def find_pieces(pattern: re.Pattern[str], text: str) -> Iterator[Piece]:
    """Yield the matches of a pattern in SQL text, which may be invalid or cut off.

    The pattern must start with `QUOTED_OR_COMMENT`, so that its other alternatives match only outside quotes and
    comments. One of them must be `WORD`, so that an `e` or a `$` inside a word is not mistaken for the start of a
    string.
    """
    at = 0
    while match := pattern.search(text, at):
        kind = match.lastgroup
        start, at = match.span()
        if kind == "comment" and match[0] == "/*":
            end = block_comment_end(text, start)
            kind = "comment" if end else "unclosed"
            at = end or len(text)
        yield Piece(kind, text[start:at], start, at)


def without_comments(text: str, *, empty_quotes: bool = False) -> str:
    """Replace each comment by a space. With `empty_quotes`, also replace strings and quoted identifiers by ''."""
    parts = []
    at = 0
    for piece in find_pieces(_PIECE, text):
        if piece.kind == "comment" or (piece.kind and empty_quotes):
            parts += [text[at : piece.start], " " if piece.kind == "comment" else "''"]
            at = piece.end
    return "".join([*parts, text[at:]])
