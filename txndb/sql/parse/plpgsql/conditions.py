"""PostgreSQL's condition names, such as `unique_violation`, and their SQLSTATEs, for RAISE and EXCEPTION."""

from __future__ import annotations

import re
from functools import cache
from pathlib import Path

from txndb.errors import sql_error
from txndb.errors.sqlstate import SqlState


@cache
def _codes() -> dict[str, list[str]]:
    found: dict[str, list[str]] = {}
    for line in Path(__file__).with_suffix(".tables").read_text("utf-8").splitlines()[1:]:
        code, name = line.split()
        found.setdefault(name, []).append(code)
    return found


def is_sqlstate(text: str) -> bool:
    return re.fullmatch("[0-9A-Z]{5}", text) is not None


def codes_of(condition: str) -> list[str]:
    """Return the SQLSTATEs of a condition name, or the argument if it is a SQLSTATE. Raise 42704 if it is unknown."""
    found = [condition] if is_sqlstate(condition) else _codes().get(condition)
    if found is None:
        raise sql_error(SqlState.UNDEFINED_OBJECT, f'unrecognized exception condition "{condition}"')
    return found
