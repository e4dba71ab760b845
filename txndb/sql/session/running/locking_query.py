"""Runs the query of a cursor that has a locking clause, such as FOR UPDATE, and locks each row when it is fetched.

The plan chooses *candidates* at the cursor's snapshot (`binder.query.locking_cursors`). As in PostgreSQL, a candidate
is then treated by what has happened to its locked rows since:

| The row was | The fetch |
|---|---|
| updated or deleted by the cursor's own transaction | skips it |
| locked by another transaction | waits, skips it or fails, as the clause says |
| updated or deleted by another transaction | checks its newest version, or fails under snapshot isolation |

Skipped rows do not count towards LIMIT, so the plan runs again with a higher limit if the candidates run out. That
run sees the transaction's later writes, except those that may still be rolled back. This does no harm, because such a
plan reads only the locked tables, whose written rows are skipped.

A serializable transaction locks whatever it reads (rule K8). There only SKIP LOCKED leaves its locks to the fetch,
and it also skips the rows that another transaction has changed.
"""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Final, cast

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.bridge import interruptible
from txndb.sql.executor.codegen import Row
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.key_changes import RowWatch
from txndb.sql.executor.operators.base import Rows
from txndb.sql.executor.operators.lock_rows import AT_ONCE, LockedTable
from txndb.sql.executor.read_committed import StatementView, read_committed_view
from txndb.sql.executor.spill.accounts import PART_ROWS, LastingAccount
from txndb.sql.executor.spill.sizes import rows_bytes
from txndb.sql.executor.spill.stores import RowStore
from txndb.sql.plan.cursor_locks import CursorLocks
from txndb.sql.plan.expr import OUTER_PARAM
from txndb.sql.plan.logical import check_bound
from txndb.sql.session.queries.streams import LockingStream, close_stream
from txndb.sql.session.running.execution import Execution
from txndb.txn.api import Claim, Txn, UnlockedView
from txndb.txn.coordinator import Transaction

MARGIN_GROWTH: Final = 4
"""Each further run of a query with LIMIT chooses this many times more rows, which keeps the total work linear."""
_LOCKED: Final = b"l"
_RECHECKED: Final = b"r"


class LockingQuery(LockingStream):
    """An iterator over the rows of a locking query. A batch has at most `wanted` rows, and no others are locked."""

    def __init__(self, execution: Execution, *, width: int | None = None) -> None:
        """The rows are cut to `width` columns. By default they keep the hidden keys for WHERE CURRENT OF."""
        locks = execution.executable.plan.cursor_locks
        assert locks is not None
        x = execution.exec_context
        x.params = list(x.params)  # A function's variables change while its cursor is open.
        self._is_running = False
        self._width = locks.width if width is None else width
        self._changes = execution.transactions.queries.key_changes_of(execution.block)
        self._is_materialized = False
        self._watch: RowWatch | None = None
        self._locker = _RowLocker(execution, locks)
        self._candidates = _Candidates(execution, locks, self._locker)
        self._surplus: deque[Row] = deque()
        """The rows that were not wanted yet, when one changed row gave several."""
        self._passed_count = 0
        """The number of rows that were returned, or skipped for OFFSET."""

    async def __anext__(self) -> Rows:
        if self._is_running:  # The query has called a function that fetches from its own cursor.
            raise sql_error(SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE, "portal cannot be run")
        self._is_running = True
        try:
            if self._locker.execution.executable.may_write:
                await self.materialize()
            while (rows := await self._next_rows()) is not None:
                if rows:
                    return [row[: self._width] for row in rows]
        finally:
            self._is_running = False
        self.stop_watching()
        raise StopAsyncIteration

    async def _next_rows(self) -> Rows | None:
        """Lock a few candidates. Return those that are results, which may be none, or None after the last result."""
        candidates = self._candidates
        await candidates.begin()
        offset, end = candidates.bounds
        count = min(max(offset - self._passed_count, 0) + (self.wanted or AT_ONCE), AT_ONCE)
        count = count if end is None else min(count, end - self._passed_count)
        if self._surplus:
            rows = self._unchanged([self._surplus.popleft() for _ in range(min(count, len(self._surplus)))])
        elif count and (chosen := await candidates.take(count)):
            rows = await self._locker.lock(self._unchanged(chosen))
            self._surplus += rows[count:]
            del rows[count:]
        else:
            return None
        execution = self._locker.execution
        await execution.block.catalog_use.confirm_lease()
        await execution.exec_context.yield_to_loop(count)
        skipped = max(offset - self._passed_count, 0)
        self._passed_count += len(rows)
        return rows[skipped:]

    def _unchanged(self, rows: Rows) -> Rows:
        """Return those rows whose locked rows the transaction has not written since the cursor was opened."""
        if self._watch is not None:
            for table in self._locker.tables:
                keys = self._locker.keys_of(table, rows)
                written = self._watch.written_among(keys)
                rows = [row for row, key in zip(rows, keys, strict=True) if key not in written]
        return rows

    async def materialize(self) -> None:
        if not self._is_materialized:
            self._is_materialized = True
            await self._candidates.materialize()
            if self._locker.tables:
                self._watch = self._changes.watch(self._locker.txn, self._locker.table_ids)

    def idle_bytes(self) -> int:
        return self._candidates.idle_bytes() + rows_bytes(list(self._surplus))

    def stop_watching(self) -> None:
        if self._watch is not None:
            self._changes.unwatch(self._watch)

    async def aclose(self) -> None:
        self.stop_watching()
        await self._candidates.close()


