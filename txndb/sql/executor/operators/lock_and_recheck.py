"""The operator that locks the rows which a READ COMMITTED statement has chosen at its snapshot."""

from __future__ import annotations

from collections.abc import AsyncIterator, Coroutine
from typing import Any

from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.operators.base import Operator, Rows
from txndb.sql.executor.read_committed import KeysOf, read_committed_view


class LockAndRecheck(Operator):
    """Locks the input's rows at READ COMMITTED, and checks that they have not changed since the statement's snapshot.

    At other isolation levels the scans take the locks themselves, and this operator just passes the rows on.
    """

    input: Operator
    keys_of: KeysOf | None

    def collect(self, x: ExecContext) -> Coroutine[Any, Any, Rows]:
        view = None if x.locks_reads else read_committed_view(x.view)
        return self.input.collect(x) if view is None else view.choose(self.input.collect(x), self.keys_of)

    def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        return self.input.batches(x) if read_committed_view(x.view) is None else super().batches(x)
