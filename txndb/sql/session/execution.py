"""One execution of a plan in a transaction. Simple queries, portals, cursors and routines all share these steps.

Invariants:
1. A statement that locks or writes is refused in a read-only transaction before it runs, and in one that has
   yielded (rule K10).
2. A statement that reads a table which its transaction has altered locks all its reads (rule D11).
3. When a statement restarts, as after a conflict under READ COMMITTED, all of it runs again. It keeps its row locks.
   Everything else that ROLLBACK TO would undo is undone, as are notices and session-level advisory locks. No row is
   returned while the statement can still restart (rule K11).
4. The catalog lease is checked before each row batch is returned, and after the last one (rule D1).
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Coroutine, Sequence
from typing import Any, Generic, TypeVar

from txndb.primitives.datum import Datum
from txndb.sql.executor.context import PAUSE_ROWS, ExecContext
from txndb.sql.executor.executable import Executable
from txndb.sql.executor.operators.base import Rows
from txndb.sql.executor.read_committed import RestartStatementError, StatementView, read_committed_view
from txndb.sql.executor.spill.stores import pieces_of
from txndb.sql.plan.logical import StatementKind
from txndb.sql.session.api import ColumnInfo
from txndb.sql.session.block import Block
from txndb.sql.session.transactions import UNNAMED, Transactions

T = TypeVar("T")
Work = Callable[[ExecContext], Coroutine[Any, Any, T]]


class Destination(ABC, Generic[T]):
    """The place where a statement's rows go, like PostgreSQL's `DestReceiver`."""

    executes = True
    """Whether the destination runs the statement. EXPLAIN without ANALYZE does not."""
    reads_on_demand = False
    """Whether the destination may read rows after other statements have run, even if the result is short."""

    @abstractmethod
    async def receive(self, execution: Execution) -> T:
        """Run `execution` and consume its rows. This is called again if the transaction is retried."""


class Execution:
    """A statement that is ready to run."""

    columns: tuple[ColumnInfo, ...] | None = None
    """The result columns, as the client knows them."""
    owns_block = False
    """Whether the transaction exists for this statement alone, and ends when its destination returns."""
    _ends_block = False
    _is_exhausted = False

    def __init__(
        self,
        transactions: Transactions,
        block: Block,
        executable: Executable,
        exec_context: ExecContext,
        values: Sequence[Datum],
        *,
        executes: bool = True,
    ) -> None:
        plan = executable.plan
        # A volatile function is refused only if it does write.
        if plan.locks and executes and (block.txn is None or block.writes_refused or block.has_only_read):
            block.write_txn("SELECT FOR UPDATE" if plan.kind == StatementKind.SELECT else plan.kind)
        exec_context.work.locks_all_reads = block.own_ddl and block.must_lock_reads(plan)
        if exec_context.work.locks_all_reads and read_committed_view(exec_context.view):
            exec_context.view = block.view
        exec_context.params = executable.parameters(values) if plan.outer_count else values
        self.transactions = transactions
        self.block = block
        self.executable = executable
        self.exec_context = exec_context
        self._may_restart = plan.skips_locked or (
            plan.rechecks_rows and type(exec_context.view) is StatementView
        )

    def run(self, work: Work[T]) -> Coroutine[Any, Any, T]:
        """Run the statement through `work`, such as `Executable.run`, and restart it as often as necessary."""
        if not self._may_restart:
            return work(self.exec_context)
        plan = self.executable.plan
        if plan.calls or plan.has_effects or plan.changes:
            return self._run_in_subtransaction(work)
        return self._run_with_restarts(work, None)  # It locks all of its rows before it changes anything.

    async def _run_in_subtransaction(self, work: Work[T]) -> T:
        context = self.transactions.context
        advisory_counts = context.locks.session_counts()

        async def undo() -> None:
            catalog = self.block.catalog
            await self.transactions.rollback_to(self.block, UNNAMED)
            await context.locks.restore_session_counts(advisory_counts)
            if self.block.catalog is not catalog:  # A function has run DDL.
                self.exec_context.catalog = context.use_catalog(
                    await self.block.current_catalog(), self.block
                )

        with self.transactions.subtransaction(self.block):
            return await self._run_with_restarts(work, undo)

    async def _run_with_restarts(self, work: Work[T], undo: Callable[[], Awaitable[None]] | None) -> T:
        notices = self.transactions.context.notices
        notice_count = len(notices)
        while True:
            try:
                return await work(self.exec_context)
            except RestartStatementError:
                del notices[notice_count:]
            if undo is not None:
                await undo()
            self.exec_context.restart()
            if isinstance(self.exec_context.view, StatementView):
                self.exec_context.view.restart()

    def keep_open(self) -> None:
        """Allow the destination to keep reading from `batches` after its `receive` has returned.

        An autocommit query's snapshot then stays open until the last row. An autocommit statement with a read-write
        transaction must not call this.
        """
        if self.owns_block and not self._is_exhausted:
            assert self.block.txn is None
            self._ends_block = True
            self.transactions.lend(self.block)

    @property
    def commits_at_once(self) -> bool:
        """Whether the statement has a read-write transaction of its own, which commits when its destination returns."""
        return self.owns_block and self.block.txn is not None

    @property
    def may_stay_open(self) -> bool:
        """Whether the rows may be read on demand. A statement that may write always runs to its end."""
        return not (self.executable.may_write or self.commits_at_once)

    async def batches(self, *, to_the_end: bool = False) -> AsyncGenerator[Rows, None]:
        """Yield the rows of the statement. `to_the_end` means that the caller takes all of them."""
        block = self.block
        stream: AsyncIterator[Rows]
        if self._may_restart or self.executable.may_write:
            stream = self._all_at_once()
        else:
            stream = self.executable.stream(self.exec_context, to_the_end=to_the_end)
        try:
            async for rows in stream:
                block.check_lease()
                yield rows
            block.check_lease()
            self._is_exhausted = True
            if self._ends_block:
                await block.end_snapshot()
        finally:
            if self._ends_block:
                block.release()
            if isinstance(stream, AsyncGenerator):
                await stream.aclose()

    async def _all_at_once(self) -> AsyncGenerator[Rows, None]:
        _, rows = await self.run(self.executable.run)
        for batch in pieces_of(rows, PAUSE_ROWS):
            yield batch
            await self.exec_context.yield_to_loop(len(batch))