class _Candidates:
    """The rows that the plan has chosen and that have not been fetched yet."""

    def __init__(self, execution: Execution, locks: CursorLocks, locker: _RowLocker) -> None:
        self.bounds: tuple[int, int | None] = (0, None)
        """How many rows OFFSET skips, and after how many LIMIT ends the query, if the plan does not apply them."""
        self._execution = execution
        self._new_account: Callable[[], LastingAccount] = execution.transactions.context.result_account
        self._margin_param = locks.margin_param
        self._locker = locker
        self._margin = 0
        self._stream: AsyncIterator[Rows] | None = None
        self._store: RowStore | None = None
        self._pending: deque[Row] = deque()
        self._batch_bytes = 0
        self._chosen_count = 0
        """The number of rows that the present run of the plan has returned."""
        self._taken = execution.exec_context.new_key_set()
        """The keys of the rows that were taken, if the plan may run again."""

    async def begin(self) -> None:
        """Start the plan unless it has run already, and learn the bounds from its first row."""
        if self._stream is None:
            self._run()
            if await self._read() and self._margin_param is not None:
                *_, limit, offset = self._pending[0]
                skipped = check_bound(offset, "OFFSET") or 0
                self.bounds = skipped, None if limit is None else limit + skipped

    def _run(self) -> None:
        x = self._execution.exec_context
        if self._margin_param is not None:
            _set_outer(self._execution, x, self._margin_param, self._margin)
        self._chosen_count = 0
        self._stream = self._execution.batches()

    async def _read(self) -> bool:
        """Make sure that a row is pending. Return False if the present run has no more."""
        assert self._stream is not None
        while not self._pending:
            rows = await anext(self._stream, None)
            if rows is None:
                return False
            self._chosen_count += len(rows)
            self._batch_bytes = rows_bytes(rows)
            if self._margin:
                rows = [row for row in rows if self._locker.identity_of(row) not in self._taken]
            self._pending += rows
        return True

    async def take(self, count: int) -> Rows:
        """Return at most `count` rows, and none only after the last."""
        _, end = self.bounds
        while not await self._read():
            if end is None or self._chosen_count < end + self._margin:
                return []
            self._margin = MARGIN_GROWTH * (end + self._margin) + AT_ONCE
            self._execution.exec_context.restart()
            self._run()
            if self._store is not None:
                with self._locker.hiding_revocable_writes():
                    await self._store_remaining()
        rows = [self._pending.popleft() for _ in range(min(count, len(self._pending)))]
        if end is not None:
            self._taken.add_all(map(self._locker.identity_of, rows))
        return rows

    async def materialize(self) -> None:
        with self._locker.hiding_writes():
            await self.begin()
            await self._store_remaining()

    async def _store_remaining(self) -> None:
        assert self._stream is not None
        self._store = RowStore(self._new_account())
        await self._store.fill(self._stream)
        self._stream = self._store.batches(PART_ROWS)

    def idle_bytes(self) -> int:
        return self._batch_bytes + (0 if self._store is None else self._store.shrink())

    async def close(self) -> None:
        await close_stream(self._stream)


