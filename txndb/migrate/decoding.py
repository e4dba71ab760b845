"""Parses the lines in which the output plugin `test_decoding` describes changes."""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from txndb.migrate.database import qualified_name, quote_identifier
from txndb.migrate.errors import MigrationError

_NAME: Final = r'(?:(?:"[^"]*")+|[^\s".,:\[]+)'
_TABLE: Final = re.compile(rf"(?:^table|,) ({_NAME})\.({_NAME})")
_ACTION: Final = re.compile(r": (?:INSERT|UPDATE|DELETE|TRUNCATE):")
_PART: Final = re.compile(
    rf""" (?:old-key:|new-tuple:|({_NAME})\[(?:"[^"]*"|[^"])+?\]:(B?(?:'[^']*')+|[^\s']+))"""
)
"""The start of a row, or a column with its type and its value."""
_UNCHANGED: Final = "unchanged-toast-datum"

Cells = dict[str, str | None]
"""The texts of a row's values, by the quoted names of their columns."""


class Change(NamedTuple):
    tables: list[str]
    rows: list[Cells]
    """The old and the new row, as far as they were logged. It is empty if any row may have changed."""


def parse_change(line: str) -> Change:
    tables: list[str] = []
    position = 0
    while table := _TABLE.match(line, position):
        tables.append(qualified_name(_unquoted(table[1], '"'), _unquoted(table[2], '"')))
        position = table.end()
    action = _ACTION.match(line, position)
    if not tables or action is None:
        raise MigrationError("a replication slot has described a change in an unknown format")
    return Change(tables, _rows(line, action.end()))


def _rows(line: str, position: int) -> list[Cells]:
    rows: list[Cells] = []
    while position < len(line):
        part = _PART.match(line, position)
        if part is None:  # These are the flags of a TRUNCATE, or "(no-tuple-data)".
            return []
        position = part.end()
        name, value = part.groups()
        if name is None or not rows:
            rows.append({})
        if name is None:
            continue
        column = quote_identifier(_unquoted(name, '"'))
        if value == _UNCHANGED:
            rows[-1][column] = rows[0].get(column)
        else:
            rows[-1][column] = None if value == "null" else _unquoted(value, "'")
    return rows


def _unquoted(text: str, quote: str) -> str:
    return text[1:-1].replace(2 * quote, quote) if text.startswith(quote) else text
