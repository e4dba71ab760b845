"""Shortens the statements of an ORM for a report, by leaving out what says nothing to the reader."""

from __future__ import annotations

import re
from typing import Final

_COLUMNS_SHOWN: Final = 3
_STRING: Final = re.compile(r"('[^']*')")
_STRING_MARK: Final = "'"
"""This stands for each string while the rest is rewritten."""
_PLAIN_NAME_IN_QUOTES: Final = re.compile(r'"([a-z_][a-z0-9_]{0,62})"')
_CAST_OF_A_VALUE: Final = re.compile(
    r"((?<![\w.])[\d.]{1,40}|'|\bNULL|\bTrue|\bFalse)::\w{1,63}"
    r"(?:\(\d{1,4}(?:, ?\d{1,4})?\))?(?: WITH(?:OUT)? TIME ZONE| PRECISION)?(?:\[\])?"
)
_OBVIOUS_ALIAS: Final = re.compile(r"\b(\w{1,63})\.(\w{1,63}) AS (?:\1_)?\2\b")
_TABLE_PREFIX: Final = re.compile(r"\b([A-Za-z_]\w{0,62})\.(?=[A-Za-z_\"])")
_SECOND_TABLE: Final = re.compile(r"\bJOIN\b|\bUSING\b|\(SELECT\b|\bON CONFLICT\b")
_COLUMN_LIST: Final = re.compile(
    r"\b(SELECT|RETURNING) ((?:[\w.]{1,127}, ){4,1700}[\w.]{1,127})(?= FROM\b|$)"
)


def shorten(sql: str) -> str:
    """Return a statement without needless quotes, casts of values, aliases, table prefixes and long column lists."""
    parts = _STRING.split(sql)
    strings = parts[1::2]
    if any(_STRING_MARK in part for part in parts[::2]):
        return sql  # A quote is not closed.
    text = " ".join(_STRING_MARK.join(parts[::2]).split())
    text = _PLAIN_NAME_IN_QUOTES.sub(r"\1", text)
    text = _CAST_OF_A_VALUE.sub(r"\1", text)
    text = _OBVIOUS_ALIAS.sub(r"\1.\2", text)
    text = _COLUMN_LIST.sub(_first_columns, _without_only_prefix(text))
    first, *rest = text.split(_STRING_MARK)
    return first + "".join(string + part for string, part in zip(strings, rest, strict=True))


def _without_only_prefix(text: str) -> str:
    prefixes = set(_TABLE_PREFIX.findall(text))
    if len(prefixes) != 1 or _SECOND_TABLE.search(text):
        return text
    (prefix,) = prefixes
    is_table = any(f"{keyword} {prefix} " in f"{text} " for keyword in ("FROM", "UPDATE", "INTO"))
    return _TABLE_PREFIX.sub("", text) if is_table else text


def _first_columns(match: re.Match[str]) -> str:
    return f"{match[1]} {', '.join(match[2].split(', ')[:_COLUMNS_SHOWN])}, …"
