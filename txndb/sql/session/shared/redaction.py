"""Removes constants and secrets from statement text before it is logged or shown to other sessions.

This uses regular expressions instead of the SQL tokenizer, because the text may be truncated or invalid.
"""

from __future__ import annotations

import re
from typing import Final

from txndb.text.deferred_pattern import DeferredPattern
from txndb.text.lexical import QUOTED_OR_COMMENT, SPACE, WORD, Piece, find_pieces, without_comments

_NUMBER: Final = r"0[xXoObB][0-9a-fA-F_]++|[0-9][0-9._]*+(?:[eE][-+]?[0-9_]++)?"
_PIECE: Final = DeferredPattern(rf"{QUOTED_OR_COMMENT}|(?P<number>{_NUMBER})|\$[0-9]++|{WORD}|{SPACE}++|.")
_HIDDEN: Final = frozenset(("string", "number", "comment", "unclosed"))
_ROLE_STATEMENT: Final = DeferredPattern(r"\b(?:create|alter)[ ?]+(?:role|user|group)\b", re.IGNORECASE)
_MISQUOTED: Final = DeferredPattern(r"(\bpassword\b)(?! ?(?:\?|null)(?:[ ;]|\Z)).+", re.IGNORECASE)
_BACKUP_SECRET: Final = DeferredPattern(
    r'(\bencryption_(?:key|passphrase)\b"?)(?! ?= ?\?(?:[ ,;]|\Z)).+', re.IGNORECASE
)
_BACKUP_STATEMENT: Final = DeferredPattern(
    r"(?:^|;)[ ?]*(?:backup|restore|show[ ?]+backups|create[ ?]+schedule)\b", re.IGNORECASE
)
_SUBSCRIPTION_STATEMENT: Final = DeferredPattern(r"\b(?:create|alter)[ ?]+subscription\b", re.IGNORECASE)
_MISQUOTED_CONNECTION: Final = DeferredPattern(
    r"(\bconnection\b)(?! ?\? ?(?:publication\b|;?\Z)).+", re.IGNORECASE
)
_PLAIN_QUERY: Final = DeferredPattern(
    r'(?=select|insert|update|delete)(?>[\s(),.*=<>+:]++|(?!create\b|alter\b)[a-z_]\w*+|"\w++"|\$[0-9]++)*+;?',
    re.IGNORECASE | re.ASCII,
)
"""A query or DML statement that has no constant or comment, as most have after normalization."""
FOLDED_CHARS_MAX: Final = 200_000
_FOLDED: Final = "/*, ... */"
_PARAMETER: Final = DeferredPattern(r"(?<![\w$])\$[0-9]+")
_ITEM: Final = r" ?-?\$[0-9]++(?:::\w++)? ?"
_LIST: Final = DeferredPattern(
    rf"(\bIN ?\(|\bARRAY ?\[){_ITEM}(?:,{_ITEM})*+(?=[])]|,? ?\$?…)", re.IGNORECASE
)
_ROW: Final = r"\((?:[^()]++|\([^()]*+\))*+\)"
_ROWS: Final = DeferredPattern(rf"(\bVALUES ?{_ROW})(?: ?, ?{_ROW})++(?:[^)]*+(?<=…))?", re.IGNORECASE)
_LONG_LIST: Final = DeferredPattern(r"([(\[]\s*+\$?[0-9]++)(?:\s*+,\s*+\$?[0-9]++){50,}+")


def _fingerprint_piece(piece: Piece) -> str:
    if piece.kind not in _HIDDEN:
        return piece.text
    return " " if piece.text.startswith(("--", "/*")) else "$0"


def _printable(line: str) -> str:
    return line if line.isprintable() else "".join(c if c.isprintable() else "?" for c in line)


def _mask_constants(text: str) -> str:
    pieces = ("?" if piece.kind in _HIDDEN else piece.text for piece in find_pieces(_PIECE.compiled, text))
    return " ".join("".join(pieces).split())


def for_log(text: str) -> str:
    """Return the text as one line without constants, comments or control characters."""
    line = _mask_constants(text)
    is_role_statement = _ROLE_STATEMENT.search(line)
    is_backup_statement = _BACKUP_STATEMENT.search(line)
    if (
        is_role_statement or is_backup_statement
    ):  # A masked comment before a secret would pass for the masked secret.
        line = _mask_constants(without_comments(text))
    if is_role_statement:
        line = _MISQUOTED.sub(r"\1 ?", line)
    if is_backup_statement:
        line = _BACKUP_SECRET.sub(r"\1 ?", line)
    if _SUBSCRIPTION_STATEMENT.search(line):
        line = _MISQUOTED_CONNECTION.sub(r"\1 ?", line)
    return _printable(line)


def with_short_lists(text: str) -> str:
    """Shorten the lists of parameters and numbers in a long text, so that the rest of it survives when it is cut."""
    return _LONG_LIST.sub(r"\1", text[:FOLDED_CHARS_MAX])


def fingerprint(text: str) -> str:
    """Return the text as pg_stat_statements shows it: one line without comments, with parameters for constants. Lists
    of constants after IN and ARRAY, and the rows of VALUES, are folded, so that their lengths make no difference."""
    if _PLAIN_QUERY.fullmatch(text):
        masked = text
    else:
        logged = for_log(text)
        if (
            _ROLE_STATEMENT.search(logged)
            or _SUBSCRIPTION_STATEMENT.search(logged)
            or (_BACKUP_STATEMENT.search(logged) and _BACKUP_SECRET.search(logged))
        ):
            return logged
        masked = "".join(map(_fingerprint_piece, find_pieces(_PIECE.compiled, text)))
    line = " ".join(masked.split()).rstrip("; ")
    line = _ROWS.sub(rf"\1 {_FOLDED}", _LIST.sub(rf"\1$0 {_FOLDED}", line))
    numbers: dict[object, int] = {}

    def renumbered(match: re.Match[str]) -> str:
        return f"${numbers.setdefault(match.start() if match[0] == '$0' else match[0], len(numbers) + 1)}"

    return _printable(_PARAMETER.sub(renumbered, line))
