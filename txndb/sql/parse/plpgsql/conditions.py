"""PostgreSQL's condition names, such as `unique_violation`, and their SQLSTATEs, for RAISE and EXCEPTION."""

from __future__ import annotations

import re

from txndb.exceptions import sql_error
from txndb.exceptions.conditions import codes_by_condition
from txndb.exceptions.sqlstate import SqlState


def is_sqlstate(text: str) -> bool:
    return re.fullmatch("[0-9A-Z]{5}", text) is not None


def codes_of(condition: str) -> list[str]:
    """Return the SQLSTATEs of a condition name, or the argument if it is a SQLSTATE. Raise 42704 if it is unknown."""
    found = [condition] if is_sqlstate(condition) else codes_by_condition().get(condition)
    if found is None:
        raise sql_error(SqlState.UNDEFINED_OBJECT, f'unrecognized exception condition "{condition}"')
    return found
