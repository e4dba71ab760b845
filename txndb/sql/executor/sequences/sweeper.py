"""Makes a node forget its blocks of sequences that were dropped, or whose creation was rolled back."""

from __future__ import annotations

from collections.abc import Callable

from txndb.sql.catalog.descriptors import SequenceDesc
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.executor.sequences.cache import SequenceCache


class BlockSweeper:
    """Compares the cached blocks with the catalog.

    A sequence that the catalog lacks may belong to an open transaction, and losing its block would leave a gap in its
    values. So a block goes only after the transactions that were open when it was first missed have ended.
    """

    def __init__(self, cache: SequenceCache, open_transactions: Callable[[], set[bytes]]) -> None:
        self._cache = cache
        self._open_transactions = open_transactions
        self._missing: set[int] = set()
        self._awaited: set[bytes] = set()

    def sweep(self, catalog: Catalog) -> None:
        missing = set(self._cache.sequence_ids()).difference(
            sequence.storage_id
            for sequence in catalog.descriptors.values()
            if isinstance(sequence, SequenceDesc)
        )
        still_open = self._open_transactions() if missing else set()
        if self._awaited.isdisjoint(still_open):
            self._cache.forget(missing & self._missing)
            self._missing = missing
            self._awaited = still_open
