"""Runs the function of a statement by key in a transaction or snapshot.

Values come from the transaction's own writes and locked rows, or straight from a leaseholder on this node. Any other
value is fetched with the requests that the general executor would send, while the function pauses.

Invariants:
1. Nothing is written unless the function has returned.
2. A statement that leaves holds only locks that the general executor would take for it too.
3. At READ COMMITTED, a statement has a snapshot only if it reads without a lock. No row that it locks afterwards may
   be newer than that snapshot (rule K11).
4. Under snapshot isolation, the function returns only if no key that it has locked is newer than the transaction's
   snapshot, and all parents of its rows are in that snapshot (rule I1).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from operator import is_, is_not
from typing import Any, NoReturn, cast

import msgspec

from txndb.exceptions import ConcurrentUpdateError
from txndb.primitives.datum import Datum
from txndb.sql.bridge import is_bridged
from txndb.sql.catalog.descriptors import ForeignKeyDesc
from txndb.sql.executor.by_key.access import (
    STARTS_MAX,
    IndexInfo,
    LockedRow,
    NeedsExecutorError,
    Outcome,
    Parents,
    Steps,
    Values,
)
from txndb.sql.executor.by_key.plans import KeyedPlan
from txndb.sql.executor.codegen import Rows
from txndb.sql.executor.context import SessionTransaction, StatementState
from txndb.sql.executor.read_committed import RestartStatementError, StatementView
from txndb.sql.executor.writes.absent_keys import KeysByRow, lock_absent_keys
from txndb.sql.types import EvalContext
from txndb.txn.api import (
    Lock,
    LockMark,
    ReadView,
    ScanOptions,
    Snapshot,
    Span,
    TransactionSnapshot,
    Txn,
    existence_key_of,
)
from txndb.txn.coordinator import Transaction

KeyedView = Txn | Snapshot | StatementView
_exists = partial(is_not, None)
_is_absent = partial(is_, None)


class KeyedRun(msgspec.Struct, eq=False):
    """One execution of a `KeyedPlan`. It is the `KeyAccess` of the plan's function."""

    _plan: KeyedPlan
    params: Sequence[Datum]
    env: EvalContext
    _block: SessionTransaction
    _txn: Transaction
    """None for a snapshot, in which no function that locks is run."""
    _view: KeyedView | None
    """The statement's view, or None at READ COMMITTED if it has no snapshot yet."""
    _work: StatementState | None = None
    """The statements that must learn of this one's writes."""
    new_rows: Rows | None = None
    error: Exception | None = None
    """The exception that the function has raised. If `finish` gives up, it must reach `leave_shortcut`."""
    existing_keys: dict[bytes, bytes] | None = None
    """The result of `lock_absent_keys`, if the caller has run that for the new rows of DO NOTHING."""
    _steps: Steps[Outcome] | None = None
    """The function, while it pauses. It has yielded `_fetch`, and continues with that call's result, `_fetched`."""
    _fetch: Callable[[], Awaitable[Any]] | None = None
    _fetched: object = None
    _lock_mark: LockMark | None = None

    # --- running

    def call(self) -> Outcome | None:
        """Start or continue the function. If it returns, carry out its writes. Otherwise return None, and `finish`
        goes on.
        """
        steps = self._steps or self._plan.run(self)
        self._steps = self._fetch = None
        try:
            self._fetch = steps.send(self._fetched)
        except StopIteration as end:
            outcome: Outcome = end.value
        except Exception as error:  # noqa: BLE001 - see `error`
            self.error = error
            return None
        else:
            self._steps = steps
            return None
        plan = self._plan
        if plan.scan_target is not None:
            self.env.scans[plan.scan_target] += 1
        if outcome.writes:
            assert plan.writer is not None
            self._txn.put_all(outcome.writes)
            for old, new in outcome.changes:
                plan.writer.report(self._block, self._txn, self._work, old, new)
            for check in outcome.deferred_checks:
                self._block.deferred.waiting.append(check, self._txn.memory)
        return outcome

    async def finish(
        self, call: Callable[[], Outcome | None], may_restart: Callable[[], bool] = lambda: True
    ) -> Outcome | None:
        """Fetch values and continue with `call` to the end. Return None if the general executor has to take over."""
        starts = 1
        try:
            while self._fetch is not None:
                try:
                    self._fetched = await self._fetch()
                except NeedsExecutorError:
                    break
                except RestartStatementError:
                    cast(StatementView, self._view).restart()
                    if starts == STARTS_MAX or not may_restart():
                        break
                    starts += 1
                    self._steps = self._fetched = None
                if (outcome := call()) is not None:
                    return outcome
        finally:
            self._steps = self._fetch = None  # They refer to this object, which would wait for the collector.
        if self._lock_mark is not None:
            await self._txn.downgrade_locks(self._lock_mark)
        return None

    def _statement_view(self) -> KeyedView:
        if self._view is None:
            self._view = StatementView(self._txn)
        return self._view

    # --- reads without a locking clause

    def read(self, keys: list[bytes], index: IndexInfo, *, is_only_read: bool = False) -> Steps[Values]:
        if index.cached_span is not None:
            return self._read_reference(keys, index, self._view)
        view = self._view
        if view is None:
            if is_only_read and (values := self._txn.get_committed_at_once(keys)):
                return values
            view = self._view = StatementView(self._txn)
        elif view is self._txn and index.upgrades is not None:
            index.upgrades.before_read(self._txn.attempt.upgrades, keys[0])
        reader = view.snapshot if isinstance(view, StatementView) else view
        return reader.get_at_once(keys) or (yield partial(reader.get, keys, Lock.NONE))

    def _read_reference(self, keys: list[bytes], index: IndexInfo, view: ReadView | None) -> Values:
        """Read a reference table from the node's cache. Without a snapshot, the catalog lease alone keeps it valid."""
        assert index.cached_span is not None
        snapshot_ts = None if view is None else view.snapshot_of(*index.cached_span)
        values = self._block.catalog_use.reference_values(index.table, index.cached_span, keys, snapshot_ts)
        if values is None:
            raise NeedsExecutorError  # The executor loads the index, or reads the table like any other.
        return values

    def scan(self, span: Span, options: ScanOptions) -> Steps[list[bytes]]:
        values: list[bytes] = yield partial(self._scan, span, options)
        return values

    async def _scan(self, span: Span, options: ScanOptions) -> list[bytes]:
        lock, limit, reverse, program = options
        values: list[bytes] = []
        async for pairs in self._statement_view().scan(
            *span, lock=lock, limit=limit, reverse=reverse, program=program
        ):
            values += [value for _, value in pairs]
        return values

    # --- locks

    def lock_row(self, key: bytes, row: LockedRow) -> Steps[Rows]:
        txn = self._txn
        view = self._view
        if view is txn:
            if row.lock < Lock.EXCLUSIVE and row.upgrades is not None:
                row.upgrades.before_read(txn.attempt.upgrades, key)
            (value,) = txn.get_at_once([key], row.lock) or (yield partial(txn.get, [key], row.lock))
            return row.rows_of(self, value)
        # On a greenlet, a filter could pause between the read and the lock.
        if txn.snapshot is None and (row.keep is None or not is_bridged()):
            only_if = _exists if row.keep is None else partial(row.rows_of, self)
            if values := txn.get_at_once([key], row.lock, (), only_if):
                if view is not None and txn.newest > cast(StatementView, view).snapshot.fix():
                    yield _restart
                return row.rows_of(self, values[0])
        return (yield from self._lock_row_of_snapshot(key, row))

    def _lock_row_of_snapshot(self, key: bytes, row: LockedRow) -> Steps[Rows]:
        """Choose a row at the statement's snapshot and then lock it, as `LockedPoint` does."""
        if self._txn.snapshot is not None and (values := self._statement_view().get_at_once([key])):
            value = values[0]
            is_locked = False
        else:
            value, is_locked = yield partial(self._read_and_lock, key, row)
        rows = row.rows_of(self, value)
        if rows and not is_locked:
            assert value is not None
            view = cast(StatementView, self._view)
            if not view.lock_unchanged_at_once(key, value, row.lock):
                yield partial(view.lock_unchanged, key, value, row.lock)
        return rows

    async def _read_and_lock(self, key: bytes, row: LockedRow) -> tuple[bytes | None, bool]:
        """Return a row at the statement's snapshot, and whether the leaseholder has tested and locked it."""
        view = cast(StatementView, self._statement_view())
        if row.keep is not None and row.program is None:
            return (await view.get([key]))[0], False
        program = b"" if row.program is None else row.program(self.params, self.env)
        return await view.read_and_lock(key, row.lock, program)

    def claim(self, keys: list[bytes], parents: Parents = ()) -> Steps[Values]:
        txn = self._txn
        if parents and txn.snapshot is not None:
            yield from self._require_in_snapshot([key for _, key in parents])
        parent_keys = self._unprotected(parents) if parents else []
        values = txn.get_at_once(keys, Lock.EXCLUSIVE, parent_keys)
        if values is None:
            values = yield partial(self._claim, keys, parent_keys)
        if txn.snapshot is not None and txn.newest > txn.snapshot.timestamp:
            yield partial(_require_unchanged, txn.snapshot, keys, parent_keys)
        return values

    def _require_in_snapshot(self, keys: list[bytes]) -> Steps[None]:
        view = self._statement_view()
        values = view.get_at_once(keys) or (yield partial(view.get, keys))
        if None in values:
            raise NeedsExecutorError

    def _unprotected(self, parents: Parents) -> list[bytes]:
        """Return the parents whose existence has to be locked and checked (see `Reference.unprotected`)."""
        txn = self._txn
        own_writes = txn.buffered([key for _, key in parents])
        keys = []
        for index, key in parents:
            if key in own_writes:
                exists = own_writes[key] is not None
            elif index.cached_span is not None:
                exists = self._read_reference([key], index, None)[0] is not None
            else:
                if txn.snapshot is not None or not (index.is_primary and txn.has_locked_row(key)):
                    keys.append(key)
                continue
            if not exists:
                raise NeedsExecutorError
        return keys

    async def _claim(self, keys: list[bytes], parents: list[bytes]) -> Values:
        """Only a single key is waited for. Several must be free, because the executor locks them in its own order."""
        txn = self._txn
        may_wait = len(keys) == 1 and not parents and self._lock_mark is None
        if not may_wait:
            own_writes = txn.buffered(keys)
            if not await txn.prefetch([key for key in keys if key not in own_writes], parents):
                raise NeedsExecutorError
        if parents and not all(map((await txn.lock_parents(parents)).__contains__, parents)):
            raise NeedsExecutorError
        return await txn.get(keys, Lock.EXCLUSIVE)

    def claim_if_absent(self, keys: list[bytes], by_row: Callable[[], KeysByRow]) -> Steps[Values]:
        txn = self._txn
        values = yield from (self._claim_only_absent(keys, by_row) if txn.no_wound else self.claim(keys))
        if txn.snapshot is not None:
            if values.count(None) < len(keys):
                raise NeedsExecutorError  # The executor looks into the history of the existing row.
            if txn.newest > txn.snapshot.timestamp:
                yield partial(_require_unchanged, txn.snapshot, keys, [])
        return values

    def _claim_only_absent(self, keys: list[bytes], by_row: Callable[[], KeysByRow]) -> Steps[Values]:
        txn = self._txn
        existing = self.existing_keys
        if existing is None:
            mark = txn.lock_mark()
            values = txn.get_at_once(keys, Lock.EXCLUSIVE, (), _is_absent)
            if values is not None and values.count(None) == len(keys):
                return values
            existing = yield partial(self._lock_absent_keys, by_row(), None if values is None else mark)
        return list(map(txn.buffered(keys).get, keys, map(existing.get, keys)))

    async def _lock_absent_keys(self, rows: KeysByRow, unwanted_since: LockMark | None) -> dict[bytes, bytes]:
        if unwanted_since is not None:
            await self._txn.downgrade_locks(unwanted_since)
        return await lock_absent_keys(self._txn, rows)

    def mark_locks(self) -> None:
        if self._lock_mark is None and self._txn.no_wound:
            self._lock_mark = self._txn.lock_mark()

    def is_deferred(self, foreign_key: ForeignKeyDesc) -> bool:
        return self._block.deferred.is_deferred(foreign_key.id, foreign_key.deferral)


async def _require_unchanged(snapshot: TransactionSnapshot, keys: list[bytes], parents: list[bytes]) -> None:
    """Leave the statement to the executor if a locked key was written since the snapshot, or a parent was removed."""
    try:
        await snapshot.require_unchanged(keys)
        await snapshot.require_unchanged(list(map(existence_key_of, parents)), Lock.SHARED)
    except ConcurrentUpdateError:
        raise NeedsExecutorError from None  # Another error may come first, such as a duplicate key.


async def _restart() -> NoReturn:
    raise RestartStatementError
