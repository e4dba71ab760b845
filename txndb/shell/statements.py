"""Splits input into statements, using only as much of SQL's lexical structure as that needs.

A semicolon ends a statement, outside quotes, dollar quotes, comments and BEGIN ATOMIC … END. An unfinished quote or
comment means that the statement goes on.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from txndb.lexical import DOLLAR_QUOTE, IN_WORD, LETTER_OR_DIGIT

VARIABLE: Final = r""":(?:\w+|'\w+'|"\w+")"""
_PIECE: Final = re.compile(
    rf"""
    (?P<skip> [eE]'(?:[^'\\]|\\.|'')*+' | '(?:[^']|'')*' | "(?:[^"]|"")*" | --[^\r\n]*
        | (?P<tag>{DOLLAR_QUOTE}) .*? (?P=tag) | (?![eE]'){LETTER_OR_DIGIT}{IN_WORD}* | :: | [()] )
    | (?P<variable> {VARIABLE} )
    | (?P<command> \\ )
    | (?P<comment> /\* )
    | (?P<open> [eE]?' | " | {DOLLAR_QUOTE} )
    | (?P<end> ; )
    """,
    re.VERBOSE | re.DOTALL,
)
_COMMENT: Final = re.compile(r"/\*|\*/")
_COPY_IN: Final = re.compile(r"\s*copy\b.*\bfrom\s+stdin\b", re.IGNORECASE | re.DOTALL)
_COPY_OUT: Final = re.compile(r"\s*copy\b.*\bto\s+stdout\b", re.IGNORECASE | re.DOTALL)
_SPACE: Final = re.compile(r"(?:\s+|--[^\r\n]*)++")
_BARE: Final = {"help": "\\?", "exit": "\\q", "quit": "\\q"}


def pieces(text: str) -> Iterator[re.Match[str]]:
    """Yield words, quoted text, variables, parentheses, semicolons and backslashes, up to an unclosed quote or
    comment."""
    at: int | None = 0
    while at is not None and (piece := _PIECE.search(text, at)) is not None and not piece["open"]:
        if piece["comment"]:
            at = _comment_end(text, piece.end())
        else:
            at = piece.end()
            yield piece


def spans(text: str) -> tuple[list[tuple[int, int]], int]:
    """Return the spans of the complete statements (first word to semicolon), and the offset of the rest."""
    found = []
    start = depth = 0
    previous = ""
    for piece in pieces(text):
        word = piece[0].lower()
        if depth:
            depth += (word == "case") - (word == "end")
        elif word == "atomic" and previous == "begin":
            depth = 1
        elif word == ";":
            if (first := code_start(text, start)) < piece.start():
                found.append((first, piece.start()))
            start = piece.end()
        previous = word
    return found, start


def cut(text: str) -> tuple[list[str], str]:
    """The finished statements (without their semicolons) and the rest."""
    found, rest = spans(text)
    return [text[start:end].rstrip() for start, end in found], text[rest:]


def code_start(text: str, at: int = 0) -> int:
    """Return the offset of the first character that is neither white space nor in a comment."""
    while True:
        if space := _SPACE.match(text, at):
            at = space.end()
        if not text.startswith("/*", at) or (end := _comment_end(text, at + 2)) is None:
            return at
        at = end


def _comment_end(text: str, at: int) -> int | None:
    """The end of a block comment whose opening was read; they nest."""
    depth = 1
    while (mark := _COMMENT.search(text, at)) is not None:
        at = mark.end()
        depth += 1 if mark[0] == "/*" else -1
        if depth == 0:
            return at
    return None


def split_command(text: str) -> tuple[str, str]:
    """Split at the first backslash outside quotes and comments into the text before it (whole lines) and the
    command."""
    for piece in pieces(text):
        if piece["command"]:
            return text[: piece.start()] + "\n", text[piece.start() :].strip()
    return text, ""


def bare_command(line: str) -> str:
    """The backslash command that a word such as `exit` stands for, if any."""
    return _BARE.get(line.strip().rstrip(";").lower(), "")


def is_blank(text: str) -> bool:
    """Return whether the text has only white space and comments."""
    return code_start(text) == len(text)


def copies_in(statement: str) -> bool:
    """Return whether the statement is COPY … FROM STDIN."""
    return _COPY_IN.match(statement) is not None


def copies_out(statement: str) -> bool:
    """Return whether the statement is COPY … TO STDOUT."""
    return _COPY_OUT.match(statement) is not None
