"""Follows the rows of open cursors through their transaction's writes, for WHERE CURRENT OF and FOR UPDATE.

A cursor knows a row by the primary key that it had at DECLARE. The transaction may since have changed that key, or have
deleted the row and given its key to another. So each cursor keeps a log of those two kinds of change to its tables.
A log that grows too large is given up, which fails only a later WHERE CURRENT OF, and never the write.

A cursor with a locking clause skips the rows that its transaction has written since it was opened. While there is such
a cursor, the number of each row's last write is kept in the transaction's notes, which spill and roll back.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Sequence
from operator import attrgetter
from typing import Final, NamedTuple, cast

from txndb.exceptions import LimitError, TxndbError
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.executor.spill.accounts import LastingAccount
from txndb.sql.executor.table import Row, TableCodec
from txndb.sql.executor.unlocked_rows import UnlockedRow
from txndb.sql.plan.row_sources import RowKey, RowSource
from txndb.txn.api import Txn
from txndb.txn.buffer.write_buffer import WriteBuffer
from txndb.txn.coordinator import Transaction

CHANGES_MAX: Final = 100_000
_CHANGE_BYTES: Final = 512
_WRITTEN: Final = b"\0written "
"""The prefix of the note on a row's last write. No row's key has it."""
_WRITE: Final = attrgetter("write")


class _Change(NamedTuple):
    write: int
    """The number of the write. The rows of one write change at the same moment."""
    old: str
    """The `repr` of the key, which unlike the key is always hashable and equal to itself."""
    new: RowKey
    """This is empty if the row was deleted."""


class KeyLog:
    """The changes to the keys of one cursor's tables."""

    def __init__(self, sources: Sequence[RowSource], new_account: Callable[[], LastingAccount]) -> None:
        self.sources = sources
        self._new_account = new_account
        self._account: LastingAccount | None = None
        self._by_key: dict[str, list[_Change]] = {}
        self._in_order: dict[tuple[int, str], _Change] = {}
        self._bytes = 0
        self._is_given_up = False
        self._forgotten_until = 0
        """The last position of the cursor for which changes were dropped."""

    def note(self, write: int, table_id: int, old: Sequence[Row], new: Sequence[Row]) -> None:
        key = next((source.keys[table_id] for source in self.sources if table_id in source.keys), None)
        if key is None or self._is_given_up:
            return
        for at, row in enumerate(old):
            change = _Change(write, repr(key.of(row)), key.of(new[at]) if new else ())
            if change.old != repr(change.new):
                self._by_key.setdefault(change.old, []).append(change)
                self._in_order[write, change.old] = change
                self._bytes += _size_bytes(change)
        if self._bytes and not self._fits():
            self._is_given_up = True
            self._by_key.clear()
            self._in_order.clear()
            self._account = None

    def _fits(self) -> bool:
        self._account = self._account or self._new_account()
        try:
            self._account.pin_total(self._bytes)
        except TxndbError as error:
            if error.code != SqlState.OUT_OF_MEMORY:
                raise
            return False
        return len(self._in_order) <= CHANGES_MAX

    def _changes_of(self, key: RowKey) -> list[_Change]:
        changes = []
        write = 0
        while (of_key := self._by_key.get(repr(key))) and of_key[-1].write > write:
            changes.append(of_key[bisect_left(of_key, write + 1, key=_WRITE)])
            write, _, key = changes[-1]
        return changes

    def follow(self, key: RowKey, position: int) -> RowKey:
        """Return the present key of the row that had this one at DECLARE, or () if it was deleted."""
        if self._is_given_up or position <= self._forgotten_until:
            raise LimitError(
                "too many rows were deleted or given new keys while the cursor was open",
                hint="Name the row by its primary key.",
            )
        changes = self._changes_of(key)
        return changes[-1].new if changes else key

    def forget(self, row: Row, position: int, *, may_return: bool) -> None:
        """Drop the changes of a row that the cursor has passed. If it may return, they stay while the log is small."""
        if (
            len(self._in_order) > (CHANGES_MAX // 10 if may_return else 0)
            and position > self._forgotten_until
        ):
            self._forgotten_until = position
            for source in self.sources:
                for change in () if source.may_repeat else self._changes_of(source.key_in(row)):
                    self._remove(change)

    def undo_after(self, write: int) -> None:
        while self._in_order and (last := next(reversed(self._in_order.values()))).write > write:
            self._remove(last)

    def _remove(self, change: _Change) -> None:
        del self._in_order[change.write, change.old]
        self._bytes -= _size_bytes(change)
        of_key = self._by_key[change.old]
        del of_key[bisect_left(of_key, change.write, key=_WRITE)]
        if not of_key:
            del self._by_key[change.old]


def _size_bytes(change: _Change) -> int:
    return _CHANGE_BYTES + len(change.old) + len(repr(change.new))


class RowWatch(NamedTuple):
    """Tells which rows of some tables a transaction has written after its write number `since`."""

    notes: WriteBuffer
    table_ids: frozenset[int]
    since: int

    def written_among(self, keys: Sequence[bytes]) -> set[bytes]:
        noted = self.notes.values_at(None, [_WRITTEN + key for key in keys])
        return {
            note.removeprefix(_WRITTEN)
            for note, write in noted.items()
            if int.from_bytes(write or b"") > self.since
        }


class KeyChanges:
    """Numbers the writes of a transaction, and passes them to the logs and watches of its open cursors."""

    def __init__(self, open_logs: Callable[[], Iterable[KeyLog]]) -> None:
        self._open_logs = open_logs
        self._watches: list[RowWatch] = []
        self.write_count = 0
        self.unlocked_rows: dict[tuple[str, str], UnlockedRow] = {}
        """The rows to check when the running statement ends, by the names of their cursor and table."""

    def watch(self, txn: Txn, table_ids: frozenset[int]) -> RowWatch:
        """Begin to note which rows of these tables are written."""
        self.write_count += 1  # No two watches are equal.
        self._watches.append(RowWatch(cast(Transaction, txn).notes(), table_ids, self.write_count))
        return self._watches[-1]

    def unwatch(self, watch: RowWatch) -> None:
        if watch in self._watches:
            self._watches.remove(watch)

    def note(self, codec: TableCodec, old: Sequence[Row], new: Sequence[Row]) -> None:
        """Record that the rows `old` were replaced by the rows `new`. Either may be empty."""
        table_id = codec.table.id
        self.write_count += 1
        for log in self._open_logs() if old else ():
            log.note(self.write_count, table_id, old, new)
        if watch := next((watch for watch in self._watches if table_id in watch.table_ids), None):
            keys = (_WRITTEN + codec.key_of(row) for row in (*old, *new))
            watch.notes.put_all(dict.fromkeys(keys, self.write_count.to_bytes(8)))

    def undo_after(self, write: int) -> None:
        for log in self._open_logs():
            log.undo_after(write)
