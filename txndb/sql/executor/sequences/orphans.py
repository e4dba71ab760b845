"""Deletes the counters of sequences whose creation or restart was rolled back.

A counter is written outside of the transaction that made its sequence, so a rollback leaves it behind.
"""

from __future__ import annotations

from itertools import islice
from typing import Final

from txndb.sql.catalog.descriptors import SequenceDesc, decode_descriptor
from txndb.sql.catalog.store import descriptor_key, read_version, require_primary, sequence_key
from txndb.txn.api import KV, ReadView, Txn
from txndb.txn.run import run

BATCH_COUNTERS: Final = 500


class OrphanedCounters:
    """Checks the counters that this node's transactions used before they had committed the sequences."""

    def __init__(self, kv: KV) -> None:
        self._kv = kv
        self.candidates: dict[int, int] = {}
        """The oids of such sequences by storage id, once their transactions have ended."""

    async def delete(self) -> None:
        """Check all candidates. After an error, the unchecked ones remain."""
        for _ in range(0, len(self.candidates), BATCH_COUNTERS):
            batch = dict(islice(self.candidates.items(), BATCH_COUNTERS))
            if orphans := await _orphans_among(self._kv.snapshot(), batch):
                await self._delete_if_orphaned(orphans)
            for storage_id in batch:
                self.candidates.pop(storage_id, None)

    async def _delete_if_orphaned(self, suspects: dict[int, int]) -> None:
        async def delete(txn: Txn) -> None:
            await require_primary(txn, "delete counters")
            await read_version(txn)  # This waits for DDL whose outcome is still open (rule D2).
            for storage_id in await _orphans_among(self._kv.snapshot(), suspects):
                txn.delete(sequence_key(storage_id))
            await txn.commit()

        await run(self._kv, delete, attempts_max=1)


async def _orphans_among(view: ReadView, candidates: dict[int, int]) -> dict[int, int]:
    rows = await view.get([descriptor_key(oid) for oid in sorted(set(candidates.values()))])
    descriptors = map(decode_descriptor, filter(None, rows))
    in_use = {sequence.storage_id for sequence in descriptors if isinstance(sequence, SequenceDesc)}
    unused = sorted(candidates.keys() - in_use)
    counters = await view.get(list(map(sequence_key, unused)))
    return {
        key: candidates[key] for key, counter in zip(unused, counters, strict=True) if counter is not None
    }
