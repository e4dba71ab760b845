"""Stores the values of an index's expressions for each row that is in the index.

The row does not hold them, and they are never computed again to find its old entries: a function may have been
replaced since, or may not be as immutable as it claims. So an index never keeps an entry for a row that is gone.

Key = index prefix + 01 + what follows the prefix in the row's own key. These keys sort before all index entries.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from txndb.datum import Datum
from txndb.encoding.keys import index_prefix
from txndb.encoding.rows import row_codec
from txndb.sql.catalog.descriptors import IndexDesc, TableDesc
from txndb.sql.executor.composites import with_composites
from txndb.sql.types.core import type_by_oid

VALUES: Final = b"\x01"
ENTRIES: Final = b"\x02"
"""The first byte of every encoded key element is at least this."""


def virtual_inputs(table: TableDesc, index: IndexDesc) -> list[int]:
    """Return the positions of the index's own expressions and predicate."""
    return [position for position in index.inputs if table.column_at(position).virtual]


class IndexValues:
    """The codec of the stored values of one index."""

    def __init__(
        self, table: TableDesc, index: IndexDesc, key_of: Callable[[Sequence[Datum]], bytes]
    ) -> None:
        self._where = index.where
        self._key_of = key_of
        self._positions = virtual_inputs(table, index)
        self.written = (*self._positions, *table.primary.columns)
        """The positions of the columns that determine the key and value stored for a row."""
        self.prefix = index_prefix(table.id, index.id) + VALUES
        self._skipped = len(index_prefix(table.id, table.primary.id))
        columns = [table.column_at(position) for position in self._positions]
        self._encode, self._decode = with_composites(
            enumerate(columns), row_codec([type_by_oid(column.type_oid).row_kind for column in columns])
        )

    def key(self, row: Sequence[Datum]) -> bytes:
        return self.prefix + self._key_of(row)[self._skipped :]

    def keys(self, row: Sequence[Datum]) -> dict[bytes, bytes]:
        """Return the key and value to store for a row, or nothing if the row is not in the index."""
        if self._where >= 0 and row[self._where] is not True:
            return {}
        return {self.key(row): self._encode([row[position] for position in self._positions])}

    def fill(self, cells: list[Datum], stored: bytes) -> None:
        """Put the stored values into their places in a row."""
        for position, value in zip(self._positions, self._decode(stored), strict=True):
            cells[position] = value
