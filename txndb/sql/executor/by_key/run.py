"""Runs the function of a statement by key in a transaction or snapshot.

Values come from the transaction's own writes and locked rows, or straight from a leaseholder on this node. Any other
value is fetched with the requests that the general executor would send, and the function is then called again.

Invariants:
1. Nothing is written unless the function has returned.
2. A statement that leaves holds only locks that the general executor would take for it too.
3. At READ COMMITTED, a statement has a snapshot only if it reads without a lock. No row that it locks afterwards may
   be newer than that snapshot (rule K11).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Hashable, Sequence
from functools import partial
from typing import Any, NoReturn, cast

from txndb.primitives.datum import Datum
from txndb.sql.bridge import is_bridged
from txndb.sql.catalog.descriptors import ForeignKeyDesc
from txndb.sql.executor.by_key.access import (
    CALLS_MAX,
    IndexInfo,
    LockedRow,
    NeedsExecutorError,
    Outcome,
    Parents,
    Values,
    ValuesNeededError,
)
from txndb.sql.executor.by_key.plans import KeyedPlan
from txndb.sql.executor.codegen import Rows
from txndb.sql.executor.context import SessionTransaction, StatementState
from txndb.sql.executor.read_committed import RestartStatementError, StatementView
from txndb.sql.executor.writes.absent_keys import KeysByRow, lock_absent_keys
from txndb.sql.types import EvalContext
from txndb.txn.api import Lock, LockMark, ReadView, ScanOptions, Snapshot, Span, Txn
from txndb.txn.coordinator import Transaction

KeyedView = Txn | Snapshot | StatementView


class KeyedRun:
    """One execution of a `KeyedPlan`. It is the `KeyAccess` of the plan's function."""

    __slots__ = (
        "_block",
        "_fetch",
        "_fetched",
        "_lock_mark",
        "_plan",
        "_txn",
        "_view",
        "_work",
        "env",
        "error",
        "existing_keys",
        "new_rows",
        "params",
    )

    def __init__(
        self,
        plan: KeyedPlan,
        params: Sequence[Datum],
        env: EvalContext,
        block: SessionTransaction,
        txn: Txn | None,
        view: KeyedView | None,
        work: StatementState | None = None,
    ) -> None:
        """`view` is the statement's view, or None at READ COMMITTED if it has no snapshot yet. `work` has the
        statements that must learn of this one's writes.
        """
        self._plan = plan
        self.params = params
        self.env = env
        self.new_rows: Rows | None = None
        self.error: Exception | None = None
        """The exception that the function has raised. If `finish` gives up, it must reach `leave_shortcut`."""
        self.existing_keys: dict[bytes, bytes] | None = None
        """The result of `lock_absent_keys`, if the caller has run that for the new rows of DO NOTHING."""
        self._block = block
        self._txn: Transaction = txn  # type: ignore[assignment]
        """None for a snapshot, in which no function that locks is run."""
        self._view = view
        self._work = work
        self._fetch: tuple[Hashable, Callable[[], Awaitable[Any]]] | None = None
        """The name of the values that the function needs next, and how to get them."""
        self._fetched: dict[Hashable, Any] = {}
        self._lock_mark: LockMark | None = None

    # --- running

    def call(self) -> Outcome | None:
        """Call the function once. If it returns, carry out its writes. Otherwise return None, and `finish` goes on."""
        self._fetch = None
        try:
            outcome = self._plan.run(self)
        except ValuesNeededError:
            return None
        except Exception as error:  # noqa: BLE001 - see `error`
            self.error = error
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

    async def finish(self, call: Callable[[], Outcome | None]) -> Outcome | None:
        """Fetch values and repeat `call` until it succeeds. Return None if the general executor has to take over."""
        for _ in range(CALLS_MAX):
            if self._fetch is None:
                break
            name, fetch = self._fetch
            try:
                self._fetched[name] = await fetch()
            except NeedsExecutorError:
                break
            except RestartStatementError:
                cast(StatementView, self._view).restart()
                self._fetched.clear()
            if (outcome := call()) is not None:
                return outcome
        if self._lock_mark is not None:
            await self._txn.downgrade_locks(self._lock_mark)
        return None

    def leave(self) -> None:
        """Make `finish` give up."""
        self._fetch = None

    def _need(self, name: Hashable, fetch: Callable[..., Awaitable[Any]], *arguments: Any) -> NoReturn:
        self._fetch = name, partial(fetch, *arguments)
        raise ValuesNeededError

    def _statement_view(self) -> KeyedView:
        if self._view is None:
            self._view = StatementView(self._txn)
        return self._view

    # --- reads without a locking clause

    def read(self, keys: list[bytes], index: IndexInfo) -> Values:
        if self._fetched and (name := ("read", *keys)) in self._fetched:
            return cast(Values, self._fetched[name])
        if index.cached_span is not None:
            return self._read_reference(keys, index, self._view)
        view = self._view or self._statement_view()
        if view is self._txn and index.upgrades is not None:
            index.upgrades.before_read(self._txn.attempt.upgrades, keys[0])
        values = view.get_at_once(keys)
        if values is None:
            self._need(("read", *keys), view.get, keys, Lock.NONE)
        return values

    def _read_reference(self, keys: list[bytes], index: IndexInfo, view: ReadView | None) -> Values:
        """Read a reference table from the node's cache. Without a snapshot, the catalog lease alone keeps it valid."""
        assert index.cached_span is not None
        snapshot_ts = None if view is None else view.snapshot_of(*index.cached_span)
        values = self._block.catalog_use.reference_values(index.table, index.cached_span, keys, snapshot_ts)
        if values is None:
            raise NeedsExecutorError  # The executor loads the index, or reads the table like any other.
        return values

    def scan(self, span: Span, options: ScanOptions) -> list[bytes]:
        if span not in self._fetched:
            self._need(span, self._scan, span, options)
        return cast(list[bytes], self._fetched[span])

    async def _scan(self, span: Span, options: ScanOptions) -> list[bytes]:
        lock, limit, reverse, program = options
        values: list[bytes] = []
        async for pairs in self._statement_view().scan(
            *span, lock=lock, limit=limit, reverse=reverse, program=program
        ):
            values += [value for _, value in pairs]
        return values

    # --- locks

    def lock_row(self, key: bytes, row: LockedRow) -> bytes | None:
        txn = self._txn
        view = self._view
        if view is not txn:
            return self._lock_if_matching(key, row)
        if key in self._fetched:
            return cast(Values, self._fetched[key])[0]
        if row.lock < Lock.EXCLUSIVE and row.upgrades is not None:
            row.upgrades.before_read(txn.attempt.upgrades, key)
        values = txn.get_at_once([key], row.lock)
        if values is None:
            self._need(key, txn.get, [key], row.lock)
        return values[0]

    def _lock_if_matching(self, key: bytes, row: LockedRow) -> bytes | None:
        """Implement `lock_row` at READ COMMITTED."""
        if key in self._fetched:
            value, is_locked = cast(tuple[bytes | None, bool], self._fetched[key])
            if not is_locked and row.rows_of(self, value):
                self._need(key, self._lock_unchanged, key, value, row.lock)
            return value
        txn = self._txn
        values = None
        if row.keep is None:
            values = txn.get_at_once([key], row.lock, (), _exists)
        elif not is_bridged():  # On a greenlet, the filter could pause between the read and the lock.
            values = txn.get_at_once([key], row.lock, (), partial(row.rows_of, self))
        if values is None:
            self._need(key, self._read_and_lock, key, row)
        if self._view is not None and txn.newest > cast(StatementView, self._view).snapshot.fix():
            self._need(key, _restart)
        return values[0]

    async def _read_and_lock(self, key: bytes, row: LockedRow) -> tuple[bytes | None, bool]:
        """Return a row at the statement's snapshot, and whether the leaseholder has tested and locked it."""
        view = cast(StatementView, self._statement_view())
        if row.keep is not None and row.program is None:
            return (await view.get([key]))[0], False
        program = b"" if row.program is None else row.program(self.params, self.env)
        return await view.read_and_lock(key, row.lock, program)

    async def _lock_unchanged(self, key: bytes, value: bytes, lock: Lock) -> tuple[bytes, bool]:
        await cast(StatementView, self._view).lock_unchanged(key, value, lock)
        return value, True

    def claim(self, keys: list[bytes], parents: Parents = ()) -> Values:
        parent_keys = self._unprotected(parents) if parents else []
        if (
            self._fetched
            and (name := ("claim", len(keys), *keys, *[key for _, key in parents])) in self._fetched
        ):
            return cast(Values, self._fetched[name])
        values = self._txn.get_at_once(keys, Lock.EXCLUSIVE, parent_keys)
        if values is None:
            self._need(
                ("claim", len(keys), *keys, *[key for _, key in parents]), self._claim, keys, parent_keys
            )
        return values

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
                if not (index.is_primary and txn.has_locked_row(key)):
                    keys.append(key)
                continue
            if not exists:
                raise NeedsExecutorError
        return keys

    async def _claim(self, keys: list[bytes], parents: list[bytes]) -> Values:
        """Only a single key is waited for. Several must be free, because the executor locks them in its own order."""
        txn = self._txn
        may_wait = len(keys) == 1 and not parents and self._lock_mark is None
        if not may_wait and not await txn.prefetch(keys, parents):
            raise NeedsExecutorError
        if parents and not all(map((await txn.lock_parents(parents)).__contains__, parents)):
            raise NeedsExecutorError
        return await txn.get(keys, Lock.EXCLUSIVE)

    def claim_if_absent(self, keys: list[bytes], by_row: Callable[[], KeysByRow]) -> Values:
        txn = self._txn
        if not txn.no_wound:
            return self.claim(keys)
        name = ("absent", *keys)
        if (existing := self._fetched.get(name, self.existing_keys)) is not None:
            return list(map(txn.buffered(keys).get, keys, map(existing.get, keys)))
        mark = txn.lock_mark()
        values = txn.get_at_once(keys, Lock.EXCLUSIVE, (), _is_absent)
        if values is None or values.count(None) < len(keys):
            self._need(name, self._lock_absent_keys, by_row(), None if values is None else mark)
        return values

    async def _lock_absent_keys(self, rows: KeysByRow, unwanted_since: LockMark | None) -> dict[bytes, bytes]:
        if unwanted_since is not None:
            await self._txn.downgrade_locks(unwanted_since)
        return await lock_absent_keys(self._txn, rows)

    def mark_locks(self) -> None:
        if self._lock_mark is None and self._txn.no_wound:
            self._lock_mark = self._txn.lock_mark()

    def is_deferred(self, foreign_key: ForeignKeyDesc) -> bool:
        return self._block.deferred.is_deferred(foreign_key.id, foreign_key.deferral)


def _exists(value: bytes | None) -> bool:
    return value is not None


def _is_absent(value: bytes | None) -> bool:
    return value is None


async def _restart() -> NoReturn:
    raise RestartStatementError
