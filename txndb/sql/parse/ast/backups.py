"""The syntax of BACKUP, RESTORE and SHOW BACKUPS."""

from __future__ import annotations

from txndb.sql.parse.ast.kinds import ObjectKind
from txndb.sql.parse.ast.queries import Expr, Name, Statement


class BackupStatement(Statement, frozen=True, eq=False):
    """A statement on backups.

    `verb` is BACKUP, RESTORE or SHOW, and `kind` is CLUSTER, DATABASE or TABLE. An option that is written without a
    value has the value None.
    """

    verb: str
    location: str
    options: tuple[tuple[str, str | None], ...]
    kind: ObjectKind = ObjectKind.CLUSTER
    names: tuple[Name, ...] = ()
    latest: bool = False
    as_of: Expr | None = None


class RestoreFromHistory(BackupStatement, frozen=True, eq=False):
    """A RESTORE that has a time, but no location."""
