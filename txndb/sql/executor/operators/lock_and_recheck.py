"""The operator that locks the rows which a statement has chosen at its snapshot."""

from __future__ import annotations

from collections.abc import AsyncIterator, Coroutine
from typing import Any

from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.operators.base import Operator, Rows, rebatched
from txndb.sql.executor.read_committed import ChosenKeys, StatementView
from txndb.sql.executor.spill.spool import Spool


class LockAndRecheck(Operator):
    """Locks the input's rows, and checks that they have not changed since the statement's snapshot.

    In a serializable transaction the scans take the locks themselves, and this operator just passes the rows on.
    """

    input: Operator
    keys_of: ChosenKeys | None

    @property
    def streams(self) -> bool:
        return self.input.streams

    def collect(self, x: ExecContext) -> Coroutine[Any, Any, Rows]:
        return super().collect(x) if type(x.view) is StatementView else self.input.collect(x)

    def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        return self._locked_batches(x, x.view) if type(x.view) is StatementView else self.input.batches(x)

    async def _locked_batches(self, x: ExecContext, view: StatementView) -> AsyncIterator[Rows]:
        for rows in await self._choose(x, view):
            yield rows
            await x.yield_to_loop(len(rows))

    def _choose(self, x: ExecContext, view: StatementView) -> Coroutine[Any, Any, Spool[Rows]]:
        batches = self.input.batches(x)
        return view.choose(rebatched(batches) if self.input.streams else batches, self.keys_of)
