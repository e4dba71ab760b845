"""Splits input into statements, using only as much of SQL's lexical structure as that needs.

A semicolon ends a statement, outside quotes, dollar quotes, comments and BEGIN ATOMIC … END. An unfinished quote or
comment means that the statement goes on.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from txndb.text.lexical import QUOTED_OR_COMMENT, WORD, Piece, code_start, find_pieces
from txndb.text.scripts import statement_spans

VARIABLE: Final = r""":(?:\w+|'\w+'|"\w+")"""
_PIECE: Final = re.compile(
    rf"{QUOTED_OR_COMMENT}|{WORD}|::|[()]|(?P<variable>{VARIABLE})|(?P<command>\\)|(?P<end>;)"
)
_BARE: Final = {"help": "\\?", "exit": "\\q", "quit": "\\q"}


def pieces(text: str) -> Iterator[Piece]:
    """Yield the words, quoted texts, variables, parentheses, semicolons and backslashes outside comments."""
    return (piece for piece in find_pieces(_PIECE, text) if piece.kind != "comment")


def spans(text: str) -> tuple[list[tuple[int, int]], int]:
    """Find the statements in `text` that end with a semicolon.

    Return the (start, end) offsets of each, without the semicolon, and the offset at which the unterminated remainder
    begins.
    """
    return statement_spans(text, pieces(text))


def cut(text: str) -> tuple[list[str], str]:
    """Split `text` into its complete statements, without their semicolons, and the unterminated text after them."""
    found, rest = spans(text)
    return [text[start:end].rstrip() for start, end in found], text[rest:]


def split_command(text: str) -> tuple[str, str]:
    """Split `text` into SQL and a backslash command, at the first backslash outside quotes and comments.

    If there is a command, a newline is appended to the SQL. Otherwise the command is "".
    """
    for piece in pieces(text):
        if piece.kind == "command":
            return text[: piece.start] + "\n", text[piece.start :].strip()
    return text, ""


def bare_command(line: str) -> str:
    """Return the backslash command that a line with only `help`, `exit` or `quit` stands for, or "" for any
    other line.
    """
    return _BARE.get(line.strip().rstrip(";").lower(), "")


def is_blank(text: str) -> bool:
    """Return whether the text has only white space and comments."""
    return code_start(text) == len(text)


def _is_copy_with(statement: str, direction: str, stream: str) -> bool:
    words = (piece.text.lower() for piece in pieces(statement))
    if next(words, "") != "copy":
        return False
    depth = 0
    for word in words:
        depth += (word == "(") - (word == ")")
        if not depth and word == direction:
            return next(words, "") == stream
    return False


def copies_in(statement: str) -> bool:
    """Return whether the statement is COPY … FROM STDIN."""
    return _is_copy_with(statement, "from", "stdin")


def copies_out(statement: str) -> bool:
    """Return whether the statement is COPY … TO STDOUT."""
    return _is_copy_with(statement, "to", "stdout")
