"""The keys at which hash-sharded indexes are split into ranges."""

from __future__ import annotations

from txndb.encoding.keys import bucket_prefixes
from txndb.sql.catalog.descriptors import Descriptor, TableDesc
from txndb.sql.catalog.snapshot import Catalog


def bucket_starts(catalog: Catalog, table: Descriptor | None) -> list[bytes]:
    """Return the keys at which a table's hash-sharded indexes should be split, which are the first key of each bucket.

    The list is empty for a partitioned table, which stores nothing, and for a temporary table, which has only one
    writer.
    """
    if not isinstance(table, TableDesc) or table.strategy:
        return []
    sharded = [index for index in table.all_indexes if index.buckets]
    if not sharded or catalog.is_temporary(table):
        return []
    starts = []
    for index in sharded:
        for prefix in table.location_of(index).prefixes:
            # The first bucket's range begins where the index does.
            starts += [prefix, *bucket_prefixes(prefix, index.buckets)[1:]]
    return starts


def new_bucket_starts(before: Catalog, after: Catalog) -> list[bytes]:
    """Return, sorted, the first keys of the hash-sharded index buckets that are in catalog `after` but not
    in `before`.
    """
    added = (
        set(bucket_starts(after, now)) - set(bucket_starts(before, was))
        for was, now in after.changes_since(before)
    )
    return sorted(key for keys in added for key in keys)
