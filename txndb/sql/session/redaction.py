"""Redaction of statements for logs and other sessions. The tokenizer is not used, as the text may be cut or invalid."""

from __future__ import annotations

import re
from collections.abc import Iterator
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
_BACKUP_SECRET: Final = re.compile(
    r'(\bencryption_(?:key|passphrase)\b"?)(?! ?= ?\?(?:[ ,;]|\Z)).+', re.IGNORECASE
)
_OF_BACKUP: Final = re.compile(
    r"(?:^|;)[ ?]*(?:backup|restore|show backups|create schedule)\b", re.IGNORECASE
)
FOLDED_CHARS_MAX: Final = 200_000
_FOLDED: Final = "/*, ... */"
_PARAMETER: Final = re.compile(r"(?<![\w$])\$[0-9]+")
_ITEM: Final = r" ?-?\$[0-9]++(?:::\w++)? ?"
_LIST: Final = re.compile(rf"(\bIN ?\(|\bARRAY ?\[){_ITEM}(?:,{_ITEM})*+(?=[])]|,? ?\$?…)", re.IGNORECASE)
_ROW: Final = r"\((?:[^()]++|\([^()]*+\))*+\)"
_ROWS: Final = re.compile(rf"(\bVALUES ?{_ROW})(?: ?, ?{_ROW})++(?:[^)]*+(?<=…))?", re.IGNORECASE)
_LONG_LIST: Final = re.compile(r"([(\[]\s*+\$?[0-9]++)(?:\s*+,\s*+\$?[0-9]++){50,}+")


def _end_of_comment(text: str, at: int) -> int:
    depth = 1
    for mark in _COMMENT_MARK.finditer(text, at):
        depth += 1 if mark[0] == "/*" else -1
        if not depth:
            return mark.end()
    return len(text)


def _pieces(text: str) -> Iterator[tuple[str, bool]]:
    """Yield the pieces of a text, each with whether it is a constant or a comment. A comment is cut after its mark."""
    at = 0
    while found := _PIECE.match(text, at):
        yield found[0], bool(found["hidden"])
        at = _end_of_comment(text, found.end()) if found[0] == "/*" else found.end()


def _printable(line: str) -> str:
    return line if line.isprintable() else "".join(c if c.isprintable() else "?" for c in line)


def for_log(text: str) -> str:
    """Return the text as one line without constants, comments or control characters."""
    line = " ".join("".join("?" if hidden else piece for piece, hidden in _pieces(text)).split())
    if _OF_ROLE.search(line):
        line = _MISQUOTED.sub(r"\1 ?", line)
    if _OF_BACKUP.search(line):
        line = _BACKUP_SECRET.sub(r"\1 ?", line)
    return _printable(line)


def with_short_lists(text: str) -> str:
    """Shorten the lists of parameters and numbers in a long text, so that the rest of it survives when it is cut."""
    return _LONG_LIST.sub(r"\1", text[:FOLDED_CHARS_MAX])


def fingerprint(text: str) -> str:
    """Return the text as pg_stat_statements shows it: one line without comments, with parameters for constants. Lists
    of constants after IN and ARRAY, and the rows of VALUES, are folded, so that their lengths make no difference."""
    logged = for_log(text)
    if _OF_ROLE.search(logged) or (_OF_BACKUP.search(logged) and _BACKUP_SECRET.search(logged)):
        return logged
    pieces = (
        piece if not hidden else " " if piece.startswith(("--", "/*")) else "$0"
        for piece, hidden in _pieces(text)
    )
    line = " ".join("".join(pieces).split()).rstrip("; ")
    line = _ROWS.sub(rf"\1 {_FOLDED}", _LIST.sub(rf"\1$0 {_FOLDED}", line))
    numbers: dict[object, int] = {}

    def renumbered(found: re.Match[str]) -> str:
        return f"${numbers.setdefault(found.start() if found[0] == '$0' else found[0], len(numbers) + 1)}"

    return _printable(_PARAMETER.sub(renumbered, line))
