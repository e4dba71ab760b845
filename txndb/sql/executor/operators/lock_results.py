"""The operator that locks only the rows which remain after a query's joins, sort and limit."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from functools import partial

from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.operators.base import Limit, Operator, Rows
from txndb.sql.executor.operators.lock_and_recheck import LockAndRecheck
from txndb.sql.executor.operators.lock_rows import Bounds, LockedTable, wanted_count
from txndb.sql.executor.read_committed import ChosenKeys, read_committed_view
from txndb.txn.api import Lock


class LockResults(Operator):
    """A `LockAndRecheck` for the targets' rows in its output. No other scan of its input may lock rows."""

    input: Operator
    targets: Sequence[LockedTable]
    wanted: Bounds | None

    def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        if read_committed_view(x.view) is None:
            return self.input.batches(x)
        catalog = x.catalog.tracking(None)

        def keys_of(lock: Lock, rows: Rows) -> list[bytes]:
            targets = [target for target in self.targets if target.lock is lock]
            by_row = zip(*(target.keys_of(catalog, rows) for target in targets), strict=True)
            return list(dict.fromkeys(key for keys in by_row for key in keys))

        by_lock: ChosenKeys = {target.lock: partial(keys_of, target.lock) for target in self.targets}
        count = wanted_count(self.wanted, x)
        return LockAndRecheck(Limit(self.input, lambda *_: (count, None)), by_lock).batches(x)
