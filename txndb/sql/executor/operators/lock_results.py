"""The operator that locks only the rows which remain after a query's joins, sort and limit."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence

from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.operators.base import Limit, Operator, Rows
from txndb.sql.executor.operators.lock_and_recheck import LockAndRecheck
from txndb.sql.executor.operators.lock_rows import Bounds, LockedTable, wanted_count
from txndb.sql.executor.read_committed import read_committed_view


class LockResults(Operator):
    """A `LockAndRecheck` for the targets' rows in its output. No other scan of its input may lock rows."""

    input: Operator
    targets: Sequence[LockedTable]
    wanted: Bounds | None

    def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        if read_committed_view(x.view) is None:
            return self.input.batches(x)
        catalog = x.catalog.tracking(None)

        def keys_of(rows: Rows) -> list[bytes]:
            by_row = zip(*(target.keys_of(catalog, rows) for target in self.targets), strict=True)
            return list(dict.fromkeys(key for keys in by_row for key in keys))

        count = wanted_count(self.wanted, x)
        return LockAndRecheck(Limit(self.input, lambda *_: (count, None)), keys_of).batches(x)
