"""The syntax of BACKUP, RESTORE and SHOW BACKUPS."""

from __future__ import annotations

from txndb.sql.parse.querytree import Expr, Name, Statement


class BackupStatement(Statement, frozen=True, eq=False):
    """`verb` is BACKUP, RESTORE or SHOW; `kind` CLUSTER, DATABASE or TABLE. An option without a value has None."""

    verb: str
    location: str
    options: tuple[tuple[str, str | None], ...]
    kind: str = "CLUSTER"
    names: tuple[Name, ...] = ()
    latest: bool = False
    as_of: Expr | None = None
