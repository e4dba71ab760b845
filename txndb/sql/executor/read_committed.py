"""READ COMMITTED: each statement reads its own snapshot, and locks only the rows that it modifies or asks to lock.

Those rows are chosen at the snapshot and then locked. If one has changed in between, the whole statement starts again
at a later snapshot, and keeps its locks (rule K11). So it acts as if it had begun then. Unique keys and foreign keys
are checked under locks at every isolation level.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

from txndb.errors import InternalError
from txndb.ids import Timestamp
from txndb.sql.executor.codegen import Rows
from txndb.sql.executor.context import PAUSE_ROWS
from txndb.sql.executor.statement_snapshot import StatementSnapshot
from txndb.txn.api import KeyValue, Lock, ReadView, ScanOptions, Span, SpanBatch, Txn, existence_key_of
from txndb.versions import Since

KeysOf = Callable[[Rows], list[bytes]]
_STRONGEST_FIRST: Final = sorted(Lock, reverse=True)[:-1]


class RestartStatementError(Exception):
    """A chosen row had changed before it was locked. `session.execution` undoes the statement and runs it again."""


class StatementView:
    """A statement's snapshot, with the transaction's own writes applied."""

    def __init__(self, txn: Txn) -> None:
        self.txn = txn
        self.snapshot = txn.unlocked_view(at_once=True)
        self._wanted: dict[Lock, dict[bytes, bytes]] | None = None
        """The keys and values that were read with a lock, while `choose` runs."""
        self.wanted_existence_keys: list[bytes] = []
        """The existence keys that `choose` locks only after the rows, because a transaction that holds a row's lock
        may still need its existence keys.
        """
        self._held: dict[Lock, set[bytes]] = {}
        """The keys that the statement has locked, also before it restarted."""

    def restart(self) -> None:
        """Move to a snapshot that has the newest version of every locked row."""
        self.snapshot = self.txn.unlocked_view(at_once=True)
        self.wanted_existence_keys = []

    @contextmanager
    def hiding_writes(self) -> Iterator[None]:
        """Hide the transaction's further writes from this view, for the duration of the `with` block.

        The view does this itself, through a savepoint, because the rows that those writes replace may be newer than its
        snapshot.
        """
        if self.snapshot.savepoint is not None:  # A function that is not volatile shares its caller's view.
            yield
            return
        savepoint = self.snapshot.savepoint = self.txn.savepoint()
        try:
            yield
        finally:
            self.snapshot.savepoint = None
            self.txn.release_savepoint(savepoint)

    async def get(self, keys: Sequence[bytes], lock: Lock = Lock.NONE) -> list[bytes | None]:
        values = await self.snapshot.get(keys)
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
        async for pairs in self.snapshot.scan(start, end, limit=limit, reverse=reverse, program=program):
            if lock:
                self._want(pairs, lock)
            yield pairs

    async def scan_spans(self, spans: Sequence[Span], options: ScanOptions) -> AsyncIterator[SpanBatch]:
        async for numbers, pairs in self.snapshot.scan_spans(spans, options):
            if options.lock:
                self._want(pairs, options.lock)
            yield numbers, pairs

    def can_push_down(self, start: bytes, end: bytes, since: int = Since.PUSHDOWN) -> bool:
        """Pushdown is possible in spans that the transaction has not written to."""
        return self.snapshot.can_push_down(start, end, since)

    def snapshot_of(self, start: bytes, end: bytes) -> Timestamp | None:
        return self.snapshot.snapshot_of(start, end)

    def _want(self, pairs: list[KeyValue], lock: Lock) -> None:
        if self._wanted is None:
            raise InternalError(
                "a READ COMMITTED statement made a locking read outside its lock-and-recheck step"
            )
        self._wanted[lock].update(pairs)

    async def choose(self, read: Awaitable[Rows], keys_of: KeysOf | None) -> Rows:
        """Await `read`, then lock the rows for which it requested locks, and return its result. With `keys_of`, only
        the returned rows are locked. Raise `RestartStatementError` if a locked row has changed since the snapshot.
        """
        outer = self._wanted
        wanted = self._wanted = {lock: {} for lock in _STRONGEST_FIRST}
        try:
            rows = await read
        finally:
            self._wanted = outer
        txn = self.txn
        txn.newest_locked = Timestamp(0)
        is_unchanged = True
        for lock, seen in wanted.items():
            if not seen:
                continue
            held = self._held.setdefault(lock, set())
            for page in _pages(rows, keys_of) if keys_of else _pages(list(seen), list):
                keys = [key for key in page if key not in held]
                for key, value in zip(keys, await self._locked(keys, lock), strict=True):
                    # Values are compared too, because timestamps can mislead if a clock is wrong (rule T5).
                    if value != seen.get(key) and key not in txn.writes:
                        is_unchanged = False
                held.update(keys)
        if not is_unchanged or txn.newest_locked > (self.snapshot.timestamp or 0):
            raise RestartStatementError
        if self.wanted_existence_keys and outer is None:
            await txn.lock(self.wanted_existence_keys)
            self.wanted_existence_keys = []
        return rows

    async def _locked(self, keys: list[bytes], lock: Lock) -> list[bytes | None]:
        """Lock rows, and return their newest values."""
        if lock is not Lock.KEY_SHARE:
            return await self.txn.get(keys, lock)
        await self.txn.get([existence_key_of(key) for key in keys], Lock.SHARED)
        return await self.txn.unlocked_view(at_once=True).get(keys)


def _pages(items: list[Any], keys_of: Callable[[list[Any]], list[bytes]]) -> Iterator[list[bytes]]:
    return (keys_of(items[first : first + PAUSE_ROWS]) for first in range(0, len(items), PAUSE_ROWS))


def read_committed_view(view: ReadView) -> StatementView | None:
    """Return the READ COMMITTED snapshot that a statement's view shows, or None if it has none."""
    while type(view) is StatementSnapshot:
        view = view.below
    return view if type(view) is StatementView else None
