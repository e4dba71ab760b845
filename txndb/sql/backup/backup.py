"""Copying a backup's data: the catalog's history says which indexes existed, and their versions are copied.

An index is backfilled at timestamps before its descriptor commits. So an index that the previous backup did not know is
copied in full, not only its changes.

The indexes are divided into parts (`parts`), of which several are read at once (`readers`). Their pages are written in
the order in which they arrive, so a file may hold pages of several parts.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from contextlib import closing, contextmanager
from functools import partial
from typing import Final, NamedTuple

import msgspec

from txndb.encoding.locations import IndexLocation
from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.ids import Timestamp
from txndb.sql.backup.archive import (
    CATALOG_INDEX,
    FILES_AT_ONCE,
    Archive,
    BackupWriter,
    DataFile,
    Manifest,
    discard,
)
from txndb.sql.backup.changes import CHANGES, ChangedRanges
from txndb.sql.backup.configuration import configuration_pages
from txndb.sql.backup.memory import READ_BYTES, BackupMemory
from txndb.sql.backup.parts import Backlog, Gap, Part, Position, Ranges, divide
from txndb.sql.backup.readers import Page, Readers
from txndb.sql.backup.system_rows import KnownCatalog, SystemRows
from txndb.storage.history import HistoryPage, Period
from txndb.txn.api import KV, Span

CHECKPOINT_FILES: Final = 256


class BackupCheckpoint(msgspec.Struct, frozen=True, omit_defaults=True):
    """A backup job's saved progress: a group of the files written so far, and the position reached.

    A job may have several checkpoints. Together they list all its files, and the last one says where it resumes.
    """

    files: list[DataFile]
    position: Position
    gaps: list[Gap] = []
    """What is left to copy before `position`."""


class _Upload(NamedTuple):
    """A data file that is being written, and the position that the backup has reached with it."""

    file: DataFile
    writing: asyncio.Task[None]
    position: Position
    gaps: list[Gap]


class BackupCopy:
    """Copies the data of one backup and fills in its manifest.

    Several files may be on their way. Once a file and all earlier ones are durable, it saves a checkpoint.
    """

    def __init__(
        self,
        kv: KV,
        archive: Archive,
        backup: Manifest,
        writer: BackupWriter,
        memory: BackupMemory,
        save: Callable[[BackupCheckpoint, int], Awaitable[None]] | None = None,
    ) -> None:
        self._snapshot = kv.snapshot(Timestamp(backup.at))
        self._archive = archive
        self._backup = backup
        self._writer = writer
        self._memory = memory
        self._save = save
        self._checkpoint_number = self._first_file = 0
        self._uploads: deque[_Upload] = deque()
        self._changes = ChangedRanges({})

    async def run(
        self, known: Collection[IndexLocation], ranges: Ranges, saved: list[BackupCheckpoint]
    ) -> None:
        """Copy the data that the saved checkpoints do not cover. `known` lists the indexes in the base backup."""
        with self._discarding_uploads():
            await self._copy(known, ranges, saved)

    async def run_increment(self, known: KnownCatalog, changed: Sequence[Span], ranges: Ranges) -> SystemRows:
        """Copy an increment of a continuous schedule, and return its changes of the catalog.

        `changed` has the part of each range that may have changed. These are read as a whole, so that the cost does not
        depend on the number of indexes in them (rule J17).
        """
        backup = self._backup
        rows = SystemRows(known)
        self._changes = ChangedRanges(known.indexes)
        with self._discarding_uploads():
            self._memory.count_reads(READ_BYTES)
            await self._copy_catalog(rows)
            await self._copy_configuration()
            self._memory.count_reads(-READ_BYTES)
            await self._write_file()
            backup.whole = [index for index in rows.indexes() if not self._changes.includes(index)]
            parts = [
                Part(Position(CHANGES, start), end, -number) for number, (start, end) in enumerate(changed)
            ]
            await self._copy_parts(
                Backlog(parts + await divide(backup.whole, ranges), Position(), []), {CHANGES}
            )
        backup.continued = sorted(self._changes.changed_indexes)
        return rows

    @contextmanager
    def _discarding_uploads(self) -> Iterator[None]:
        try:
            yield
        finally:
            for upload in self._uploads:
                discard(upload.writing)

    async def _copy(
        self, known: Collection[IndexLocation], ranges: Ranges, saved: list[BackupCheckpoint]
    ) -> None:
        backup = self._backup
        last = await self._resume(saved) if saved else BackupCheckpoint([], Position())
        self._memory.count_reads(READ_BYTES)
        rows = SystemRows(KnownCatalog(), backup.target, has_large_objects=backup.has_large_objects)
        await self._copy_catalog(rows, is_copied_before=bool(saved))
        indexes = rows.indexes()
        if not saved:
            await self._copy_configuration()
        self._memory.count_reads(-READ_BYTES)
        if not saved:
            await self._write_file()
            await self._checkpoint(last.position, last.gaps)
        backup.continued = [index for index in indexes if index in known]
        backup.whole = [index for index in indexes if index not in known]
        backlog = Backlog(await divide(indexes, ranges), last.position, last.gaps)
        await self._copy_parts(backlog, known)
        await self._checkpoint(backlog.position, backlog.gaps())

    async def _resume(self, saved: list[BackupCheckpoint]) -> BackupCheckpoint:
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
        return saved[-1]

    async def _copy_parts(self, backlog: Backlog, known: Collection[IndexLocation]) -> None:
        progress = self._archive.progress
        progress.parts_done = backlog.done_count
        progress.parts_total = backlog.done_count + len(backlog.parts)
        read = partial(self._read_page, known)
        with closing(Readers(backlog, read, self._memory)) as readers:
            while backlog.parts:
                self._add_page(await readers.next_page())
                progress.parts_done = backlog.done_count
                readers.begin_reads()  # They go on while the file is written.
                if self._is_file_full():
                    await self._begin_upload(backlog.position, backlog.gaps())
                while self._uploads and (self._uploads[0].writing.done() or not self._has_room_for_file()):
                    await self._finish_upload_with_checkpoint()
        while self._uploads:
            await self._finish_upload_with_checkpoint()
        await self._write_file()

    async def _read_page(self, known: Collection[IndexLocation], start: Position, end: bytes) -> HistoryPage:
        period = Period(self._backup.since, start.index not in known, start.first_at)
        page = await self._snapshot.history_page(start.key, end, period)
        return self._changes.skip_unknown(page, end) if start.index == CHANGES else page

    def _add_page(self, page: Page) -> None:
        if page.versions and page.reached.index == CHANGES:
            for index, versions in self._changes.by_index(page.versions):
                self._add(index, versions)
        elif page.versions:
            self._add(page.reached.index, page.versions)

    def _add(self, index: IndexLocation, versions: bytes) -> None:
        self._writer.add(index, versions)
        self._count_files()

    def _count_files(self) -> None:
        self._memory.count_files(
            self._writer.pending_bytes, sum(upload.file.size for upload in self._uploads)
        )

    def _is_file_full(self) -> bool:
        return self._writer.pending_bytes >= self._memory.file_bytes_max

    def _has_room_for_file(self) -> bool:
        """Return whether the next file may be filled beside those that are being written."""
        return len(self._uploads) < FILES_AT_ONCE and self._memory.has_room_for_read()

    async def _begin_upload(self, position: Position, gaps: list[Gap]) -> None:
        self._uploads.append(_Upload(*await self._writer.end_file(), position, gaps))
        self._count_files()

    async def _finish_upload(self) -> _Upload:
        """Wait for the oldest upload, and add its file to the manifest."""
        await self._uploads[0].writing
        upload = self._uploads.popleft()
        self._backup.files.append(upload.file)
        self._archive.progress.bytes_done += upload.file.size
        self._count_files()
        return upload

    async def _finish_upload_with_checkpoint(self) -> None:
        upload = await self._finish_upload()
        await self._checkpoint(upload.position, upload.gaps)

    async def _write_file(self) -> None:
        """Write the added pages at once. No other upload may be under way."""
        if self._writer.pending_bytes:
            await self._begin_upload(Position(), [])
            await self._finish_upload()

    async def _checkpoint(self, position: Position, gaps: list[Gap]) -> None:
        """Save a checkpoint from which the copy can resume, with the files in the manifest.

        The same checkpoint row is overwritten until it lists `CHECKPOINT_FILES` files, and then a new one is begun.
        """
        if self._save is None:
            return
        files = self._backup.files[self._first_file :]
        await self._save(BackupCheckpoint(files, position, gaps), self._checkpoint_number)
        if len(files) >= CHECKPOINT_FILES:
            self._checkpoint_number = self._checkpoint_number + 1
            self._first_file = len(self._backup.files)

    async def _copy_configuration(self) -> None:
        key = await self._archive.key_for(self._backup.name, self._backup.encryption)
        period = Period(self._backup.since, self._backup.has_whole_catalog)
        async for page in configuration_pages(
            self._snapshot, period, key, has_schedules=self._backup.has_configuration
        ):
            self._add(CATALOG_INDEX, page)
            if self._is_file_full():
                await self._write_file()

    async def _copy_catalog(self, rows: SystemRows, *, is_copied_before: bool = False) -> None:
        period = Period(self._backup.since, self._backup.has_whole_catalog)
        async for versions in rows.pages(self._snapshot, period):
            if versions and not is_copied_before:
                self._add(CATALOG_INDEX, msgspec.msgpack.encode(versions))
                if self._is_file_full():
                    await self._write_file()
