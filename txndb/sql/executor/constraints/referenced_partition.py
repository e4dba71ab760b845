"""Finds the partition that stores the row that a foreign key refers to.

A unique key of a partitioned table includes the partition key columns of every level, so the key's values alone
identify the partition.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.catalog.inheritance import positions_in, reshaper, table_of, visible_columns
from txndb.sql.catalog.partition_bounds import PartitionBounds, bounds_of
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.executor.codegen import Row
from txndb.sql.executor.table import IndexCodec, TableCodec, table_codec


class StoredKey(NamedTuple):
    """A key in a unique index of the table that stores the row."""

    table: TableCodec
    unique_index: IndexCodec
    key: bytes


class Partition(NamedTuple):
    """A partition with its part of a referenced index. `reshape` converts rows of the referenced table to its own."""

    table: TableCodec
    unique_index: IndexCodec
    reshape: Callable[[Row], Row]


class ReferencedPartitions:
    """The partitions of a referenced table, in one version of the catalog. Each is compiled at first use."""

    def __init__(self, catalog: Catalog, root: TableDesc, positions: Sequence[int], has_period: bool) -> None:
        self._catalog = catalog.tracking(None)  # Planning has looked up all partitions.
        self._root = root
        self._positions = positions
        self._has_period = has_period
        self._levels: dict[int, tuple[PartitionBounds, list[int]]] = {}
        """The bounds of each partitioned table, and the positions of its key's columns in the root."""
        self._partitions: dict[int, Partition] = {}

    def find(self, row: Row) -> Partition | None:
        """Return the partition for a row of the referenced table, or None if there is none."""
        catalog = self._catalog
        table = self._root
        while table.strategy:
            if table.id not in self._levels:
                columns = visible_columns(self._root)
                positions = [columns[part.column].position for part in table.partition_key]
                self._levels[table.id] = bounds_of(catalog, table), positions
            bounds, positions = self._levels[table.id]
            if not (found := bounds.find([row[position] for position in positions])):
                return None
            table = table_of(catalog, found)
        if table.id not in self._partitions:
            index = table.referenced_index(positions_in(table, self._root, self._positions), self._has_period)
            assert index is not None
            codec = table_codec(catalog, table)
            reshape = reshaper(self._root, table)
            self._partitions[table.id] = Partition(codec, codec.index_codec(index.id), reshape)
        return self._partitions[table.id]
