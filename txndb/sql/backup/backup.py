"""Copying a backup's data: the catalog's history says which indexes existed, and their versions are copied.

An index is backfilled at timestamps before its descriptor commits. So an index that the previous backup did not know is
copied in full, not only its changes.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from itertools import pairwise
from typing import Any, Final

import msgspec

from txndb.encoding.locations import IndexLocation
from txndb.errors import sql_error
from txndb.errors.sqlstate import SqlState
from txndb.primitives.ids import TIMESTAMP_MAX, Timestamp
from txndb.sql.backup.archive import (
    CATALOG_INDEX,
    Archive,
    BackupTarget,
    BackupWriter,
    DataFile,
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

CHECKPOINT_FILES: Final = 256
Ranges = Callable[[bytes, bytes], Awaitable[Sequence[Sequence[Any]]]]
"""Returns the id, start and end of each range in a span."""


def is_described(target: BackupTarget, found: Descriptor) -> bool:
    """Whether a backup includes this catalog descriptor. Even a backup of some tables includes the descriptors of their
    whole database, because a table may depend on any of them.
    """
    database = found.id if isinstance(found, DatabaseDesc) else getattr(found, "database_id", 0)
    return not target.databases or not database or database in target.databases


def copied_tables(target: BackupTarget, descriptors: Iterable[Descriptor]) -> set[int]:
    """Return the ids of the tables whose rows a backup copies: the tables in `target`, with their partitions and
    children.

    `descriptors` may hold several versions of a table. It is copied if it descends from a target table in any of them.
    """
    tables = [table for table in descriptors if isinstance(table, TableDesc)]
    if not target.tables:
        return {table.id for table in tables if is_described(target, table)}
    copied = set(target.tables)
    while children := {table.id for table in tables if not copied.isdisjoint(table.parent_ids)} - copied:
        copied |= children
    return copied


class Position(msgspec.Struct, frozen=True):
    """The point at which a backup's copy resumes: the newest version of `key` at or below the timestamp `first_at`, or
    the next key if there is none.
    """

    index: IndexLocation = CATALOG_INDEX
    key: bytes = b""
    first_at: int = TIMESTAMP_MAX


class BackupCheckpoint(msgspec.Struct, frozen=True):
    """A backup job's saved progress: a group of the files written so far, and the position reached.

    A job may have several checkpoints. Together they list all its files, and the last one's position is where it
    resumes.
    """

    files: list[DataFile]
    position: Position


class BackupCopy:
    """Copies the data of one backup and fills in its manifest. After each file it saves a checkpoint."""

    def __init__(
        self,
        kv: KV,
        archive: Archive,
        backup: Manifest,
        writer: BackupWriter,
        save: Callable[[BackupCheckpoint, int], Awaitable[None]],
    ) -> None:
        self._snapshot = kv.snapshot(Timestamp(backup.at))
        self._file_bytes = kv.limits.backup_file_bytes
        self._archive = archive
        self._backup = backup
        self._writer = writer
        self._save = save
        self._checkpoint_number = self._first_file = 0

    async def run(
        self, known: Collection[IndexLocation], ranges: Ranges, saved: list[BackupCheckpoint]
    ) -> None:
        """Copy the data that the saved checkpoints do not cover. `known` lists the indexes in the base backup."""
        backup = self._backup
        progress = self._archive.progress
        position = await self._resume(saved) if saved else Position()
        indexes = await self._copy_catalog(is_copied_before=bool(saved))
        if not saved:
            await self._checkpoint(position)
        backup.continued = [index for index in indexes if index in known]
        backup.whole = [index for index in indexes if index not in known]
        parts = []
        for index in indexes:
            for start, end in index.spans:
                cuts = [start, *(one[2] for one in (await ranges(start, end))[:-1]), end]
                parts += [(index, *span) for span in pairwise(cuts)]
        progress.parts_total = len(parts)
        for index, start, end in parts:
            if (index, start) > (position.index, position.key):
                position = Position(index, start)
            if index == position.index and position.key < end:
                await self._copy_part(position, end, whole=index not in known)
                position = Position(index, end)
            progress.parts_done += 1
        await self._checkpoint(position)

    async def _resume(self, saved: list[BackupCheckpoint]) -> Position:
        backup = self._backup
        backup.files = [file for checkpoint in saved for file in checkpoint.files]
        self._checkpoint_number = len(saved)
        self._first_file = len(backup.files)
        self._archive.progress.bytes_done = sum(file.size for file in backup.files)
        present = {f"{backup.name}/{name}" for name in await self._archive.location.names(backup.name)}
        for name in backup.file_names:
            if name not in present:
                raise sql_error(
                    SqlState.UNDEFINED_FILE,
                    f'backup file "{name}" was deleted before the backup was complete',
                )
        return saved[-1].position

    async def _copy_part(self, first: Position, end: bytes, *, whole: bool) -> None:
        since = self._backup.since
        async for page in self._snapshot.history(first.key, end, Period(since, whole, first.first_at)):
            self._writer.add(first.index, page)
            if self._writer.pending_bytes >= self._file_bytes:
                versions = decode_page(page)
                if versions:
                    key, at, _ = versions[-1]
                    rest = (key, at - 1) if at > since else (key + b"\0", TIMESTAMP_MAX)
                    await self._checkpoint(Position(first.index, *rest))

    async def _checkpoint(self, position: Position) -> None:
        """Finish the current data file, and save a checkpoint from which the copy can resume at `position`.

        The same checkpoint row is overwritten until it lists `CHECKPOINT_FILES` files, and then a new one is begun.
        """
        await self._writer.end_file()
        files = self._backup.files[self._first_file :]
        await self._save(BackupCheckpoint(files, position), self._checkpoint_number)
        if len(files) >= CHECKPOINT_FILES:
            self._checkpoint_number = self._checkpoint_number + 1
            self._first_file = len(self._backup.files)

    async def _copy_catalog(self, *, is_copied_before: bool) -> list[IndexLocation]:
        """Copy the whole catalog, and return the indexes that existed at any time that the backup covers."""
        target = self._backup.target
        tables: list[TableDesc] = []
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
                if isinstance(found, TableDesc):
                    tables.append(found)
                if (
                    isinstance(found, RoleDesc) and target.databases
                ):  # only a cluster's backup restores logins
                    value = encode_descriptor(msgspec.structs.replace(found, verifier=""))
                kept.append((key, at, value))
            if not is_copied_before:
                self._writer.add(CATALOG_INDEX, msgspec.msgpack.encode(kept))
                if self._writer.pending_bytes >= self._file_bytes:
                    await self._writer.end_file()
        copied = copied_tables(target, tables)
        return sorted({index for table in tables if table.id in copied for index in table.locations})
