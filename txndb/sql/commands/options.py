"""Options in parentheses, as EXPLAIN and VACUUM have them."""

from __future__ import annotations

from collections.abc import Sequence

from txndb.errors import sql_error
from txndb.sql.parse import ast


def check_options(what: str, options: Sequence[ast.UtilityOption], known: frozenset[str]) -> None:
    """Raise 42601 for an option that the statement does not have."""
    for option in options:
        if option.name not in known:
            raise sql_error("42601", f'unrecognized {what} option "{option.name}"', position=option.pos)
