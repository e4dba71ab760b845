"""The check of FOR KEY SHARE under snapshot isolation, which tolerates changes of other columns (rule I1)."""

from __future__ import annotations

from collections.abc import Sequence

from txndb.encoding.keys import decode_table_prefix
from txndb.exceptions import ConcurrentUpdateError
from txndb.sql.binder.modify.fk_relations import keyed_columns
from txndb.sql.catalog.inheritance import table_of
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.executor.table import table_codec
from txndb.txn.api import Txn


async def _changed_rows(txn: Txn, keys: Sequence[bytes]) -> dict[bytes, bytes | None]:
    """Return the keys whose values are no longer those of the transaction's snapshot, with the snapshot's values."""
    assert txn.snapshot is not None
    old_values = await txn.snapshot.view().get(keys)
    new_values = await txn.unlocked_view(at_once=True).get(keys)
    return {key: old for key, old, new in zip(keys, old_values, new_values, strict=True) if old != new}


async def require_same_keys(catalog: Catalog, txn: Txn, row_keys: Sequence[bytes]) -> None:
    """Raise `ConcurrentUpdateError` if one of these rows was deleted since the snapshot, or a unique key of it changed.

    FOR KEY SHARE needs this after it has locked the rows' existence.
    """
    assert txn.snapshot is not None
    catalog = catalog.tracking(None)
    for key, old_value in (await _changed_rows(txn, row_keys)).items():
        ids = decode_table_prefix(key)
        assert ids is not None and old_value is not None
        codec = table_codec(catalog, table_of(catalog, ids[0]))
        old_row = codec.decode(old_value)
        positions = keyed_columns(codec.table)
        async for _, _, value in txn.snapshot.later_versions(key, key + b"\0"):
            row = None if value is None else codec.decode(value)
            if row is None or any(repr(row[position]) != repr(old_row[position]) for position in positions):
                raise ConcurrentUpdateError
