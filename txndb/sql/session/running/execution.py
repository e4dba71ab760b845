"""One execution of a plan in a transaction. Every plan that needs an execution context starts here, also in a
routine, a COPY or a subscription. A statement by key starts in `keyed`, which keeps the same invariants.

Invariants:
1. A statement that locks or writes is refused in a read-only transaction before it runs, and in one that has
   yielded (rule K10). `Block.write_txn` makes an exception for temporary tables.
2. A statement that reads a table which its transaction has altered locks all its reads (rule D11).
3. When a statement restarts, as after a conflict under READ COMMITTED, all of it runs again. It keeps its row locks.
   Everything else that ROLLBACK TO would undo is undone, as are unsent notices and session-level advisory locks.
   No row is returned while the statement can still restart (rule K11).
4. The catalog lease is checked before each row batch is returned, and after the last one (rule D1).
"""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine, Sequence
from functools import partial
from typing import Any, Generic, TypeVar, cast

from txndb.exceptions import LockTimeoutError
from txndb.primitives.datum import Datum
from txndb.sql.executor.by_key.run import KeyedRun, KeyedView
from txndb.sql.executor.codegen import Row
from txndb.sql.executor.context import PAUSE_ROWS, ExecContext
from txndb.sql.executor.executable import Executable
from txndb.sql.executor.execution_sets import NotASetError
from txndb.sql.executor.key_changes import KeyChanges
from txndb.sql.executor.operators.base import Rows
from txndb.sql.executor.read_committed import RestartStatementError, StatementView, read_committed_view
from txndb.sql.executor.spill.stores import pieces_of
from txndb.sql.plan.logical import StatementKind
from txndb.sql.session.api import ColumnInfo
from txndb.sql.session.blocks.block import ERRORS_WITHOUT_DATA, Block, SavepointMark
from txndb.sql.session.blocks.block_state import ReadMode
from txndb.sql.session.ending import leave_shortcut
from txndb.sql.session.running.keyed import KeyedExecution, may_run_by_key
from txndb.sql.session.shared.shortcut_exits import Shortcut
from txndb.sql.session.transactions import Transactions
from txndb.sql.session.undo import StatementMark
from txndb.txn.coordinator import Transaction

T = TypeVar("T")
Work = Callable[[ExecContext], Coroutine[Any, Any, T]]


class Destination(ABC, Generic[T]):
    """The place where a statement's rows go, like PostgreSQL's `DestReceiver`."""

    executes = True
    """Whether the destination runs the statement. EXPLAIN without ANALYZE does not."""
    is_timed = True
    """False if the statement runs in the course of another, whose timeout it must not replace with its own."""

    @abstractmethod
    async def receive(self, execution: Execution) -> T:
        """Run `execution` and consume its rows. This is called again if the transaction is retried."""


def begin_locking(block: Block, executable: Executable) -> None:
    """Check that a transaction may run a plan that locks or writes (invariant 1), and prepare it for that."""
    plan = executable.plan
    # A volatile function is refused only if it does write.
    if plan.locks and (block.txn is None or block.writes_refused or block.state.has_only_read):
        block.write_txn(
            "SELECT FOR UPDATE" if plan.kind == StatementKind.SELECT else plan.kind,
            is_temporary=plan.writes_only_temporary,
        )
    if executable.locked_references:
        block.catalog_use.bypass_cache(executable.locked_references, writes=executable.writes_references)


