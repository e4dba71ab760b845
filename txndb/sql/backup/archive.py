"""The files of backups, format 1.

    NAME.manifest       written last: without it there is no backup
    NAME/000000.data    pages of versions (`txndb.storage.history`), each with the index that it is of
    NAME/done           empty, written after the manifest: it tells a lost manifest from a backup that failed

A name begins with the backup's time. A manifest is JSON behind a line with its SHA-256, and has that of each file. A
file is a msgpack list of pages, compressed by zlib. No file is ever changed.
"""

from __future__ import annotations

import hashlib
import re
import zlib
from collections.abc import AsyncIterator, Callable, Collection, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, Protocol, TypeVar

import msgspec

from txndb.errors import SqlError, sql_error
from txndb.sql.catalog.activity import CopyProgress
from txndb.storage.history import Version

T = TypeVar("T")
FORMAT: Final = 1
FILE_BYTES: Final = 8 * 1024 * 1024
"""The size is measured before compression."""
_MANIFEST: Final = ".manifest"
_DONE: Final = "/done"
_NAME: Final = re.compile(r"\d{8}T\d{6}\.\d{6}Z-[0-9a-f]{8}")

Index = tuple[int, int]
"""The ids of a table and of one of its indexes."""
CATALOG_INDEX: Final = (0, 0)
"""This pseudo-index marks the pages that hold descriptors and counters."""

decode_page: Final = msgspec.msgpack.Decoder(list[Version]).decode
_decode_file: Final = msgspec.msgpack.Decoder(list[tuple[Index, bytes]]).decode


class Location(Protocol):
    """A backup location is a directory or a bucket prefix. It raises 58P01 for a missing file, 53100 and 58030."""

    address: str
    """The canonical form of the address."""

    async def names(self) -> list[str]:
        """List the top-level files and directories."""

    async def read(self, name: str) -> bytes:
        """Read a whole file."""

    async def write(self, name: str, data: bytes) -> None:
        """Write a new file atomically and durably."""

    async def run_blocking(self, work: Callable[[], T]) -> T:
        """Run `work` outside the node's event loop."""


class DataFile(msgspec.Struct, frozen=True):
    """One file, and the indexes that have pages in it."""

    size: int
    sha256: str
    indexes: list[Index]


class BackupTarget(msgspec.Struct, frozen=True):
    """The ids of the backed-up objects. `databases` contain `tables`, if any; both empty means the whole cluster."""

    text: str = "CLUSTER"
    databases: tuple[int, ...] = ()
    tables: tuple[int, ...] = ()


class Manifest(msgspec.Struct, kw_only=True):
    """A backup's metadata. With its bases it restores any time from `since` to `at` (equal in a full backup)."""

    format: int = FORMAT
    cluster_version: int
    cluster: str
    name: str
    base: str
    """The name of the backup that this incremental backup builds on."""
    target: BackupTarget
    since: int
    at: int
    whole: list[Index] = []
    """The indexes for which the backup has the rows at `since` as well as the changes."""
    continued: list[Index] = []
    """The indexes for which the backup has only the changes."""
    files: list[DataFile] = []

    def file_name(self, number: int) -> str:
        return f"{self.name}/{number:06d}.data"


