"""Says which stored rows the rows of a cursor come from, for WHERE CURRENT OF."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from txndb.primitives.datum import Datum

RowKey = tuple[Datum, ...]
"""Identifies a stored row: the id of the table in which its primary key is unique, and then that key's values."""


class StoredKey(NamedTuple):
    """The primary key of a table that stores rows."""

    unique_in_id: int
    positions: tuple[int, ...]
    index_id: int
    """This changes when the table is truncated or rewritten."""

    def of(self, row: Sequence[Datum]) -> RowKey:
        return (self.unique_in_id, *[row[position] for position in self.positions])


StoredKeys = Mapping[int, StoredKey]
"""The keys of a table, or of its partitions or children, by table id."""


class RowSource(NamedTuple):
    """A table in a cursor's FROM clause, whose key is in the hidden result columns from `start` to `end`."""

    keys: StoredKeys
    unique_in_id: int
    """This is 0 if the table's descendants share no key. The only column then holds a whole `RowKey`."""
    start: int
    end: int
    may_repeat: bool
    """Whether a join may return a stored row several times."""
    is_locked: bool = False

    def key_in(self, row: Sequence[Datum]) -> RowKey:
        return (
            (self.unique_in_id, *row[self.start : self.end])
            if self.unique_in_id
            else tuple(row[self.start] or ())
        )
