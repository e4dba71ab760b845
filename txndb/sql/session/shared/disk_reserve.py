"""Decides which DDL statements may use the disk space that a node keeps in reserve.

A range accepts changes of the catalog even when its disks are full (`txndb.ranges.replica.changes_catalog`), because it
cannot tell one from another. The gateway therefore lets only those through that help to end the shortage: statements
that drop or truncate something, and statements that lock a role out.

Those statements and advisory locks can be repeated without end, so each role may write only a share of the reserve.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Final

from txndb.exceptions import DiskFullError
from txndb.sql.catalog.descriptors import encode_descriptor
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.virtual import CatalogContext
from txndb.sql.ddl.context import DdlContext
from txndb.sql.parse import ast
from txndb.sql.parse.ast.acl import AlterRole, ChangeOwned, DropRole, Grant, GrantRole
from txndb.sql.parse.ast.routines import DropRoutine, DropTrigger

SHARE_BYTES: Final = 4 * 1024 * 1024
"""How much of the reserve a role may write through one node, unless it is a superuser."""
WRITE_BYTES: Final = 2048
"""What a statement or an advisory lock counts as, apart from the definitions that it rewrites."""
FREE_DROP_BYTES: Final = 16 * 1024
"""A DROP that rewrites no more than this does not count, because it cannot be repeated while nothing can be created."""
_DROPS: Final = (ast.Drop, DropRole, DropRoutine, DropTrigger)
_HINT: Final = (
    "DROP, TRUNCATE, ALTER ROLE and REVOKE still work, and VACUUM (PURGE_DROPPED) frees dropped data."
)


class DiskReserve:
    """Counts the use of the reserve by one node's sessions."""

    def __init__(self, is_full: Callable[[], bool]) -> None:
        self._is_full = is_full
        self._used: Counter[int] = Counter()

    def check(self, c: DdlContext, statement: ast.Statement, before: Catalog, after: Catalog) -> None:
        """Raise `DiskFullError` if a statement that has changed the catalog must not commit for lack of space."""
        if not self._is_in_use():
            return
        is_drop = isinstance(statement, _DROPS)
        if not is_drop and not _helps(statement):
            raise DiskFullError("the disk is full: writes are refused until space is freed", hint=_HINT)
        size = sum(len(encode_descriptor(now)) for _, now in after.changes_since(before) if now is not None)
        if (not is_drop or size > FREE_DROP_BYTES) and not c.acl_checker.superuser:
            self._count(c.info.session_role_id, WRITE_BYTES + size)

    def check_advisory_lock(self, context: CatalogContext) -> None:
        """Raise `DiskFullError` if a session must not store another advisory lock for lack of space."""
        if self._is_in_use() and not context.info.acl_checker(context.catalog).superuser:
            self._count(context.info.session_role_id, WRITE_BYTES)

    def _is_in_use(self) -> bool:
        """Return whether the disks are full. If they are not, every role has its whole share again."""
        if self._is_full():
            return True
        self._used.clear()
        return False

    def _count(self, role_id: int, size: int) -> None:
        if self._used[role_id] + size > SHARE_BYTES:
            raise DiskFullError("the disk is full, and this role has used its share of the reserved space")
        self._used[role_id] += size


def _helps(statement: ast.Statement) -> bool:
    match statement:
        case Grant() | GrantRole():
            return not statement.gives
        case ChangeOwned():
            return statement.new_owner is None
    return isinstance(statement, ast.Truncate | AlterRole)