class Execution:
    """A statement that is ready to run."""

    columns: tuple[ColumnInfo, ...] | None = None
    """The result columns, as the client knows them."""
    owns_block = False
    """Whether the transaction exists for this statement alone, and ends when its destination returns."""
    _may_restart = False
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
        self.transactions = transactions
        self.executable = executable
        self.exec_context = exec_context
        exec_context.params = executable.parameters(values) if plan.outer_count else values
        self.block = block
        transactions.context.sequences.draws_first = False
        if plan.audited and executes:
            transactions.context.info.audited |= plan.audited
        if executes and (plan.locks or executable.locked_references):
            begin_locking(block, executable)
        if block.catalog_use.own_ddl and block.catalog_use.must_lock_reads(plan):
            self._lock_all_reads()
        self._may_restart = plan.skips_locked or (
            plan.rechecks_rows and type(exec_context.view) is StatementView
        )

    def _lock_all_reads(self) -> None:
        x = self.exec_context
        statement_view = read_committed_view(x.view)
        if statement_view is not None and self.block.state.read_mode is ReadMode.ONE_SNAPSHOT:
            statement_view.lock_all_reads()
            return
        x.work.locks_all_reads = True
        if statement_view is not None:
            x.view = self.block.view

    def run(self, work: Work[T]) -> Coroutine[Any, Any, T]:
        """Run the statement through `work`, such as `Executable.run`, and restart it as often as necessary."""
        if self.block.key_changes is not None:
            work = partial(self._run_beside_cursors, work, self.block.key_changes)
        if not self._may_restart:
            return work(self.exec_context)
        plan = self.executable.plan
        if plan.calls or plan.has_effects or plan.changes:
            return self._run_in_subtransaction(work)
        return self._run_with_restarts(work, None)  # It locks all of its rows before it changes anything.

    async def _run_beside_cursors(self, work: Work[T], changes: KeyChanges, x: ExecContext) -> T:
        """Run `work`, and then check the unlocked rows that it has named with WHERE CURRENT OF."""
        outer_rows = changes.unlocked_rows
        changes.unlocked_rows = {}
        try:
            result = await work(x)
            for row in changes.unlocked_rows.values():
                assert self.block.txn is not None
                await row.require_unchanged(x.catalog, self.transactions.context.services.kv, self.block.txn)
            return result
        finally:
            changes.unlocked_rows = outer_rows

    def run_to_end(self, *, tries_by_key: bool = True) -> Coroutine[Any, Any, tuple[int, Sequence[Row]]]:
        """Run the whole statement, by its function if it accesses rows by key. Return its row count and its rows."""
        if tries_by_key and may_run_by_key(self.transactions.context, self.block, self.executable):
            return self._run_by_key()
        return self.run(self.executable.run)

    async def _run_by_key(self) -> tuple[int, Sequence[Row]]:
        x = self.exec_context
        chosen = self.executable.keyed_variant(x.params, x.env, locks_reads=x.locks_reads)
        if chosen is None:
            return await self.run(self.executable.run)
        view = cast(KeyedView, x.view)
        assert chosen.by_key is not None
        context = self.transactions.context
        txn = cast(Transaction, self.block.txn)
        run = KeyedRun(chosen.by_key, x.params, context.env, self.block, txn, view, x.work)
        keyed = KeyedExecution(context, chosen, run, StatementMark(context, chosen.plan))
        try:
            outcome = keyed.call() or await keyed.finish()
            return await self.run(self.executable.run) if outcome is None else (outcome.count, outcome.rows)
        finally:
            keyed.mark.release()

    def run_step(self, step: Callable[[], Coroutine[Any, Any, T]]) -> Coroutine[Any, Any, T]:
        """Run a part of an INSERT whose rows arrive in parts, as in COPY."""
        assert not self._may_restart
        return self.executable.enter(self.exec_context, step)

    async def try_as_set(self, work: Callable[[], Coroutine[Any, Any, T]]) -> T | None:
        """Run a set of executions through `work`. If it fails or would have to wait, undo it and return None."""
        txn = self.block.write_txn(
            self.executable.kind, is_temporary=self.executable.plan.writes_only_temporary
        )
        context = self.transactions.context
        mark = StatementMark(context, self.executable.plan)
        with self.transactions.subtransaction(self.block) as savepoint:
            try:
                with txn.nowait_scope(), context.notices.withheld():
                    outcomes = await self.executable.enter(self.exec_context, work)
                if context.notices.position > mark.notice_position:
                    raise NotASetError  # They may be repeated, and each belongs before its result.
                return outcomes
            except NotASetError as refusal:
                leave_shortcut(context, Shortcut.SET, refusal.error or refusal)
            except Exception as error:
                if isinstance(error, ERRORS_WITHOUT_DATA) and not isinstance(error, LockTimeoutError):
                    raise
                leave_shortcut(context, Shortcut.SET, error)
            finally:
                context.env.random.stop_recording()
            await self.undo(mark, savepoint)
            await txn.release_unused_locks(savepoint.locks)
            return None

    async def _run_in_subtransaction(self, work: Work[T]) -> T:
        with self.transactions.subtransaction(self.block) as savepoint:
            return await self._run_with_restarts(work, savepoint)

    async def _run_with_restarts(self, work: Work[T], savepoint: SavepointMark | None) -> T:
        self.exec_context.work.may_restart = True
        with StatementMark(self.transactions.context) as mark:
            while True:
                try:
                    return await work(self.exec_context)
                except RestartStatementError:
                    await self.undo(mark, savepoint)
                self.exec_context.restart()
                if isinstance(self.exec_context.view, StatementView):
                    self.exec_context.view.restart()

    async def undo(self, mark: StatementMark, savepoint: SavepointMark | None) -> None:
        """Undo the statement, but keep its row locks. It needs no savepoint if it cannot have changed anything."""
        block = self.block
        catalog_use = block.catalog_use
        catalog = catalog_use.catalog
        mark.undo_in_memory()  # The notices must be gone even if the transaction turns out to be aborted.
        if savepoint is not None:
            await self.transactions.rollback_to(block, savepoint.name)
            block.open_objects = savepoint.open_objects  # ROLLBACK TO alone would keep their new positions.
        await mark.undo()
        if catalog_use.catalog is not catalog:  # A function has run DDL.
            context = self.transactions.context
            self.exec_context.catalog = context.use_catalog(await catalog_use.current_catalog(), block)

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
                await block.catalog_use.confirm_lease()
                yield rows
            await block.catalog_use.confirm_lease()
            self._is_exhausted = True
            if self._ends_block:
                await block.end_snapshot()
        except (Exception, asyncio.CancelledError) as error:
            if self._ends_block:
                block.state.note_error(error)
            raise
        finally:
            if self._ends_block:
                block.release()
            if isinstance(stream, AsyncGenerator):
                await stream.aclose()

    async def _all_at_once(self) -> AsyncGenerator[Rows, None]:
        _, rows = await self.run_to_end()
        for batch in pieces_of(rows, PAUSE_ROWS):
            yield batch
            await self.exec_context.yield_to_loop(len(batch))
