"""The constraints that changed rows have to satisfy themselves, at the end of their statement.

These are the foreign keys of the rows' table, its DEFERRABLE unique constraints, and its EXCLUDE constraints.

A row may violate one of them in its turn, although a foreign key action or a trigger has changed it since. That version
of the row no longer counts. Its check is postponed until nothing else is left to do, and then applies to the current
rows.
"""

from __future__ import annotations

from txndb.errors import SqlError
from txndb.sql.binder.fk_relations import tested_columns
from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.executor.codegen import Row
from txndb.sql.executor.context import ExecContext, RowChanges
from txndb.sql.executor.deferred import PendingCheck
from txndb.sql.executor.foreign_keys import Reference, check_children, reference_of
from txndb.sql.executor.operators.base import Rows
from txndb.sql.executor.pending_checks import VIOLATIONS, check_unique
from txndb.sql.executor.spool import Spool
from txndb.sql.executor.table import IndexCodec, table_codec
from txndb.sql.executor.writer import is_assigned, txn_of


class RowChecks:
    """The checks of one table's inserted and updated rows.

    Where a method takes `postponed`, the changes are of a single row, and a check of an outdated version is added there
    instead of failing.
    """

    def __init__(self, table: TableDesc, x: ExecContext) -> None:
        self.table = table
        self._codec = codec = table_codec(x.catalog, table)
        self.exclusions: list[IndexCodec] = []
        """The EXCLUDE constraints that are not deferrable. PostgreSQL checks them first."""
        self.deferrable: list[IndexCodec] = []
        """The deferrable unique and EXCLUDE constraints. PostgreSQL checks them after the foreign keys."""
        for index in codec.secondary:
            if index.index.deferral:
                self.deferrable.append(index)
            elif index.index.operators:
                self.exclusions.append(index)
        self._foreign_keys = [
            desc
            for desc in table.foreign_keys
            if desc.id not in table.disabled_key_ids and not x.env.is_replica
        ]
        self._foreign_keys.sort(key=lambda desc: desc.id)

    async def check_index(
        self,
        index: IndexCodec,
        changes: RowChanges,
        x: ExecContext,
        postponed: Spool[PendingCheck] | None = None,
    ) -> None:
        """Check a DEFERRABLE unique constraint or an EXCLUDE constraint, or queue the check if it is deferred."""
        codec = self._codec
        rows = _assigned_rows(changes, tested_columns(codec.table, index.index))
        if not rows:
            return
        if x.deferred.is_deferred(index.id, index.index.deferral):
            x.deferred.waiting.append(self._check_by_key(index.id, rows), x.budget)
            return
        try:
            await check_unique(codec, index, rows, x)
        except SqlError as error:
            if postponed is None or not self._is_about_old_version(error, rows[0], x):
                raise
            postponed.append(self._check_by_key(index.id, rows), x.budget)

    def immediate_references(self, changes: RowChanges, x: ExecContext) -> list[Reference]:
        """Return the foreign keys that the changes may violate, and that are not deferred."""
        table, old, new, _ = changes
        return [
            reference_of(x.catalog, table, desc)
            for desc in self._foreign_keys
            if not x.deferred.is_deferred(desc.id, desc.deferral)
            and (not old or is_assigned(tested_columns(table, desc), old, new))
        ]

    async def check_foreign_keys(
        self, changes: RowChanges, x: ExecContext, postponed: Spool[PendingCheck] | None = None
    ) -> None:
        """Check the table's foreign keys, or queue the checks of those that are deferred."""
        table, old, new, _ = changes
        for desc in self._foreign_keys:
            if desc.deferral and x.deferred.is_deferred(desc.id, desc.deferral):
                tested = tested_columns(table, desc)
                rows = [
                    row for i, row in enumerate(new) if not old or any(old[i][p] != row[p] for p in tested)
                ]
                if rows:
                    x.deferred.waiting.append(self._check_by_key(desc.id, rows), x.budget)
        if not (references := self.immediate_references(changes, x)):
            return
        try:
            await check_children(references, old, new, x)
        except SqlError as error:
            if postponed is None or not self._is_about_old_version(error, new[0], x):
                raise
            for reference in references:
                postponed.append(self._later_check(reference, changes), x.budget)

    def _later_check(self, reference: Reference, changes: RowChanges) -> PendingCheck:
        """Return the check of a foreign key for a row that has been changed again, perhaps in its primary key too."""
        (row,) = changes.new
        if None in [row[p] for p in reference.columns]:  # Only MATCH FULL can be violated.
            return self._check_by_key(reference.desc.id, [row] if reference.desc.match == "f" else [])
        orphans = tuple(reference.rows_to_check(changes.old, changes.new))
        return PendingCheck(reference.desc.id, changes.table.id, (), orphans=orphans)

    def _check_by_key(self, constraint_id: int, rows: Rows) -> PendingCheck:
        return PendingCheck(constraint_id, self._codec.table.id, tuple(map(self._codec.key_of, rows)))

    def _is_about_old_version(self, error: SqlError, row: Row, x: ExecContext) -> bool:
        """Whether an error is a violation by a row that has been updated or deleted since."""
        if error.code not in VIOLATIONS:
            return False
        written = self._codec.encode(row)
        key = self._codec.key_of(row)
        return txn_of(x).buffered([key]).get(key, written) != written


def _assigned_rows(changes: RowChanges, columns: tuple[int, ...]) -> Rows:
    """Return the inserted rows, or the updated rows in which one of these columns may have been assigned."""
    if not changes.old:
        return changes.new
    return [
        after
        for before, after in zip(changes.old, changes.new, strict=True)
        if any(before[p] is not after[p] for p in columns)
    ]
