"""Writes the changes of a standby's published indexes into the transaction of a step."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from txndb.sql.backup.archive import Archive, Manifest, decode_page
from txndb.sql.job_types.standby.catalog_change import CatalogChange
from txndb.sql.session.blocks.block import Block
from txndb.txn.api import Txn

BATCH_BYTES = 2 * 1024 * 1024
"""So many bytes of pages are written together. A key that changes several times in them is written once."""


class ChangedRows:
    """Gives each key its last value or deletion, and counts the changed rows for the statistics."""

    def __init__(self, block: Block, txn: Txn, change: CatalogChange) -> None:
        self._block = block
        self._txn = txn
        self._change = change
        self._writes: dict[bytes, bytes | None] = {}
        self._table_ids: dict[bytes, int] = {}
        """The table of each key in `_writes` that is a row, and not the entry of a secondary index."""
        self._page_bytes = 0

    async def write(self, archive: Archive, chain: Sequence[Manifest], since: int, until: int) -> None:
        """Write the changes above `since` and up to `until`. `chain` is sorted oldest first."""
        for backup in chain:
            indexes = {index for file in backup.files for index in file.indexes}
            kept = {index: self._change.table_of_rows(index) for index in filter(self._change.keeps, indexes)}
            last_key = b""
            async for index, page in archive.pages(backup, kept):
                writes = {}
                for key, at, value in decode_page(page):  # A key's versions come newest first (rule J10).
                    if since < at <= until and key != last_key:
                        writes[key] = value
                        last_key = key
                await self._add(writes, kept[index], len(page))
        await self._flush()

    async def _add(self, writes: dict[bytes, bytes | None], table_id: int, page_bytes: int) -> None:
        self._writes |= writes
        if table_id:
            self._table_ids |= dict.fromkeys(writes, table_id)
        self._page_bytes += page_bytes
        if self._page_bytes >= BATCH_BYTES:
            await self._flush()

    async def _flush(self) -> None:
        keys = sorted(self._table_ids)
        old_rows = await self._txn.unlocked_view().get(keys) if keys else []
        counts = Counter(
            (self._table_ids[key], old is not None, self._writes[key] is not None)
            for key, old in zip(keys, old_rows, strict=True)
        )
        for (table_id, has_old, has_new), count in counts.items():
            self._block.count_rows(table_id, count * has_old, count * has_new)
        self._txn.put_all(self._writes)
        self._writes, self._table_ids, self._page_bytes = {}, {}, 0
