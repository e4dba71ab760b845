"""The locks that protect a referenced row of a partitioned table, during and after an upgrade (rule K15)."""

from __future__ import annotations

from txndb.releases.versions import Since
from txndb.txn.api import Txn, existence_key_of


def locks_partitioned_table(txn: Txn) -> bool:
    """Whether a transaction must also lock a referenced key as if the partitioned table stored it."""
    return txn.first_cluster_version < Since.PARTITION_LOCKS


def existence_keys_for(places: dict[bytes, bytes], txn: Txn) -> list[bytes]:
    """Return the existence keys that protect referenced keys. `places` maps those to the keys that are stored."""
    keys = list(places.values())
    if locks_partitioned_table(txn):
        keys += [key for key, place in places.items() if key != place]
    return list(map(existence_key_of, keys))