class _RowLocker:
    """Locks the rows of candidates, and replaces the candidates whose rows another transaction has changed."""

    def __init__(self, execution: Execution, locks: CursorLocks) -> None:
        x = execution.exec_context
        self.execution = execution
        self.txn = cast(Txn, x.txn)
        self.tables = [LockedTable(locked.target, locked.key_positions) for locked in locks.targets]
        self.table_ids = frozenset(table_id for locked in locks.targets for table_id in locked.source.keys)
        self._locks = locks
        self._catalog = x.catalog.tracking(None)
        self._view = read_committed_view(x.view)
        self._seen = x.new_key_set()
        self._to_lock: list[LockedTable] = []
        if locks.is_at_fetch:
            self._snapshot = self._read_without_locks(x)
            self._to_lock = [table for table in self.tables if self._view or table.skips_locked]
        if locks.margin_param is not None:
            self._notes = cast(Transaction, self.txn).notes()
            self._opening_epoch = self._notes.last_epoch

    def _read_without_locks(self, x: ExecContext) -> UnlockedView:
        """Give the scans of the locked tables their view, and return it."""
        view = read_committed_view(x.view)
        snapshot = self.txn.unlocked_view(at_once=True) if view is None else view.snapshot
        x.unlocked = x.view if self.execution.exec_context.work.locks_all_reads else snapshot
        return snapshot

    @contextmanager
    def hiding_writes(self) -> Iterator[None]:
        """Keep the scans of the locked tables from seeing what the query's own functions write."""
        if not (self._locks.is_at_fetch and self.execution.executable.may_write):
            yield
            return
        savepoint = self._snapshot.savepoint = self.txn.savepoint()
        try:
            yield
        finally:
            self._snapshot.savepoint = None
            self.txn.release_savepoint(savepoint)

    @contextmanager
    def hiding_revocable_writes(self) -> Iterator[None]:
        """Keep the scans from seeing the writes that a rollback may undo while the cursor is open."""
        x = self.execution.exec_context
        view = x.view
        savepoint = self._snapshot.savepoint = self._notes.first_savepoint_after(self._opening_epoch)
        if isinstance(view, Transaction):
            x.view = locking_view = view.locking_view()
            locking_view.savepoint = savepoint
        try:
            yield
        finally:
            x.view = view
            self._snapshot.savepoint = None

    def keys_of(self, table: LockedTable, rows: Rows) -> list[bytes]:
        return table.keys_of(self._catalog, rows)

    def identity_of(self, row: Row) -> bytes:
        """Return the keys of a candidate's locked rows as one key."""
        return b"".join(self.keys_of(table, [row])[0] for table in self.tables)

    async def lock(self, candidates: Rows) -> Rows:
        """Lock the rows of candidates, and return the results that they give, in their order."""
        results: Rows = []
        for row, claim in await self._claim(candidates, self._snapshot) if self._to_lock else ():
            results += await self._results_of(row, claim)
        return results if self._to_lock else candidates

    async def _claim(self, rows: Rows, snapshot: UnlockedView) -> list[tuple[Row, Claim]]:
        """Lock the rows that were read at `snapshot`. Return those that are not skipped, each with its state."""
        claimed = [(row, Claim.OWN) for row in rows]
        for table in self._to_lock:
            if claimed:
                claims = await table.lock_fetched(
                    self._catalog, self.txn, [row for row, _ in claimed], snapshot
                )
                claimed = [
                    (row, min(earlier, claim))
                    for (row, earlier), claim in zip(claimed, claims, strict=True)
                    if claim is not Claim.TAKEN
                ]
        return claimed

    async def _results_of(self, row: Row, claim: Claim) -> Rows:
        if not self._locks.may_repeat:
            return [row] if claim is Claim.OWN else await self._recheck(row)
        # One check gives all results of the same locked rows. It must not repeat those that were returned earlier.
        identity = self.identity_of(row)
        if _RECHECKED + identity in self._seen:
            return []
        if claim is Claim.OWN or _LOCKED + identity in self._seen:
            self._seen.add(_LOCKED + identity)
            return [row]
        self._seen.add(_RECHECKED + identity)
        return await self._recheck(row)

    async def _recheck(self, row: Row) -> Rows:
        """Run the query for the newest versions of a candidate's rows, which are locked."""
        if self._view is None:  # At SERIALIZABLE, the newest version would not fit the order of the others.
            return []
        first = self.execution.exec_context
        view = StatementView(self.txn, self._catalog)
        x = ExecContext(
            view, list(first.params), first.env, first.catalog, self.txn, first.budget, first.deferred
        )
        x.work.block = first.work.block
        snapshot = self._read_without_locks(x)
        for locked in self._locks.targets:
            _set_outer(self.execution, x, locked.key_param, locked.source.key_in(row))
        executable = await interruptible(partial(self.execution.executable.recheck, self._catalog))
        _, rows = await executable.run(x)
        # The new versions may have other unique keys, whose existence keys are locked too.
        return [row for row, _ in await self._claim(list(rows), snapshot)]


def _set_outer(execution: Execution, x: ExecContext, param: int, value: Datum) -> None:
    cast(list[Datum], x.params)[len(execution.executable.param_types) + param - OUTER_PARAM] = value
