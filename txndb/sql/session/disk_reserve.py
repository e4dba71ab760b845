"""Decides which DDL statements may use the disk space that a node keeps in reserve.

A range accepts changes of the catalog even when its disks are full (`txndb.ranges.replica.changes_catalog`), because it
cannot tell one from another. The gateway therefore lets only those through that help to end the shortage: statements
that drop or truncate something, and statements that lock a role out.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Final

from txndb.errors import DiskFullError
from txndb.sql.ddl.context import DdlContext
from txndb.sql.parse import ast
from txndb.sql.parse.ast.acl import AlterRole, ChangeOwned, DropRole, Grant, GrantRole
from txndb.sql.parse.ast.routines import DropRoutine, DropTrigger

REPEATABLE_MAX: Final = 1_000
"""How many statements other than DROP a role may run from the reserve on one node, unless it is a superuser.

DROP needs no limit, because nothing can be created meanwhile.
"""
_DROPS: Final = (ast.Drop, DropRole, DropRoutine, DropTrigger)
_HINT: Final = (
    "DROP, TRUNCATE, ALTER ROLE and REVOKE still work, and VACUUM (PURGE_DROPPED) frees dropped data."
)


class DiskReserve:
    """Counts the use of the reserve by one node's sessions."""

    def __init__(self, is_full: Callable[[], bool]) -> None:
        self._is_full = is_full
        self._used: Counter[int] = Counter()

    def check(self, c: DdlContext, statement: ast.Statement) -> None:
        """Raise `DiskFullError` if a statement that has changed the catalog must not commit for lack of space."""
        if not self._is_full():
            self._used.clear()
        elif isinstance(statement, _DROPS):
            return
        elif not _helps(statement):
            raise DiskFullError("the disk is full: writes are refused until space is freed", hint=_HINT)
        elif not c.acl_checker.superuser:
            role_id = c.info.session_role_id
            self._used[role_id] += 1
            if self._used[role_id] > REPEATABLE_MAX:
                raise DiskFullError(
                    "the disk is full, and this role has used its share of the reserved space"
                )


def _helps(statement: ast.Statement) -> bool:
    match statement:
        case Grant() | GrantRole():
            return not statement.gives
        case ChangeOwned():
            return statement.new_owner is None
    return isinstance(statement, ast.Truncate | AlterRole)
