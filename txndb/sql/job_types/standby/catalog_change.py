"""Turns the system rows of a source's backups into a standby's writes, with the local work that backups omit."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping

from txndb.encoding.keys import GROUP_INDEX_ID, SEQUENCES
from txndb.encoding.locations import IndexLocation
from txndb.sql.catalog.descriptors import (
    STANDBY_ID,
    Descriptor,
    TableDesc,
    TablespaceDesc,
    decode_descriptor,
    indexes_of,
)
from txndb.sql.catalog.snapshot import CHANGES_PER_TURN, Catalog
from txndb.sql.catalog.store import (
    BACKED_UP,
    NEXT_ID_KEY,
    ROWID_KEY,
    decode_counter,
    descriptor_key,
    id_in_key,
    in_batches,
    is_descriptor_key,
    write_changes,
)
from txndb.sql.executor.sequences.counter import without_blocks
from txndb.sql.jobs.records import mark_garbage
from txndb.sql.session.blocks.block import Block
from txndb.txn.api import KV, Lock, Txn

SystemRows = Mapping[bytes, bytes | None]


def _all_indexes(descriptors: Iterable[Descriptor | None]) -> set[IndexLocation]:
    return {index for found in descriptors for index in indexes_of(found)}


async def plan_change(kv: KV, before: Catalog, rows: SystemRows, is_whole: bool) -> CatalogChange:
    """Return what the source's system rows change in the catalog `before`, which is the standby's latest.

    If the rows are the whole catalog, and not only its changes, then what they lack is deleted.
    """
    changed = {
        key: row and without_blocks(row) if key.startswith(SEQUENCES) else row for key, row in rows.items()
    }
    if is_whole:
        async for page in kv.snapshot().scan(*BACKED_UP):
            for key, row in page:
                if changed.setdefault(key, None) == row:
                    del changed[key]
    changed.pop(descriptor_key(STANDBY_ID), None)
    put = []
    dropped_ids = []
    for key, new_row in changed.items():
        if is_descriptor_key(key) and new_row is not None:
            put.append(decode_descriptor(new_row))
            if len(put) % CHANGES_PER_TURN == 0:
                await asyncio.sleep(0)
        elif is_descriptor_key(key) and id_in_key(key) in before.descriptors:
            dropped_ids.append(id_in_key(key))
    return CatalogChange(before, changed, put, dropped_ids)


class CatalogChange:
    """What one step changes in the descriptors and the counters. Its cost does not depend on other objects."""

    def __init__(
        self, before: Catalog, rows: SystemRows, put: list[Descriptor], dropped_ids: list[int]
    ) -> None:
        self._catalog = before
        self._before = before.descriptors
        self._rows = rows
        self._put = put
        self._dropped_ids = dropped_ids
        indexes_before = _all_indexes(map(self._before.get, (*dropped_ids, *(now.id for now in put))))
        indexes_after = _all_indexes(put)
        self.new_indexes = indexes_after - indexes_before
        self._dropped_indexes = indexes_before - indexes_after

    def keeps(self, index: IndexLocation) -> bool:
        """Return whether an index is published both before and after the step."""
        return index in indexes_of(self._before.get(index.table_id)) and index not in self._dropped_indexes

    def table_of_rows(self, index: IndexLocation) -> int:
        """Return the id of the table whose primary index this is, or 0."""
        table = self._before.get(index.table_id)
        return table.id if isinstance(table, TableDesc) and table.row_location == index else 0

    async def raise_id_counter(self, txn: Txn) -> None:
        """Keep the standby from ever allocating an id that the source has used."""
        if (wanted := self._rows.get(NEXT_ID_KEY)) is not None:
            (own,) = await txn.get([NEXT_ID_KEY], Lock.EXCLUSIVE)
            if own is None or decode_counter(own) < decode_counter(wanted):
                txn.put(NEXT_ID_KEY, wanted)

    async def write(self, block: Block, txn: Txn) -> Catalog:
        """Write the change in a transaction, which becomes DDL if a descriptor differs. Return the new catalog."""
        await self.raise_id_counter(txn)
        txn.put_all({key: row for key, row in self._rows.items() if key.startswith((ROWID_KEY, SEQUENCES))})
        if not (self._put or self._dropped_ids):
            return self._catalog
        self._mark_garbage(txn)
        return await self._write_descriptors(block, txn)

    async def _write_descriptors(self, block: Block, txn: Txn) -> Catalog:
        known = catalog = await block.catalog_use.tracking_catalog()
        for put, dropped_ids in in_batches(self._put, self._dropped_ids):
            write_changes(txn, put, dropped_ids)
            catalog = catalog.with_changes(put, dropped_ids)
            await asyncio.sleep(0)
        catalog = await block.services.old_formats.resolve(catalog, known)
        block.catalog_use.set_catalog(catalog)
        return catalog.tracking(None)

    def _mark_garbage(self, txn: Txn) -> None:
        groups = [one for one in self._dropped_ids if isinstance(self._before[one], TablespaceDesc)]
        mark_garbage(txn, sorted(self._dropped_indexes))
        mark_garbage(txn, [IndexLocation(group_id, GROUP_INDEX_ID) for group_id in groups])
