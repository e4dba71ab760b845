"""Holds the children of many parent keys, for a foreign key that handles these keys one at a time.

A search for each key would cost a request or, without an index, a scan of the whole table. The cache searches once for
as many of the upcoming keys as fit in memory.

Invariant: for a cached key, the cache returns the rows that a new search would return. The search has locked them and
keeps new ones out, so only the transaction itself can change the result. The cache therefore notes each row that is
written with a cached key, and compares its rows with the write buffer before it returns them. A write that a trigger
rolls back needs no special care, because a note only names a candidate.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from itertools import groupby
from typing import Final

from txndb.sql.executor.codegen import Row
from txndb.sql.executor.constraints.child_search import ChildSearch, TableSearch
from txndb.sql.executor.constraints.foreign_keys import RemovedKeys
from txndb.sql.executor.context import ExecContext, StatementState
from txndb.sql.executor.operators.base import Rows
from txndb.sql.executor.spill.sizes import HASH_ENTRY_BYTES, rows_bytes
from txndb.sql.executor.table import TableCodec
from txndb.sql.executor.writes.entries import keys_freed_by_delete
from txndb.sql.executor.writes.writer import CHANGED_AT_ONCE, txn_of
from txndb.txn.api import Lock

ENTRY_BYTES: Final = 3 * HASH_ENTRY_BYTES
"""The memory of a cached child without its row."""

Candidates = dict[bytes, tuple[TableSearch, Row | None]]
"""The possible children of one parent by primary key, each with its table and, if the search found it, its row."""


class UpcomingKeys:
    """The removed keys of one referenced index, in the order in which foreign keys are going to handle them."""

    def __init__(self, removed: RemovedKeys) -> None:
        self.items = list(removed.items())
        self.positions = {key: position for position, key in enumerate(removed)}


class ChildCache:
    """The children that one foreign key has for a stretch of the upcoming keys."""

    def __init__(
        self, search: ChildSearch, upcoming: UpcomingKeys, lock: Lock, x: ExecContext, *, deletes: bool
    ) -> None:
        """With `deletes`, it also takes the locks for deleting the children, which saves a request for each key."""
        self._deletes = deletes
        self._search = search
        self._upcoming = upcoming
        self._lock = lock
        self._x = x
        self._account = x.holding()
        self._cached = range(0)
        """The positions of the cached keys."""
        self._candidates: dict[bytes, Candidates] = {}
        self._key_count = len(upcoming.items)
        """The number of keys for the next search. It halves if their children do not fit, and doubles otherwise."""

    def clear(self) -> None:
        """Forget all children, and release their memory."""
        self._cached = range(0)
        self._candidates = {}
        self._account.clear()

    def serves(self, search: ChildSearch) -> bool:
        """Return whether a search that was compiled later, perhaps after DDL, covers the same tables."""
        return search is self._search or search.descriptors == self._search.descriptors

    def _has(self, key: bytes) -> bool:
        return self._upcoming.positions.get(key, -1) in self._cached

    def is_childless(self, key: bytes) -> bool:
        """Return True if the key is known to have no children."""
        return key not in self._candidates and self._has(key)

    async def load(self, key: bytes) -> bool:
        """Make sure that the cache has the children of a key, or return False if it is better to search for them."""
        while not self._has(key):
            start = self._upcoming.positions[key]
            positions = range(start, min(start + self._key_count, len(self._upcoming.items)))
            self._key_count = 2 * len(positions)
            if len(positions) == 1:
                return False
            if not await self._fill(positions):
                self._key_count = len(positions) // 2
        return True

    async def _fill(self, positions: range) -> bool:
        """Replace the contents by the children of the keys at these positions, and return whether they fit."""
        self.clear()
        keys = dict(self._upcoming.items[positions.start : positions.stop])
        async for table, rows in self._search.find(keys, self._x, self._lock):
            if self._deletes:
                row_keys = table.codec.primary.unique_keys(rows)
                await txn_of(self._x).lock(keys_freed_by_delete(table.codec, rows, row_keys))
            for key, row in table.with_parent_keys(rows):
                self._candidates.setdefault(key, {})[table.codec.key_of(row)] = (table, row)
            if self._account.add(rows_bytes(rows) + len(rows) * ENTRY_BYTES):
                self.clear()
                return False
            await self._x.yield_to_loop(len(rows))
        self._cached = positions
        return True

    def note(self, codec: TableCodec, _old: Rows, new: Rows, _writer: StatementState, /) -> None:
        """Record the written rows that refer to a cached key."""
        table = self._search.table(codec.table.id)
        if table is None or not new or not self._cached:
            return
        if self._x.catalog.descriptors.get(codec.table.id) != table.codec.table:  # A trigger has altered it.
            self.clear()
            return
        added_count = 0
        for key, row in table.with_parent_keys(new):
            if self._has(key):
                candidates = self._candidates.setdefault(key, {})
                if (row_key := codec.key_of(row)) not in candidates:
                    candidates[row_key] = (table, None)
                    added_count += 1
        if added_count and self._account.add(added_count * ENTRY_BYTES):
            self.clear()

    async def children(self, key: bytes) -> AsyncIterator[Rows]:
        """Yield the children of a loaded key, in the column layout of the foreign key's table."""
        candidates = self._candidates.get(key, {})
        row_keys = sorted(candidates)
        for first in range(0, len(row_keys), CHANGED_AT_ONCE):
            piece = row_keys[first : first + CHANGED_AT_ONCE]
            own_writes = txn_of(self._x).buffered(piece)
            children: Rows = []
            for table, in_table in groupby(piece, key=lambda row_key: candidates[row_key][0]):
                rows: Rows = []
                for row_key in in_table:
                    if row_key not in own_writes:
                        row = candidates[row_key][1]
                    else:
                        row = _if_child(table, own_writes[row_key], key)
                    if row is not None:
                        rows.append(row)
                children += table.to_root(rows)
            if children:
                yield children
            await self._x.yield_to_loop(len(piece))


def _if_child(table: TableSearch, stored: bytes | None, key: bytes) -> Row | None:
    """Return a stored row if it exists and refers to the key."""
    rows = [] if stored is None else [table.codec.decode(stored)]
    return next((row for parent_key, row in table.with_parent_keys(rows) if parent_key == key), None)
