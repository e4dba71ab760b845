"""SKIP LOCKED and NOWAIT: rows are chosen without locks, and then as many as are wanted are locked.

So a worker takes the first free job of a queue and leaves the others free, whatever the query's order. A row that has
changed since it was chosen may no longer qualify. SKIP LOCKED skips it if there are enough other rows. Otherwise the
whole statement starts again, and keeps the locks that it has (rule K11). Under snapshot isolation, it fails (rule I1).

Only the scans of the tables that the clause names read without locks (`locking_scan.ScanLocking`). At SERIALIZABLE that
is allowed only for SKIP LOCKED (rule K8), so there the scans of a table with NOWAIT lock their own rows.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from typing import Any, Final

from txndb.exceptions import ConcurrentUpdateError, InternalError
from txndb.primitives.datum import Datum
from txndb.primitives.ids import Timestamp
from txndb.sql.binder.query.inheritance import is_append_rel
from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.catalog.inheritance import table_of
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.executor.codegen import Row
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.operators.base import Operator, Rows
from txndb.sql.executor.operators.locking_scan import referenced_existence_keys, row_is_locked
from txndb.sql.executor.read_committed import RestartStatementError, lock_and_read, read_committed_view
from txndb.sql.executor.snapshot_isolation import require_same_keys
from txndb.sql.executor.spill.sizes import value_bytes
from txndb.sql.executor.spill.spool import Spool
from txndb.sql.executor.table import table_codec
from txndb.sql.plan.logical import LockTarget, check_bound
from txndb.sql.types import EvalContext
from txndb.txn.api import Claim, Lock, Txn, UnlockedView
from txndb.txn.reads.scanning import LockingReader

AT_ONCE: Final = 64
"""The most rows that one request tries to lock."""
RESTARTS_MAX: Final = 20
"""After this many restarts, SKIP LOCKED skips all changed rows."""
Bounds = Callable[[Row, Sequence[Datum], EvalContext], Row]


def wanted_count(wanted: Bounds | None, x: ExecContext) -> int | None:
    """Return the sum of LIMIT and OFFSET, or None if all rows are wanted."""
    if wanted is None:
        return None
    bounds = wanted((), x.params, x.env)
    return None if None in bounds else sum(check_bound(value, "LIMIT") or 0 for value in bounds)


class LockedTable:
    """A table that a locking clause applies to, with the positions of its primary key in the input rows."""

    def __init__(self, target: LockTarget, slots: Sequence[int]) -> None:
        self.table = target.table
        self.lock = target.lock
        self.nowait = target.nowait
        self.skips_locked = target.wait_policy == "SKIP LOCKED"
        self.slots = slots

    async def lock_fetched(
        self, catalog: Catalog, txn: Txn, rows: Rows, snapshot: UnlockedView
    ) -> list[Claim]:
        """Lock the rows that a cursor has read at `snapshot`, and return the outcome for each, as `claim` does."""
        if self.nowait or self.skips_locked:
            return await self.claim(catalog, txn, rows, snapshot.fix())
        keys = self.keys_of(catalog, rows)
        txn.newest_locked = Timestamp(0)
        values = await lock_and_read(txn, keys, self.lock)
        has_changed = txn.newest_locked > snapshot.fix()
        if self.lock is Lock.UPDATE:
            await txn.lock(self._referenced_keys(catalog, rows, values))
        if txn.snapshot is not None:
            if has_changed:
                raise ConcurrentUpdateError
            if self.lock is Lock.KEY_SHARE:
                await require_same_keys(catalog, txn, keys)
        elif has_changed or self.lock is Lock.KEY_SHARE:
            earlier_values = await snapshot.get(keys)
            return [
                Claim.OWN if old == new else Claim.CHANGED
                for old, new in zip(earlier_values, values, strict=True)
            ]
        return [Claim.OWN] * len(rows)

    def _referenced_keys(self, catalog: Catalog, rows: Rows, values: Sequence[bytes | None]) -> list[bytes]:
        """Return the existence keys of the stored rows in the unique indexes that foreign keys refer to."""
        by_table: dict[int, list[bytes | None]] = {}
        for row, value in zip(rows, values, strict=True):
            by_table.setdefault(self._table(catalog, row).id, []).append(value)
        keys: list[bytes] = []
        for table_id, stored in by_table.items():
            if existence_keys := referenced_existence_keys(catalog, table_of(catalog, table_id)):
                keys += existence_keys(stored)
        return keys

    async def claim(self, catalog: Catalog, txn: Txn, rows: Rows, since: Any) -> list[Claim]:
        """Try to lock each row without waiting, and return the outcome for each.

        A row is either locked (`OWN`), locked but changed after the timestamp `since` (`CHANGED`), or held by another
        transaction (`TAKEN`). With NOWAIT, the last case raises an error.
        """
        keys = self.keys_of(catalog, rows)
        claims = await txn.claim(keys, self.lock, since)
        if self.lock is Lock.UPDATE:
            for at, row in enumerate(rows):
                if claims[at] is Claim.OWN and (
                    existence_keys := referenced_existence_keys(catalog, self._table(catalog, row))
                ):
                    (value,) = await txn.get([keys[at]], self.lock)
                    claims[at] = min(
                        [Claim.OWN, *await txn.claim(existence_keys([value]), Lock.EXCLUSIVE, since)]
                    )
        if txn.snapshot is not None and Claim.CHANGED in claims:
            if self.lock is not Lock.KEY_SHARE:
                raise ConcurrentUpdateError
            changed_keys = [key for key, claim in zip(keys, claims, strict=True) if claim is Claim.CHANGED]
            await require_same_keys(catalog, txn, changed_keys)
            claims = [Claim.OWN if claim is Claim.CHANGED else claim for claim in claims]
        if self.nowait and Claim.TAKEN in claims:
            raise row_is_locked(self.table)
        return claims

    def _table(self, catalog: Catalog, row: Row) -> TableDesc:
        return table_of(catalog, row[self.slots[0]]) if is_append_rel(self.table) else self.table

    def keys_of(self, catalog: Catalog, rows: Rows) -> list[bytes]:
        if is_append_rel(self.table):
            return [
                table_codec(catalog, self._table(catalog, row)).key_of(row[self.slots[1]]) for row in rows
            ]
        key_of = table_codec(catalog, self.table).primary_key_of_values
        return [key_of([row[slot] for slot in self.slots]) for row in rows]


class LockRows(Operator):
    """Locks rows of its input, and emits those that it has locked."""

    input: Operator
    targets: Sequence[LockedTable]
    wanted: Bounds | None

    def _to_claim(self, x: ExecContext) -> list[LockedTable]:
        """Return the tables whose rows this operator must lock, because their scans read without locks."""
        is_read_committed = read_committed_view(x.view) is not None
        return [target for target in self.targets if is_read_committed or not target.nowait]

    def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        if x.txn is None:
            raise InternalError("cannot lock rows outside a read-write transaction")
        targets = self._to_claim(x)
        return self._locked_batches(x, x.txn, targets) if targets else self.input.batches(x)

    async def _locked_batches(
        self, x: ExecContext, txn: Txn, targets: list[LockedTable]
    ) -> AsyncIterator[Rows]:
        count = wanted_count(self.wanted, x)
        rows, has_changed = await self._choose(x, txn, targets, count)
        if has_changed:
            may_skip = len(rows) == count or x.work.restarts >= RESTARTS_MAX
            if not may_skip or any(target.nowait for target in targets):
                raise RestartStatementError
        for page in rows.pages():
            yield page
            await x.yield_to_loop(len(page))

    async def _choose(
        self, x: ExecContext, txn: Txn, targets: list[LockedTable], count: int | None
    ) -> tuple[Spool[Row], bool]:
        """Run the input; return the rows that are now locked, and whether a chosen row had changed."""
        read_committed = read_committed_view(x.view)
        view = txn.unlocked_view(at_once=True) if read_committed is None else read_committed.snapshot
        if isinstance(x.view, LockingReader):
            view.savepoint = x.view.savepoint
        kept: Spool[Row] = Spool(value_bytes)
        changed = False
        if count == 0:
            return kept, changed
        x = x.with_view(x.view)
        x.unlocked = x.view if x.work.locks_all_reads else view
        async for batch in self.input.batches(x):
            at = 0
            while at < len(batch):
                size = AT_ONCE if count is None else min(AT_ONCE, count - len(kept))
                rows = batch[at : at + size]
                at += size
                for target in targets:
                    claims = await target.claim(x.catalog.tracking(None), txn, rows, view.timestamp)
                    changed = changed or Claim.CHANGED in claims
                    # With NOWAIT a changed row counts towards the limit, so that no further row is locked.
                    rows = [
                        row
                        for row, claim in zip(rows, claims, strict=True)
                        if claim is Claim.OWN or target.nowait
                    ]
                for row in rows:
                    kept.append(row, x.budget)
                if len(kept) == count:
                    return kept, changed
        return kept, changed
