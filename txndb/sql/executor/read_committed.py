"""READ COMMITTED: each statement reads its own snapshot, and locks only the rows that it modifies or asks to lock.

Those rows are chosen at the snapshot and then locked. If one has changed in between, they are chosen again at a later
snapshot, and the locks stay. So the statement acts as if it had begun then. Unique keys and foreign keys are checked
under locks at every isolation level.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from typing import Any, Final

from txndb.errors import InternalError
from txndb.ids import Timestamp
from txndb.ranges.lockitems import tie_of
from txndb.sql.executor.context import PAUSE_ROWS, ExecContext
from txndb.sql.executor.operators.base import Operator, Rows
from txndb.sql.executor.routine_runtime import routines_of
from txndb.sql.executor.statement_snapshot import StatementSnapshot
from txndb.txn.api import KeyValue, Lock, ScanOptions, Span, SpanBatch, Txn
from txndb.versions import Since

KeysOf = Callable[[Rows], list[bytes]]
_STRONGEST_FIRST: Final = sorted(Lock, reverse=True)[:-1]


class StatementView:
    """A statement's snapshot, with the transaction's own writes applied."""

    def __init__(self, txn: Txn) -> None:
        self.txn = txn
        self._unlocked = txn.unlocked_view(at_once=True)
        self._wanted: dict[Lock, dict[bytes, bytes]] | None = None
        """The keys and values that were read with a lock, while `choose` runs."""

    async def get(self, keys: Sequence[bytes], lock: Lock = Lock.NONE) -> list[bytes | None]:
        values = await self._unlocked.get(keys)
        if lock:
            self._want(
                [(key, value) for key, value in zip(keys, values, strict=True) if value is not None], lock
            )
        return values

    async def scan(
        self,
        start: bytes,
        end: bytes,
        *,
        lock: Lock = Lock.NONE,
        limit: int = 0,
        reverse: bool = False,
        program: bytes = b"",
    ) -> AsyncIterator[list[KeyValue]]:
        async for pairs in self._unlocked.scan(start, end, limit=limit, reverse=reverse, program=program):
            if lock:
                self._want(pairs, lock)
            yield pairs

    async def scan_spans(self, spans: Sequence[Span], options: ScanOptions) -> AsyncIterator[SpanBatch]:
        async for numbers, pairs in self._unlocked.scan_spans(spans, options):
            if options.lock:
                self._want(pairs, options.lock)
            yield numbers, pairs

    def can_push_down(self, start: bytes, end: bytes, since: int = Since.PUSHDOWN) -> bool:
        """Pushdown is possible in spans that the transaction has not written to."""
        return self._unlocked.can_push_down(start, end, since)

    def snapshot_of(self, start: bytes, end: bytes) -> Timestamp | None:
        return self._unlocked.snapshot_of(start, end)

    def _want(self, pairs: list[KeyValue], lock: Lock) -> None:
        if self._wanted is None:
            raise InternalError("rows are read with a lock that nobody takes")
        self._wanted[lock].update(pairs)

    async def choose(self, read: Callable[[], Awaitable[Rows]], keys_of: KeysOf | None = None) -> Rows:
        """Repeat `read` until all that it reads with a lock is locked and unchanged, and return its rows. With
        `keys_of`, only the returned rows are locked."""
        txn, outer = self.txn, self._wanted
        mark = txn.savepoint()
        held: dict[Lock, set[bytes]] = {lock: set() for lock in _STRONGEST_FIRST}
        try:
            while True:
                wanted = self._wanted = {lock: {} for lock in held}
                rows = await read()
                same = True
                for lock, seen in wanted.items():
                    for keys in _pages(rows, keys_of) if keys_of and seen else _pages(list(seen), list):
                        keys = [key for key in keys if key not in held[lock]]
                        # Compare values, because timestamps can mislead if a clock is wrong (rule T5).
                        same &= await self._locked(keys, lock) == list(map(seen.get, keys))
                        held[lock].update(keys)
                if same and txn.newest_locked <= (self._unlocked.timestamp or 0):
                    return rows
                txn.rollback_to(mark)  # functions may have written
                self._unlocked = txn.unlocked_view(at_once=True)
        finally:
            self._wanted = outer

    async def _locked(self, keys: list[bytes], lock: Lock) -> list[bytes | None]:
        """Lock rows, and return their newest values."""
        if lock is not Lock.KEY_SHARE:
            return await self.txn.get(keys, lock)
        await self.txn.get([tie_of(key) for key in keys], Lock.SHARED)
        return await self.txn.unlocked_view(at_once=True).get(keys)


def _pages(items: list[Any], keys_of: Callable[[list[Any]], list[bytes]]) -> Iterator[list[bytes]]:
    return (keys_of(items[first : first + PAUSE_ROWS]) for first in range(0, len(items), PAUSE_ROWS))


class LockAndRecheck(Operator):
    """Locks and rechecks its input at READ COMMITTED. At other levels the reads take the locks, and it does nothing."""

    input: Operator
    keys_of: KeysOf | None

    async def collect(self, x: ExecContext) -> Rows:
        view = x.view.below if type(x.view) is StatementSnapshot else x.view
        if type(view) is not StatementView:
            return await self.input.collect(x)
        before = dict(x.shared)

        def read() -> Awaitable[Rows]:
            x.shared.clear()  # CTEs were read at the old snapshot too
            x.shared.update(before)
            routines_of(x.env).call_stack.forget_subqueries()
            return self.input.collect(x)

        if view is x.view:
            return await view.choose(read, self.keys_of)
        with routines_of(x.env).call_stack.savepoint() as undo:  # functions do more than write rows
            return await view.choose(lambda: undo() or read(), self.keys_of)

    def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        view = x.view.below if type(x.view) is StatementSnapshot else x.view
        return super().batches(x) if type(view) is StatementView else self.input.batches(x)
