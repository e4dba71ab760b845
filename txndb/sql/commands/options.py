"""Validation of the parenthesized options of EXPLAIN and VACUUM, as in `EXPLAIN (ANALYZE, FORMAT json)`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.parse import ast

_BOOLEANS: Final = ("true", "false", "on", "off", "1", "0")
_VALUED: Final = ("format", "index_cleanup", "parallel", "buffer_usage_limit", "serialize")


def check_options(what: str, options: Sequence[ast.UtilityOption], known: frozenset[str]) -> None:
    """Raise 42601 for an unknown option, or for a boolean option with an invalid value."""
    for option in options:
        if option.name not in known:
            raise sql_error(
                SqlState.SYNTAX_ERROR, f'unrecognized {what} option "{option.name}"', position=option.pos
            )
        if option.name not in _VALUED and (option.value or "on").lower() not in _BOOLEANS:
            raise sql_error(SqlState.SYNTAX_ERROR, f"{option.name} requires a Boolean value")
