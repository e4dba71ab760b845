"""Splits a script into statements, for the shell and the driver.

A semicolon ends a statement, outside quotes, dollar quotes, comments and BEGIN ATOMIC … END.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from txndb.text.lexical import QUOTED_OR_COMMENT, WORD, Piece, code_start, find_pieces

_PIECE: Final = rf"{QUOTED_OR_COMMENT}|{WORD}|[;()]"


def code_pieces(text: str) -> Iterable[Piece]:
    """Yield the words, quoted texts, parentheses and semicolons outside comments."""
    return (piece for piece in find_pieces(re.compile(_PIECE), text) if piece.kind != "comment")


def statement_spans(text: str, pieces: Iterable[Piece]) -> tuple[list[tuple[int, int]], int]:
    """Find the statements in `text` that end with a semicolon. `pieces` must have its words and semicolons.

    Return the (start, end) offsets of each, without the semicolon, and the offset at which the unterminated remainder
    begins.
    """
    spans = []
    start = depth = 0
    previous = ""
    for piece in pieces:
        word = piece.text.lower()
        if depth:
            depth += (word == "case") - (word == "end")
        elif word == "atomic" and previous == "begin":
            depth = 1
        elif word == ";":
            if (first := code_start(text, start)) < piece.start:
                spans.append((first, piece.start))
            start = piece.end
        previous = word
    return spans, start


def split_script(text: str) -> list[str]:
    """Return the statements of a script, of which the last needs no semicolon."""
    spans, rest = statement_spans(text, code_pieces(text))
    if (first := code_start(text, rest)) < len(text):
        spans.append((first, len(text)))
    return [text[start:end] for start, end in spans]
