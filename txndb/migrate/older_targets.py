"""Rewrites the statements of pg_dump 18 for a target of another version, which has other syntax for the same thing.

What the older version cannot express stays as it is, so that the target refuses it and the report names it.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import Final

from txndb.migrate.database import Database
from txndb.text.statements import pieces

MAINTAIN_SINCE: Final = 17
NOT_NULL_CONSTRAINTS_SINCE: Final = 18
_NAME: Final = r'(?:"(?:[^"]|"")+"|[\w$]+)'
_TABLE: Final = re.compile(rf"CREATE (?:UNLOGGED )?TABLE ({_NAME}\.{_NAME}) ")
_NOT_NULL: Final = re.compile(rf"\n    (?:CONSTRAINT {_NAME} )?NOT NULL (?P<column>{_NAME}),?(?=\n)")
_PRIVILEGES: Final = re.compile(
    rf"(?:ALTER DEFAULT PRIVILEGES FOR ROLE {_NAME} (?:IN SCHEMA {_NAME} )?)?(?:GRANT|REVOKE) ([A-Z,]+) ON "
)
_CREATE_CRON: Final = "CREATE EXTENSION IF NOT EXISTS pg_cron WITH SCHEMA"


def adapted(statements: Sequence[str], target: Database) -> list[str]:
    found = list(statements)
    if target.is_txndb:  # Before its version 1.5, pg_cron named another schema, in which it had no objects.
        return [f"{_CREATE_CRON} pg_catalog" if sql.startswith(_CREATE_CRON) else sql for sql in found]
    if target.major_version < NOT_NULL_CONSTRAINTS_SINCE:
        found = [part for statement in found for part in _with_separate_not_nulls(statement)]
    if target.major_version < MAINTAIN_SINCE:
        found = list(map(_without_maintain, found))
    return found


def _with_separate_not_nulls(statement: str) -> Iterator[str]:
    """Move the NOT NULL constraints of inherited columns out of CREATE TABLE."""
    table = _TABLE.match(statement)
    if table is None:
        yield statement
        return
    unquoted = {piece.start for piece in pieces(statement)}
    constraints = [one for one in _NOT_NULL.finditer(statement) if one.start() + len("\n    ") in unquoted]
    for one in reversed(constraints):
        before = statement[: one.start()]
        after = statement[one.start() :].removeprefix(one[0].removesuffix(",")).removeprefix(",")
        statement = (before.removesuffix(",") if after.startswith("\n)") else before) + after
    yield statement
    for one in constraints:
        yield f"ALTER TABLE ONLY {table[1]} ALTER COLUMN {one['column']} SET NOT NULL"


def _without_maintain(statement: str) -> str:
    """Leave MAINTAIN out of a list of several privileges, which GRANT ALL has brought it into."""
    found = _PRIVILEGES.match(statement)
    others = [word for word in found[1].split(",") if word != "MAINTAIN"] if found else []
    if found is None or not others:
        return statement
    return statement[: found.start(1)] + ",".join(others) + statement[found.end(1) :]