def _checksum(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()


class BadFileError(SqlError):
    """A backup file is missing or damaged. An unreachable file does not count, because it may be intact."""


class LocationUnreachableError(SqlError):
    """A location's server has not answered at all since the location was opened."""


def _damaged(name: str) -> BadFileError:
    return BadFileError("58030", f'backup file "{name}" is damaged: its checksum does not match')


def _unpack(name: str, data: bytes, checksum: str) -> list[tuple[Index, bytes]]:
    if _checksum(data) != checksum:
        raise _damaged(name)
    return _decode_file(zlib.decompress(data))


class Archive:
    """The backups at one location."""

    def __init__(self, location: Location, progress: CopyProgress) -> None:
        self.location = location
        self.progress = progress
        self.unfinished: list[str] = []
        """The directories with neither a manifest nor a `done` file."""
        self.faults: dict[str, SqlError] = {}
        """The reason why each skipped backup was skipped, by name."""

    async def names(self) -> list[str]:
        """List the completed backups, oldest first. Some may have lost their manifest since."""
        top = await self.location.names()
        found = {name.removesuffix(_MANIFEST) for name in top if name.endswith(_MANIFEST)}
        for name in top:
            if name not in found and _NAME.fullmatch(name):
                with suppress(BadFileError):
                    await self._read(name + _DONE)
                    found.add(name)
        self.unfinished = sorted(name for name in top if name not in found and _NAME.fullmatch(name))
        return sorted(found)

    async def intact(self, names: Sequence[str]) -> AsyncIterator[Manifest]:
        """Yield the readable manifests, and record the errors of the others in `faults`."""
        for name in names:
            try:
                yield await self.manifest(name)
            except BadFileError as error:
                self.faults[name] = error

    async def is_restorable(self, last: Manifest) -> bool:
        """Whether all manifests that this backup builds on can be read."""
        try:
            await self.chain(last)
        except BadFileError as error:
            self.faults[last.name] = error
            return False
        return True

    async def note_broken_chains(self, backups: Sequence[Manifest]) -> None:
        """Add to `faults` the increments that build on a manifest that cannot be read. The oldest comes first."""
        listed = {backup.name for backup in backups}
        for backup in backups:
            if backup.base in self.faults:
                self.faults[backup.name] = self.faults[backup.base]
            elif backup.base and backup.base not in listed:
                await self.is_restorable(backup)

    async def _read(self, name: str) -> bytes:
        try:
            return await self.location.read(name)
        except SqlError as error:
            if error.code != "58P01":
                raise
            raise BadFileError(error.code, error.message) from None

    async def manifest(self, name: str) -> Manifest:
        checksum, _, text = (await self._read(name + _MANIFEST)).partition(b"\n")
        if checksum != _checksum(text).encode():
            raise _damaged(name + _MANIFEST)
        if msgspec.json.decode(text)["format"] > FORMAT:
            raise sql_error("0A000", f'backup "{name}" was written by a later release of txndb')
        return msgspec.json.decode(text, type=Manifest)

    async def chain(self, last: Manifest) -> list[Manifest]:
        """Return the full backup and its incremental backups up to `last`."""
        found = [last]
        while found[-1].base:
            found.append(await self.manifest(found[-1].base))
        return found[::-1]

    async def pages(self, backup: Manifest, indexes: Collection[Index]) -> AsyncIterator[tuple[Index, bytes]]:
        """Yield the pages of the given indexes in order."""
        for number, file in enumerate(backup.files):
            if any(index in indexes for index in file.indexes):
                name = backup.file_name(number)
                data = await self._read(name)
                for index, page in await self.location.run_blocking(
                    partial(_unpack, name, data, file.sha256)
                ):
                    if index in indexes:
                        yield index, page
                self.progress.bytes_done += file.size

    async def verify(self, backups: list[Manifest]) -> None:
        """Read all files, and raise for the first that is missing or damaged, including a skipped manifest."""
        for error in self.faults.values():
            raise error
        self.progress.bytes_total = sum(file.size for backup in backups for file in backup.files)
        for backup in backups:
            async for _, page in self.pages(backup, {CATALOG_INDEX, *backup.whole, *backup.continued}):
                await self.location.run_blocking(partial(decode_page, page))


class BackupWriter:
    """Writes the files of one backup."""

    def __init__(self, archive: Archive, backup: Manifest) -> None:
        self._archive = archive
        self._backup = backup
        self._pages: list[tuple[Index, bytes]] = []
        self._size = 0

    async def add(self, index: Index, page: bytes) -> None:
        self._pages.append((index, page))
        self._size += len(page)
        if self._size >= FILE_BYTES:
            await self.end_file()

    async def end_file(self) -> None:
        pages, self._pages, self._size = self._pages, [], 0
        if not pages:
            return
        location, files = self._archive.location, self._backup.files
        data = await location.run_blocking(lambda: zlib.compress(msgspec.msgpack.encode(pages), 1))
        await location.write(self._backup.file_name(len(files)), data)
        checksum = await location.run_blocking(partial(_checksum, data))
        files.append(DataFile(len(data), checksum, sorted({index for index, _ in pages})))
        self._archive.progress.bytes_done += len(data)

    async def finish(self) -> None:
        """Write the manifest, which makes the backup exist."""
        await self.end_file()
        text = msgspec.json.encode(self._backup)
        await self._archive.location.write(
            self._backup.name + _MANIFEST, _checksum(text).encode() + b"\n" + text
        )
        with suppress(SqlError):  # the backup is complete without it
            await self._archive.location.write(self._backup.name + _DONE, b"")
