"""Redaction of statements for logs and other sessions. The tokenizer is not used, as the text may be cut or invalid."""

from __future__ import annotations

import re
from typing import Final

from txndb.lexical import DOLLAR_QUOTE, WORD

_ESCAPED: Final = r"'(?:[^'\\]++|\\.?)*+'?"
_NEXT_LINE: Final = r"[ \t\f\v]*+(?:--[^\n\r]*+)?[\n\r](?:\s++|--[^\n\r]*+)*"
"""The separator between the parts of a continued string literal."""
_PIECE: Final = re.compile(
    rf"""(?P<hidden>--[^\n\r]*+|/\*|[eE]{_ESCAPED}(?:(?:{_NEXT_LINE})?{_ESCAPED})*|(?:'[^']*+'?)++"""
    rf"""|(?P<tag>{DOLLAR_QUOTE}).*?(?:(?P=tag)|\Z)|[0-9][0-9.]*+(?:[eE][-+]?[0-9]++)?)"""
    rf"""|"[^"]*+"|\$[0-9]++|{WORD}|\s++|.""",
    re.DOTALL | re.ASCII,
)
_COMMENT_MARK: Final = re.compile(r"/\*|\*/")
_OF_ROLE: Final = re.compile(r"\b(?:create|alter)[ ?]+(?:role|user|group)\b", re.IGNORECASE)
_MISQUOTED: Final = re.compile(r"(\bpassword\b)(?! ?(?:\?|null)(?:[ ;]|\Z)).+", re.IGNORECASE)


def _end_of_comment(text: str, at: int) -> int:
    depth = 1
    for mark in _COMMENT_MARK.finditer(text, at):
        depth += 1 if mark[0] == "/*" else -1
        if not depth:
            return mark.end()
    return len(text)


def for_log(text: str) -> str:
    """Return the text as one line without constants, comments or control characters."""
    pieces, at = [], 0
    while found := _PIECE.match(text, at):
        pieces.append("?" if found["hidden"] else found[0])
        at = _end_of_comment(text, found.end()) if found[0] == "/*" else found.end()
    line = " ".join("".join(pieces).split())
    if _OF_ROLE.search(line):
        line = _MISQUOTED.sub(r"\1 ?", line)
    return line if line.isprintable() else "".join(c if c.isprintable() else "?" for c in line)
