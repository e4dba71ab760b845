"""Restores data from backups.

Rows are written directly under new table and index ids, where they are invisible until one DDL transaction adds the
descriptors. A full backup and its incremental backups are applied oldest first, so that a later backup's value of a key
becomes the newer version.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping
from contextlib import aclosing
from typing import Final

import msgspec
from msgspec.structs import replace

from txndb.encoding.locations import IndexLocation
from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.backup.archive import CATALOG_INDEX, Archive, Manifest, decode_page
from txndb.sql.backup.changed_functions import follow_changed_functions
from txndb.sql.backup.configuration import Configuration
from txndb.sql.backup.cron_jobs import deactivate_cron_jobs
from txndb.sql.backup.existing_roles import update_existing_roles
from txndb.sql.backup.outer_keys import validate_outer_keys
from txndb.sql.backup.selection import Selection
from txndb.sql.backup.stored_ids import large_object_roles, renumber_columns, renumber_large_objects
from txndb.sql.catalog.descriptors import (
    Descriptor,
    IndexDesc,
    SequenceDesc,
    TableDesc,
    decode_descriptor,
    is_rowid,
)
from txndb.sql.catalog.key_versions import needs_key_check, with_local_keys_rejected
from txndb.sql.catalog.large_objects import LargeObjectStore
from txndb.sql.catalog.oids import oid_of
from txndb.sql.catalog.renumber import ids_in, renumbered
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.store import ROWID_KEY, decode_counter, is_descriptor_key, sequence_key, take_block
from txndb.sql.ddl.context import DdlContext, OldFormats
from txndb.sql.ddl.functions.simple_functions import follow_function_bodies
from txndb.sql.ddl.part_oids import assign_part_oids
from txndb.sql.ddl.relations.recursion.clones import follow_parents
from txndb.sql.executor.sequences.counter import without_source
from txndb.sql.executor.stored_keys import StoredKeys
from txndb.sql.parse.ast.backups import BackupStatement
from txndb.storage.history import Version

PAGES_SENT: Final = 4
OBJECTS_AT_ONCE: Final = 50
"""Other tasks get a turn after this many descriptors have been renumbered, which takes some milliseconds."""
Writes = list[tuple[bytes, bytes | None]]


class _AsOf:
    """Selects, from a sequence of pages, the version of each key that is visible at a timestamp."""

    def __init__(self, at: int, last_key: bytes = b"") -> None:
        self._at = at
        self.last_key = last_key

    def of(self, versions: Iterable[Version]) -> Iterator[tuple[bytes, bytes | None]]:
        for key, at, value in versions:
            if at <= self._at and key != self.last_key:
                self.last_key = key
                yield key, value


class RestoreCheckpoint(msgspec.Struct, frozen=True):
    """A restore's saved progress: the next file to read, as the number of a backup in the chain and of a file in it.

    `last_key` is the last key restored. Older versions of it may continue in the next file, and must be skipped.
    """

    backup: int = 0
    file: int = 0
    last_key: bytes = b""
    sha256: str = ""
    """The checksum of the last file restored, which shows on resuming whether the backup has been replaced."""
    cluster_version: int = 0
    """Nothing reads this, but stored checkpoints have it."""


def moved_indexes(selection: Selection, ids: Mapping[int, int]) -> dict[IndexLocation, IndexLocation]:
    """Map the indexes of the selected tables, and those with large objects, to their new ids."""
    tables = [one for one in selection.made.values() if isinstance(one, TableDesc)]
    ids = {**ids, **selection.standing}
    locations = [location for table in tables for location in table.locations]
    locations += [database.large_object_location for database in selection.with_large_objects]
    return {old: renumbered(old, lambda i: ids.get(i, i)) for old in locations}


def moved_key(old: IndexLocation, new: IndexLocation, key: bytes) -> bytes:
    """Return the key that an entry of the index `old` has in its copy, or nothing if the entry is not copied."""
    # An unfinished index stores its progress, with the old ids, at the bare prefix. Its build restarts.
    return b"" if key == old.prefixes[0] else new.absolute(old.relative(key))


async def create_objects(
    c: DdlContext, selection: Selection, ids: Mapping[int, int], min_rowid: int = 0
) -> None:
    """Store the descriptors of the selected objects under their new ids. `min_rowid` is the floor of new row ids."""
    before = c.catalog
    selected = list(selection.made.values())
    if any(
        before.entry(oid_of(new_id)) for old_id, new_id in ids.items() if old_id not in selection.standing
    ):
        raise sql_error(
            SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE,
            "the restore was paused for so long that other objects have taken its oids",
            hint="Run RESTORE again.",
        )
    for first in range(0, len(selected), OBJECTS_AT_ONCE):
        batch = [
            renumbered(one, lambda i: ids.get(i, i)) for one in selected[first : first + OBJECTS_AT_ONCE]
        ]
        c.apply([_with_min_rowid(one, min_rowid) for one in batch] if min_rowid else batch)
        await asyncio.sleep(0)
    await assign_part_oids(c, before)


async def assign_ids(
    selection: Selection, assigned: Mapping[int, int], allocate: Callable[[int], Awaitable[list[int]]]
) -> dict[int, int]:
    """Map the ids in the backup to newly allocated ids, for the objects that the restore creates. Entries that are
    already in `assigned` are kept.
    """
    storage_ids = {database.large_objects_id for database in selection.with_large_objects}
    used = set(storage_ids)
    indexes: list[IndexDesc] = []
    for count, one in enumerate(selection.made.values(), 1):
        used.update((one.id, *ids_in(one)))
        if isinstance(one, TableDesc):
            indexes += one.all_indexes
        elif isinstance(one, SequenceDesc):
            storage_ids.add(one.counter_id)
        if count % OBJECTS_AT_ONCE == 0:
            await asyncio.sleep(0)
    old = sorted(used - selection.standing.keys() - assigned.keys())
    storage_ids.update(index.id for index in indexes)
    ids = dict(assigned)
    for old_id, new_id in zip(old, await allocate(len(old)) if old else (), strict=True):
        ids[old_id] = new_id if old_id in storage_ids else oid_of(new_id)
    return ids | {index.oid: ids[index.id] for index in indexes if not index.object_id}


async def publish_objects(
    c: DdlContext,
    selection: Selection,
    new_ids: Mapping[int, int],
    counters: Mapping[int, bytes],
    min_rowid: int = 0,
) -> dict[int, int]:
    """Create the selected objects, whose rows have been copied, and return the cluster's id for each old one.

    `counters` has the states of the sequences, by their old storage ids.
    """
    before = c.catalog
    for database in selection.filled:
        if not await LargeObjectStore(database).is_empty(c.txn):
            message = f'database "{database.name}" already exists, and has large objects'
            raise sql_error(SqlState.DUPLICATE_DATABASE, message)
    for role_id in await large_object_roles(c.txn, selection, {**new_ids, **selection.standing}):
        selection.add_role(role_id)
    ids = await assign_ids(selection, new_ids, c.new_storage_ids) | selection.standing
    for old_id, counter in counters.items():
        c.txn.put(sequence_key(ids[old_id]), counter)
    await create_objects(c, selection, ids, min_rowid)
    update_existing_roles(c, selection.existing_roles, ids)
    for _, restored in c.catalog.changes_since(before):
        if isinstance(restored, TableDesc):
            await _check_collated_keys(c, restored)
    await renumber_columns(c, selection, ids)
    await deactivate_cron_jobs(c, [ids[old_id] for old_id in selection.made])
    await renumber_large_objects(c.txn, selection, ids)
    await follow_changed_functions(c, selection.source, ids, selection.single_tables)
    follow_function_bodies(c, before)
    await validate_outer_keys(c, selection, ids)
    c.old_formats.after_ddl(c, before)
    # Partitions may have been restored without their parents.
    await follow_parents(c, before, BackupStatement("RESTORE", "", ()), cascade=False)
    return ids


class Restore:
    """A restore of the data as of timestamp `at` from `chain`: a full backup followed by its incremental backups, the
    last of which covers `at`.
    """

    def __init__(self, archive: Archive, chain: list[Manifest], at: int) -> None:
        self._archive = archive
        self._chain = chain
        self._at = at
        self.has_large_objects = chain[-1].has_large_objects
        self._system: dict[bytes, bytes] = {}

    async def read_catalog(self, old_formats: OldFormats) -> Catalog:
        """Read the backup's catalog as of `at`."""
        then = _AsOf(self._at)
        async for _, page in self._archive.pages(self._chain[-1], {CATALOG_INDEX}):
            self._system |= {key: value for key, value in then.of(decode_page(page)) if value is not None}
        return await old_formats.resolve(
            Catalog(0, (decode_descriptor(v) for key, v in self._system.items() if is_descriptor_key(key))),
        )

    async def publish(
        self, c: DdlContext, selection: Selection, new_ids: Mapping[int, int]
    ) -> dict[int, int]:
        """Run `publish_objects` with the backup's counters."""
        old_ids = [one.storage_id for one in selection.made.values() if isinstance(one, SequenceDesc)]
        stored = {old_id: self._system.get(sequence_key(old_id)) for old_id in old_ids}
        counters = {
            old_id: without_source(counter) for old_id, counter in stored.items() if counter is not None
        }
        return await publish_objects(c, selection, new_ids, counters, await self._advance_rowid_counter(c))

    @property
    def configuration(self) -> Configuration:
        return Configuration.of(self._system)

    async def _advance_rowid_counter(self, c: DdlContext) -> int:
        """Advance the cluster's row id counter past the backup's row ids, and return the first id beyond them."""
        min_rowid = decode_counter(self._system[ROWID_KEY]) if ROWID_KEY in self._system else 0
        behind = min_rowid - await take_block(c.kv, ROWID_KEY, 0, 1)
        if behind > 0:
            await take_block(c.kv, ROWID_KEY, behind, 1)
        return min_rowid

    def _layers(self, indexes: Collection[IndexLocation]) -> list[tuple[Manifest, set[IndexLocation]]]:
        """Return each backup of the chain, oldest first, with the indexes to read from it. An index is read from the
        last backup that has a full copy of it, and from all later ones.
        """
        wanted = set(indexes)
        layers = []
        for backup in reversed(self._chain):
            if not wanted <= {*backup.whole, *backup.continued}:
                raise sql_error(
                    SqlState.IO_ERROR, f'backup "{backup.name}" lacks rows of a table that is to be restored'
                )
            layers.append((backup, wanted))
            wanted = wanted - set(backup.whole)
        return layers[::-1]

    async def copy(
        self,
        moved: Mapping[IndexLocation, IndexLocation],
        ingest: Callable[[list[Writes]], Awaitable[object]],
        first: RestoreCheckpoint,
        save: Callable[[RestoreCheckpoint], Awaitable[None]],
    ) -> None:
        """Copy the rows from the checkpoint `first` on, and save a checkpoint after each file."""
        layers = self._layers(moved)
        progress = self._archive.progress
        before = layers[first.backup][0].files[first.file - 1 : first.file]
        if first.file and [file.sha256 for file in before] != [first.sha256]:
            raise sql_error(SqlState.IO_ERROR, "the backup was replaced while it was being restored")
        progress.bytes_done = progress.parts_done = 0
        progress.parts_total = len(layers)
        progress.bytes_total = sum(
            f.size for b, wanted in layers for f in b.files if not wanted.isdisjoint(f.indexes)
        )
        for layer, (backup, wanted) in enumerate(layers):
            then = _AsOf(self._at, first.last_key if layer == first.backup else b"")
            numbers = [n for n, file in enumerate(backup.files) if not wanted.isdisjoint(file.indexes)]
            done = [number for number in numbers if (layer, number) < (first.backup, first.file)]
            progress.bytes_done += sum(backup.files[number].size for number in done)
            async with aclosing(self._archive.files(backup, numbers[len(done) :])) as files:
                async for number, all_pages in files:
                    pages = [pair for pair in all_pages if pair[0] in wanted]
                    for at in range(0, len(pages), PAGES_SENT):
                        group = pages[at : at + PAGES_SENT]
                        await ingest([_moved_rows(then, page, index, moved[index]) for index, page in group])
                    await save(
                        RestoreCheckpoint(layer, number + 1, then.last_key, backup.files[number].sha256)
                    )
            progress.parts_done += 1


def _moved_rows(then: _AsOf, page: bytes, old: IndexLocation, new: IndexLocation) -> Writes:
    rows = then.of(decode_page(page))
    return [(new_key, value) for key, value in rows if (new_key := moved_key(old, new, key))]


async def _check_collated_keys(c: DdlContext, table: TableDesc) -> None:
    """Check that the restored index keys with ICU collations match those that this node's ICU library makes.

    This samples each index whose backup does not record the library that made its keys, and marks the index if they
    differ.
    """
    for index in table.all_indexes:
        if needs_key_check(table, index) and not await StoredKeys(table, index).sample_matches(c.txn):
            table = table.with_index(with_local_keys_rejected(table, index))
            c.apply([table])


def _with_min_rowid(one: Descriptor, min_rowid: int) -> Descriptor:
    if not isinstance(one, TableDesc):
        return one
    return replace(
        one, columns=tuple(replace(c, min_rowid=min_rowid) if is_rowid(c) else c for c in one.columns)
    )
