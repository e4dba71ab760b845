"""The backup job: the catalog's history says which indexes existed, and their versions are copied.

An index is backfilled at timestamps before its descriptor commits. So an index that the previous backup did not know is
copied in full, not only its changes.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from itertools import pairwise
from typing import Any

import msgspec

from txndb.encoding.keys import index_prefix, prefix_end
from txndb.ids import Timestamp
from txndb.sql.backup.archive import (
    CATALOG_INDEX,
    Archive,
    BackupTarget,
    BackupWriter,
    Index,
    Manifest,
    decode_page,
)
from txndb.sql.catalog.descriptors import (
    DatabaseDesc,
    Descriptor,
    RoleDesc,
    SchemaDesc,
    TableDesc,
    decode_descriptor,
    encode_descriptor,
)
from txndb.sql.catalog.store import BACKED_UP, is_descriptor_key
from txndb.storage.history import Period
from txndb.txn.api import KV

Ranges = Callable[[bytes, bytes], Awaitable[Sequence[Sequence[Any]]]]
"""Returns the id, start and end of each range in a span."""


def is_described(target: BackupTarget, found: Descriptor) -> bool:
    """Whether a backup includes a descriptor. It includes all of its databases' objects, as a table may need any."""
    database = found.id if isinstance(found, DatabaseDesc) else getattr(found, "database_id", 0)
    return not target.databases or not database or database in target.databases


def is_copied(target: BackupTarget, table: TableDesc) -> bool:
    """Whether a backup has a table's rows."""
    return (
        not {table.id, *table.parent_ids}.isdisjoint(target.tables)
        if target.tables
        else is_described(target, table)
    )


class BackupJob:
    """Copies the data of one backup and fills in its manifest."""

    def __init__(self, kv: KV, archive: Archive, backup: Manifest) -> None:
        self._snapshot = kv.snapshot(Timestamp(backup.at))
        self._progress = archive.progress
        self._backup = backup
        self._writer = BackupWriter(archive, backup)

    async def run(self, base: Manifest | None, ranges: Ranges) -> None:
        backup, known = self._backup, {*base.whole, *base.continued} if base else set()
        parts = []
        for index in await self._copy_catalog():
            (backup.continued if index in known else backup.whole).append(index)
            start = index_prefix(*index)
            end = prefix_end(start)
            cuts = [start, *(one[2] for one in (await ranges(start, end))[:-1]), end]
            parts += [(index, *span) for span in pairwise(cuts)]
        self._progress.parts_total = len(parts)
        for index, start, end in parts:
            async for page in self._snapshot.history(start, end, Period(backup.since, index not in known)):
                await self._writer.add(index, page)
            self._progress.parts_done += 1
        await self._writer.finish()

    async def _copy_catalog(self) -> list[Index]:
        """Copy the whole catalog, and return the indexes that existed at any time that the backup covers."""
        target = self._backup.target
        indexes: set[Index] = set()
        temporary: set[int] = set()
        async for page in self._snapshot.history(*BACKED_UP, Period(self._backup.since, True)):
            kept = []
            for key, at, value in decode_page(page):
                found = decode_descriptor(value) if value and is_descriptor_key(key) else None
                if isinstance(found, SchemaDesc) and found.name.startswith("pg_temp"):
                    temporary.add(found.id)  # a schema comes before the objects in it
                if found and (
                    getattr(found, "schema_id", found.id) in temporary or not is_described(target, found)
                ):
                    continue
                if isinstance(found, TableDesc) and is_copied(target, found):
                    indexes.update(found.index_ids)
                if (
                    isinstance(found, RoleDesc) and target.databases
                ):  # only a cluster's backup restores logins
                    value = encode_descriptor(msgspec.structs.replace(found, verifier=""))
                kept.append((key, at, value))
            await self._writer.add(CATALOG_INDEX, msgspec.msgpack.encode(kept))
        await self._writer.end_file()
        return sorted(indexes)
