"""Finds the partition that stores the row that a foreign key refers to.

A unique key of a partitioned table includes the partition key columns of every level, so the key's values alone
identify the partition.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from txndb.primitives.datum import Datum
from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.catalog.inheritance import table_of, visible_columns
from txndb.sql.catalog.partition_bounds import bounds_of
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.executor.table import IndexCodec, TableCodec, table_codec


class StoredKey(NamedTuple):
    """A key in a unique index of the table that stores the row."""

    table: TableCodec
    unique_index: IndexCodec
    key: bytes


def stored_key(
    catalog: Catalog, table: TableDesc, values: Mapping[str, Datum], has_period: bool
) -> StoredKey | None:
    """Return the key in a partition's unique index for these values by column name, or None if there is no
    partition."""
    while table.strategy:
        found = bounds_of(catalog, table).find([values[part.column] for part in table.partition_key])
        if not found:
            return None
        table = table_of(catalog, found)
    columns = visible_columns(table)
    row = {columns[name].position: value for name, value in values.items()}
    index = table.referenced_index(row, has_period)
    assert index is not None
    codec = table_codec(catalog, table)
    index_codec = codec.index_codec(index.id)
    (key,) = index_codec.referenced_keys([[row.get(position) for position in range(codec.width)]])
    return StoredKey(codec, index_codec, key)
