"""Taking a backup: the catalogue's history says which indexes there were, and theirs is copied.

An index is filled before its descriptor commits, at older timestamps. So one that the backup before did not know is
copied whole, not only its changes since then.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from itertools import pairwise
from typing import Any

import msgspec

from txndb.encoding.keys import index_prefix, prefix_end
from txndb.ids import Timestamp
from txndb.sql.backup.archive import CATALOGUE, Archive, BackupWriter, Index, Manifest, Target, decode_page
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
"""The ranges of a span: id, start and end of each."""


def is_described(target: Target, found: Descriptor) -> bool:
    """Whether a backup has an object's definition: all of its databases', for a table may need any."""
    database = found.id if isinstance(found, DatabaseDesc) else getattr(found, "database_id", 0)
    return not target.databases or not database or database in target.databases


def is_copied(target: Target, table: TableDesc) -> bool:
    """Whether a backup has a table's rows."""
    return (
        not {table.id, *table.parent_ids}.isdisjoint(target.tables)
        if target.tables
        else is_described(target, table)
    )


class BackupJob:
    """Of one backup, whose manifest it fills."""

    def __init__(self, kv: KV, archive: Archive, backup: Manifest) -> None:
        self._snapshot = kv.snapshot(Timestamp(backup.at))
        self._progress = archive.progress
        self._backup = backup
        self._writer = BackupWriter(archive, backup)

    async def run(self, base: Manifest | None, ranges: Ranges) -> None:
        backup, known = self._backup, {*base.whole, *base.continued} if base else set()
        parts = []
        for index in await self._copy_catalogue():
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

    async def _copy_catalogue(self) -> list[Index]:
        """Every backup has all of it. Gives the indexes that there were at any time that it covers."""
        target = self._backup.target
        indexes: set[Index] = set()
        temporary: set[int] = set()
        async for page in self._snapshot.history(*BACKED_UP, Period(self._backup.since, True)):
            kept = []
            for key, at, value in decode_page(page):
                found = decode_descriptor(value) if value and is_descriptor_key(key) else None
                if isinstance(found, SchemaDesc) and found.name.startswith("pg_temp"):
                    temporary.add(found.id)  # it comes before all that is made in it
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
            await self._writer.add(CATALOGUE, msgspec.msgpack.encode(kept))
        await self._writer.end_file()
        return sorted(indexes)
