"""What running operators share: the view they read, parameters, the evaluation context and the memory bound."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from txndb.errors import LimitError
from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.executor.deferred import Deferred
from txndb.sql.executor.memory import Budget, MemoryAccount, StatementRowStore, Usage
from txndb.sql.types import EvalContext
from txndb.txn.api import ReadView, Txn

ROWS_HELD_MAX = 5_000_000
"""Rows that sorts, joins and aggregates of one statement may hold together."""

PAUSE_ROWS = 4096
"""Rows an operator makes out of what it holds before the node's other work has a turn: some milliseconds."""

SORTED_AT_ONCE_MAX = 16_384
"""Numbers, or texts: some ten milliseconds."""


class RowChanges(NamedTuple):
    """Rows that a statement wrote: deleted (no `new`), inserted (no `old`), or changed one by one."""

    table: TableDesc
    old: list[Any]
    new: list[Any]
    below: int = 0
    """Of a partition: the table above it from which on foreign keys are told by another of these."""


_NOTHING_DEFERRED = Deferred()


class Work:
    """What a statement counts together with its subqueries."""

    __slots__ = ("block", "rows", "triggers", "usage", "watchers")

    block: Any
    """The session's transaction, for the statements of the functions that it calls."""

    def __init__(self) -> None:
        self.triggers: Any = None
        """Those that it has still to fire (`triggers.AfterTriggers`)."""
        self.watchers: Sequence[Any] = ()
        """The statements under way that must not see what it writes (`frozen.StatementSnapshot`)."""
        self.rows = 0
        """Worked on since others had a turn."""
        self.usage: Usage | None = None
        """The memory it uses, once it holds rows."""


class ExecContext:
    """One statement's run."""

    __slots__ = (
        "budget",
        "catalog",
        "changed",
        "deferred",
        "env",
        "held",
        "params",
        "shared",
        "txn",
        "unlocked",
        "view",
        "work",
        "working",
    )

    def __init__(
        self,
        view: ReadView,
        params: Sequence[Any],
        env: EvalContext,
        catalog: Catalog,
        txn: Txn | None = None,
        budget: Budget | None = None,
        deferred: Deferred = _NOTHING_DEFERRED,
    ) -> None:
        self.budget = budget
        self.view = view
        self.params = params
        self.env = env
        self.catalog = catalog
        self.txn = txn
        self.shared: dict[int, Any] = {}
        """Rows of common tables, by number."""
        self.working: dict[int, list[Any]] = {}
        """The last round's rows of recursive ones."""
        self.unlocked: ReadView | None = None
        """The view from which the nearest `LockRows` operator reads its targets."""
        self.held = 0
        self.work = Work()
        self.changed: list[RowChanges] | None = None
        """What something follows from at the end of the statement (`aftermath`)."""
        self.deferred = deferred
        """What the transaction has still to check."""

    def holding(self) -> MemoryAccount:
        """What an operator keeps of rows, counted against the budget: to be used as a context."""
        work = self.work
        if work.usage is None:
            work.usage = Usage(self.budget if self.budget is not None else Budget())
        return MemoryAccount(work.usage)

    async def give_way(self, rows: int) -> None:
        """Count rows that were made without waiting for anything, and let others run every PAUSE_ROWS of them: a join
        of two small tables may take hours, in which the node must keep its leases and hear of a cancel."""
        work = self.work
        work.rows += rows
        if work.rows >= PAUSE_ROWS:
            work.rows = 0
            await asyncio.sleep(0)

    def hold(self, rows: int) -> None:
        """Count rows kept in memory; 54000 above the bound."""
        self.held += rows
        if self.held > ROWS_HELD_MAX:
            raise LimitError(
                f"the statement holds more than {ROWS_HELD_MAX} rows in memory",
                hint="Sort, group or join fewer rows at once.",
            )

    def release_shared(self) -> None:
        """Free the rows of CTEs, when the statement has ended."""
        for rows in self.shared.values():
            if isinstance(rows, StatementRowStore):
                rows.release()
        self.shared.clear()

    def with_view(self, view: ReadView) -> ExecContext:
        """The same run over another view."""
        inner = self.with_params(self.params)
        inner.view = view
        return inner

    def with_params(self, params: Sequence[Any]) -> ExecContext:
        """The same run with other parameters (a subplan's)."""
        inner = ExecContext(self.view, params, self.env, self.catalog, self.txn, self.budget)
        inner.shared = self.shared
        inner.working = self.working
        inner.changed = self.changed
        inner.deferred = self.deferred
        inner.work = self.work
        inner.unlocked = self.unlocked
        return inner

    async def call(self, fn: Callable[[Any, Sequence[Any], Any], Any], rows: Any) -> Any:
        """Run a generated function, and count its rows as work."""
        if type(rows) is list:
            self.work.rows += len(rows)
        return fn(rows, self.params, self.env)

    async def map(self, fn: Callable[[Any, Sequence[Any], Any], Any], rows: list[Any]) -> list[Any]:
        """`call` for a function that looks at each row by itself, and gives a list: of many rows in pieces, between
        which others run."""
        if len(rows) <= PAUSE_ROWS:
            made: list[Any] = await self.call(fn, rows)
            return made
        made = []
        for first in range(0, len(rows), PAUSE_ROWS):
            made += await self.call(fn, rows[first : first + PAUSE_ROWS])
            await self.give_way(0)
        return made
