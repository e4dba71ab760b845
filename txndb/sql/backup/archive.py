"""Reading and writing the files of backups, in formats 1 to 3.

    NAME/started        written first; a node may take over the backup's job only if it can read this file
    NAME/000000.data    pages of MVCC versions (`txndb.storage.history`), each tagged with its index
    NAME/000001-2.data  a data file that the job's second run wrote, after an interruption
    NAME.manifest       the metadata; the backup exists only once this is written
    NAME/done           written after the manifest, to tell a lost manifest from a backup that failed

NAME begins with the backup's time. A manifest is JSON, preceded by a line with its SHA-256, and it lists the SHA-256 of
each data file. A data file is a msgpack list of pages, compressed in zlib's format, and is never changed. Pages of
different key spans may alternate, but the versions of one key are consecutive, even across files (rule J10).

The file `done` repeats the name of the backup's base after a line with its SHA-256, so that retention knows what a
backup with an unreadable manifest needs. Releases before 0.22 leave it empty, and only look whether it exists.

Format 2 adds the files of later runs, and encryption (`txndb.sql.backup.encryption`). An encrypted manifest is wrapped
in an `Envelope`, and checksums are those of the encrypted bytes. A backup that needs neither feature has format 1.

Format 3 is that of continuous schedules, whose backups are linked by time (`txndb.sql.backup.links`). Their increments
hold only the changes of the catalog, have neither `started` nor `done`, and keep small data files inside the manifest.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Collection, Iterable, Sequence
from contextlib import aclosing, suppress
from functools import partial
from typing import Any, Final, Protocol, TypeVar

import msgspec
from isal import isal_zlib

from txndb.encoding.locations import IndexLocation
from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.ids import Timestamp, physical_us
from txndb.sql.backup.encryption import NONCE_BYTES, BackupKey, Derivation, Keyring, OtherClusterKeyError
from txndb.sql.backup.links import (
    NAME,
    HistoryName,
    Link,
    bases_of,
    is_increment_name,
    links_among,
    path_back,
    reach,
)
from txndb.sql.catalog.activity import CopyProgress
from txndb.storage.history import Version

T = TypeVar("T")
FORMAT: Final = 3
_ENCRYPTED_FORMAT: Final = 2
MANIFEST: Final = ".manifest"
DONE: Final = "/done"
STARTED: Final = "/started"
COMPRESSION_LEVEL: Final = 2
FILES_AT_ONCE: Final = 3
"""This many data files are written or read at the same time, which hides the latency of an object store."""
MANIFESTS_AT_ONCE: Final = 16
DOWNLOADED_AHEAD_BYTES_MAX: Final = 16 * 1024 * 1024
"""Larger files are read one at a time, to save memory."""
INLINE_BYTES_MAX = 512 * 1024
"""A continuous schedule's increment keeps this much data, before compression, inside its manifest."""
_PACKED_AT_ONCE_BYTES: Final = 32 * 1024
"""Less data than this is packed or unpacked in less time than it takes to hand it to another thread."""
LISTINGS_MAX: Final = 4
"""A listing is not atomic, so it may miss both a merged increment and its parts. The increments of a time are merged
three times, so a link that this many listings lack is really missing.
"""

CATALOG_INDEX: Final = IndexLocation(0, 0)
"""This pseudo-index marks the pages that hold descriptors, counters and the cluster's configuration."""

decode_page: Final = msgspec.msgpack.Decoder(list[Version]).decode
_decode_file: Final = msgspec.msgpack.Decoder(list[tuple[IndexLocation, bytes]]).decode

Pages = list[tuple[IndexLocation, bytes]]
LARGE_OBJECTS_SINCE: Final = 16
"""The first cluster version whose backups include large objects."""
CONFIGURATION_SINCE: Final = 19
"""The first cluster version whose backups include the cluster's zones, settings and schedules."""


class Location(Protocol):
    """A place where backups are stored: a directory, or a prefix in a bucket.

    Its methods raise 58P01 for a missing file, 53100 for a full disk and 58030 for other I/O errors. Among those,
    `RefusedFileError` concerns only the file that was read.
    """

    address: str
    """The canonical form of the address."""

    async def names(self, directory: str = "") -> list[str]:
        """List the files and directories in a directory, or at the top level."""

    async def names_after(self, start: str) -> list[str]:
        """List the files at the top level whose names sort after `start`. It may list directories too."""

    async def read(self, name: str) -> bytes:
        """Read a whole file."""

    async def write(self, name: str, data: bytes) -> None:
        """Write a new file atomically and durably."""

    async def delete(self, name: str) -> None:
        """Delete a file if it exists."""

    async def remove_directory(self, name: str) -> None:
        """Remove a directory if it is empty and the location allows that. Most object stores have none to remove."""

    async def run_blocking(self, work: Callable[[], T]) -> T:
        """Run `work` outside the node's event loop."""


class DataFile(msgspec.Struct, frozen=True, omit_defaults=True):
    """A manifest's entry for one data file: its size, its checksum and the indexes whose data it holds."""

    size: int
    sha256: str
    indexes: list[IndexLocation]
    run: int = 1
    """Which run of the backup job wrote the file. The number is part of the file's name, so that a stale run cannot
    overwrite a later run's files (rule J3).
    """
    page_bytes: int = 0
    """In a continuous schedule's increment, the size before compression."""
    content: bytes = b""
    """The file itself, if it is kept inside the manifest. It is then encrypted only as part of that."""


class BackupTarget(msgspec.Struct, frozen=True):
    """The objects that a backup covers, by id.

    A backup of tables lists them in `tables`, and their databases in `databases`. If both are empty, it covers the
    whole cluster.
    """

    text: str = "CLUSTER"
    databases: tuple[int, ...] = ()
    tables: tuple[int, ...] = ()


class History(msgspec.Struct, frozen=True):
    """Identifies the history of the cluster in which a backup was taken (`txndb.sql.backup.history`)."""

    recovered_us: int = 0
    """The time of the latest forced recovery, if there was one."""
    mark: bytes = b""
    """The random mark that the cluster held at `marked_ts`, if any."""
    marked_ts: int = 0


class ChainSummary(msgspec.Struct, frozen=True):
    """Describes the backups that an incremental one builds on (`txndb.sql.backup.chains`)."""

    full: str
    digest: str
    """The checksum of their names."""
    bypassed: tuple[str, ...]
    """The backups that lie between them by name, and are not in the chain."""


class Manifest(msgspec.Struct, kw_only=True):
    """A backup's metadata.

    Together with the backups that it builds on, it can restore any timestamp from `since` to `at`. In a full backup the
    two are equal.
    """

    format: int = 1
    cluster_version: int
    cluster: str
    name: str
    base: str
    """The name of the backup that this incremental backup builds on. A continuous schedule leaves it empty."""
    target: BackupTarget
    since: int
    at: int
    whole: list[IndexLocation] = []
    """The indexes that are copied in full: their rows as of `since`, and all changes after that."""
    continued: list[IndexLocation] = []
    """The indexes that the base backup already has, so that only their changes after `since` are copied. A continuous
    schedule lists only those that have changed.
    """
    files: list[DataFile] = []
    encryption: Derivation | None = None
    schedule: int = 0
    """The id of the schedule that took the backup, if one did."""
    time_offset_us: int = 0
    """How far `at` and the backup's name are ahead of wall time (rule T9)."""
    time_offset_changed_us: int = 0
    """The wall time since which that offset applied, or 0 if the cluster has never had one."""
    history: History = History()
    earlier: ChainSummary | None = None
    """None in a full backup, and before release 0.23."""
    is_last: bool = False
    """Whether the cluster was demoted at `at`, so that its history has no later change (rule J23)."""
    is_continuous: bool = False
    """Whether this is an increment or a full backup of a continuous schedule (rule J17)."""
    is_first: bool = False
    """Whether this is the increment with which a continuous schedule began, or began again after a gap."""
    standby_position_us: int | None = None
    """If the cluster followed another at `at`, the wall time through which its data was complete."""

    @property
    def is_full(self) -> bool:
        return self.since == self.at

    @property
    def link(self) -> Link:
        return Link(self.at, self.since, self.history_name.tag, self.name)

    @property
    def page_bytes(self) -> int:
        """The size of a continuous schedule's increment before compression."""
        return sum(file.page_bytes for file in self.files)

    @property
    def history_name(self) -> HistoryName:
        return HistoryName(self.cluster, self.history.recovered_us)

    @property
    def has_whole_catalog(self) -> bool:
        """Whether the backup holds all system rows as of `since`, and not only their changes."""
        return self.is_full or not self.is_continuous

    @property
    def wall_times_us(self) -> tuple[int, int]:
        """The first and the last wall time that the backup can restore."""
        since_us, at_us = (physical_us(Timestamp(at)) - self.time_offset_us for at in (self.since, self.at))
        return min(max(since_us, self.time_offset_changed_us), at_us), at_us

    def file_name(self, number: int, run: int) -> str:
        return f"{self.name}/{number:06d}{f'-{run}' if run > 1 else ''}.data"

    @property
    def has_large_objects(self) -> bool:
        """Whether the backup includes the hidden index with the large objects of each of its databases."""
        return self.cluster_version >= LARGE_OBJECTS_SINCE and not self.target.tables

    @property
    def has_configuration(self) -> bool:
        """Whether the backup includes the cluster's zones, settings and schedules."""
        return self.cluster_version >= CONFIGURATION_SINCE and not self.target.databases

    @property
    def file_names(self) -> list[str]:
        return [self.file_name(number, file.run) for number, file in enumerate(self.files)]

    @property
    def started_text(self) -> bytes:
        return f"cluster {self.cluster}, schedule {self.schedule}\n".encode()


class _Versioned(msgspec.Struct):
    """What the manifests of all formats have in common."""

    format: int


class Envelope(msgspec.Struct):
    """The wrapper of an encrypted manifest. An unencrypted manifest also decodes as one, without a `ciphertext`."""

    format: int
    encryption: Derivation | None = None
    ciphertext: bytes = b""


def _checksum(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()


def _with_checksum(text: bytes) -> bytes:
    return _checksum(text).encode() + b"\n" + text


def _checked(name: str, data: bytes) -> bytes:
    """Undo `_with_checksum` for the content of the file `name`."""
    checksum, _, text = data.partition(b"\n")
    if checksum != _checksum(text).encode():
        raise _damaged(name)
    return text


class BadFileError(SqlError):
    """A backup file is missing, damaged or refused. A location that fails as a whole raises other errors."""


class RefusedFileError(BadFileError):
    """A file may be intact, but cannot be read now: for example, it is archived, or its permissions forbid it."""


class CredentialsError(SqlError):
    """The node has no credentials that a location's store accepts."""

    worked_before = False
    """Whether a request has succeeded since the location was opened, which means that the credentials have expired."""


class LocationUnreachableError(SqlError):
    """A location's server has not answered at all since the location was opened."""


def _damaged(name: str) -> BadFileError:
    return BadFileError(SqlState.IO_ERROR, f'backup file "{name}" is damaged: its checksum does not match')


def _pack(name: str, pages: Pages, key: BackupKey | None, nonce: bytes) -> tuple[bytes, str]:
    """Return the content of a data file, and its checksum."""
    data = isal_zlib.compress(msgspec.msgpack.encode(pages), COMPRESSION_LEVEL)
    if key is not None:
        data = key.encrypt(name, data, nonce)
    return data, _checksum(data)


def _unpack(name: str, data: bytes, checksum: str, key: BackupKey | None) -> Pages:
    if _checksum(data) != checksum:
        raise _damaged(name)
    return _decode_file(isal_zlib.decompress(key.decrypt(name, data) if key else data))


def no_base_error(name: str) -> BadFileError:
    return BadFileError(
        SqlState.UNDEFINED_FILE,
        f'no complete full backup leads to backup "{name}"',
        detail="The schedule's full backup has not finished, or a backup in between is missing.",
    )


async def _done() -> None:
    """Stand for the upload of a file that is kept inside its manifest."""


def discard(task: asyncio.Task[Any]) -> None:
    """Cancel a task whose result or error nobody needs any more."""
    if not task.cancel() and not task.cancelled():
        task.exception()


def _periods_from(links: list[Link], starts: list[int]) -> list[tuple[int, int]]:
    """Return the periods that the links cover without a gap from any of the sorted `starts`."""
    periods: list[tuple[int, int]] = []
    for start in starts:
        if not periods or periods[-1][1] < start:
            periods.append((start, reach(links, start)))
    return periods


class Archive:
    """The backups at one location."""

    def __init__(self, location: Location, progress: CopyProgress, keyring: Keyring) -> None:
        self.location = location
        self.keyring = keyring
        self.progress = progress
        self.listed: list[str] = []
        """The names of the backups whose manifests the latest listing has shown, oldest first."""
        self.unfinished: list[str] = []
        """The names of backups that are still running or have failed: directories with neither a manifest nor a `done`
        file.
        """
        self.emptied: list[str] = []
        """The directories without any file, which some stores keep after a backup has been deleted."""
        self.leftovers: list[str] = []
        """The directories of a continuous schedule's increments that have no manifest, or none yet."""
        self.faults: dict[str, SqlError] = {}
        """The backups that were skipped as missing, damaged or refused, by name, each with its error."""

    def reopened(self) -> Archive:
        """Return another archive at the same location, with its own listing, faults and progress."""
        return Archive(self.location, CopyProgress(self.progress.phase), self.keyring)

    async def names(self, *, finds_all_lost: bool = True) -> list[str]:
        """List the completed backups, oldest first. Some may have lost their manifest since.

        Each directory without a manifest costs a request. Without `finds_all_lost`, only those after the last manifest
        are examined.
        """
        top = await self.location.names()
        found = {name.removesuffix(MANIFEST) for name in top if name.endswith(MANIFEST)}
        self.listed = sorted(found)
        self.unfinished = []
        self.emptied = []
        after = "" if finds_all_lost else max(filter(NAME.fullmatch, found), default="")
        directories = sorted(name for name in top if name not in found and NAME.fullmatch(name))
        self.leftovers = list(filter(is_increment_name, directories))
        for name in directories:
            if name <= after or is_increment_name(name):
                continue
            files = await self.location.names(name)
            if DONE.removeprefix("/") in files:
                found.add(name)
            else:
                (self.unfinished if files else self.emptied).append(name)
        return sorted(found)

    async def recorded_base(self, name: str) -> str | None:
        """Return the base of a backup without reading its manifest: "" if it has none, and None if that is unknown."""
        try:
            return _checked(name + DONE, await self.read(name + DONE)).decode()
        except BadFileError:
            return None

    async def require_names(self, *, finds_all_lost: bool = True) -> list[str]:
        names = await self.names(finds_all_lost=finds_all_lost)
        if not names:
            raise sql_error(SqlState.UNDEFINED_FILE, f"there is no backup in {self.location.address}")
        return names

    async def key_for(self, name: str, derivation: Derivation | None) -> BackupKey | None:
        return await self.keyring.key_for(name, derivation, self.location.run_blocking)

    async def intact(self, names: Iterable[str]) -> AsyncIterator[Manifest]:
        """Yield the readable manifests, and record the errors of the others in `faults`."""
        for name in names:
            try:
                yield await self.manifest(name)
            except BadFileError as error:
                self.faults[name] = error

    async def manifests(
        self, names: Sequence[str], *, skips_other_keys: bool = False
    ) -> AsyncGenerator[tuple[str, Manifest | BadFileError], None]:
        """Yield each name with its manifest or its error, while the next ones are downloaded. They are decoded in turn,
        so that each key is derived once. `skips_other_keys` leaves out those that another cluster has encrypted.
        """
        reads: deque[asyncio.Task[bytes]] = deque()
        try:
            for at, name in enumerate(names):
                for ahead in names[at + len(reads) : at + MANIFESTS_AT_ONCE]:
                    reads.append(
                        asyncio.create_task(self.read(ahead + MANIFEST), name="download of a manifest")
                    )
                try:
                    yield name, await self._decode_manifest(name, await reads.popleft())
                except BadFileError as error:
                    yield name, error
                except OtherClusterKeyError:
                    if not skips_other_keys:
                        raise
        finally:
            for read in reads:
                discard(read)

    async def intact_at_once(self, names: Sequence[str], *, skips_other_keys: bool = False) -> list[Manifest]:
        """Like `intact`, but download several manifests at a time."""
        backups = []
        async for name, backup in self.manifests(names, skips_other_keys=skips_other_keys):
            if isinstance(backup, BadFileError):
                self.faults[name] = backup
            else:
                backups.append(backup)
        return backups

    async def was_deleted(self, name: str, error: SqlError) -> bool:
        """Return whether a file is missing because a merge or retention has deleted its increment since the listing."""
        if error.code != SqlState.UNDEFINED_FILE or not is_increment_name(name):
            return False
        return name + MANIFEST not in await self.location.names_after(name)

    async def survey(self) -> list[Manifest]:
        """Return the readable backups, oldest first, and record in `faults` those that cannot be restored.

        The increments that a continuous schedule has written before its first full backup restore nothing, and are
        left out.
        """
        read: dict[str, Manifest] = {}
        backups: list[Manifest] = []
        for _ in range(LISTINGS_MAX):
            self.faults.clear()
            names = await self.require_names()
            read |= {one.name: one for one in await self.intact_at_once([n for n in names if n not in read])}
            backups = [read[name] for name in names if name in read]
            leading = self._note_unreached(backups)
            backups = [backup for backup in backups if backup.name not in leading]
            if not any(map(is_increment_name, self.faults)):
                break
        await self._note_broken_chains(backups)
        return backups

    def _note_unreached(self, backups: list[Manifest], deleted: Collection[str] = ()) -> set[str]:
        """Record in `faults` each increment of a continuous schedule to which no usable full backup leads. Return the
        names of those that have never had one. `deleted` names increments that have been replaced since the listing.
        """
        first_names = {backup.name for backup in backups if backup.is_first}
        by_history: dict[str, list[Link]] = {}
        for link in links_among({*self.faults, *deleted, *(backup.name for backup in backups)}):
            by_history.setdefault(link.tag, []).append(link)
        leading: set[str] = set()
        for links in by_history.values():
            usable = [link for link in links if link.name not in self.faults]
            restorable = _periods_from(usable, [link.at for link in usable if link.is_full])
            begun = _periods_from(usable, [link.since for link in usable if link.name in first_names])
            cause: SqlError | None = None
            for link in links:
                cause = self.faults.get(link.name, cause)
                if any(start < link.at <= end or link.is_full for start, end in restorable):
                    cause = self.faults.get(link.name)
                elif cause is None and any(start < link.at <= end for start, end in begun):
                    leading.add(link.name)
                elif link.name not in deleted:
                    self.faults.setdefault(link.name, cause or no_base_error(link.name))
        if (
            backups
            and backups[-1].name in leading
            and not any(backup.is_full and backup.at == backups[-1].at for backup in backups)
        ):
            self.faults[backups[-1].name] = no_base_error(backups[-1].name)
        return leading

    async def restorable_chain(self, last: Manifest) -> list[Manifest]:
        """Like `chain`, but if a manifest is unreadable, record those after it in `faults`, and return nothing."""
        backups: list[Manifest] = []
        try:
            async for backup in self._back_to_full(last):
                backups.append(backup)
        except BadFileError as error:
            self.faults |= {backup.name: error for backup in backups}
            return []
        return backups[::-1]

    async def _note_broken_chains(self, backups: Sequence[Manifest]) -> None:
        """Record in `faults` each incremental backup that depends on an unreadable manifest. `backups` must be sorted
        oldest first.
        """
        listed = {backup.name for backup in backups}
        for backup in backups:
            if backup.base in self.faults:
                self.faults[backup.name] = self.faults[backup.base]
            elif backup.base and backup.base not in listed:
                await self.restorable_chain(backup)

    async def read(self, name: str) -> bytes:
        try:
            return await self.location.read(name)
        except SqlError as error:
            if error.code != SqlState.UNDEFINED_FILE:
                raise
            raise BadFileError(error.code, error.message) from None

    async def manifest(self, name: str) -> Manifest:
        return await self._decode_manifest(name, await self.read(name + MANIFEST))

    async def _decode_manifest(self, name: str, data: bytes) -> Manifest:
        text = _checked(name + MANIFEST, data)
        if msgspec.json.decode(text, type=_Versioned).format > FORMAT:
            raise sql_error(
                SqlState.FEATURE_NOT_SUPPORTED, f'backup "{name}" was written by a later release of txndb'
            )
        envelope = msgspec.json.decode(text, type=Envelope)
        if (key := await self.key_for(name, envelope.encryption)) is not None:
            text = key.decrypt(name + MANIFEST, envelope.ciphertext)
        return msgspec.json.decode(text, type=Manifest)

    async def chain(self, last: Manifest, at: int | None = None) -> list[Manifest]:
        """Return a full backup and the increments that lead from it to `at`, a time that `last` covers, or its end."""
        if last.has_whole_catalog:
            return [backup async for backup in self._back_to_full(last)][::-1]
        read = {last.name: last}
        errors: dict[str, BadFileError] = {}
        end = last.at if at is None else at
        fruitless_count = 0
        while fruitless_count < LISTINGS_MAX:
            await self.names(finds_all_lost=False)
            links = links_among({last.name, *self.listed}.difference(errors), last.history_name)
            if not (bases := bases_of(links, end)):
                fruitless_count += 1
                continue
            names = [link.name for link in (bases[0], *path_back(links, bases[0].at, end))]
            async for name, backup in self.manifests([name for name in names if name not in read]):
                if isinstance(backup, BadFileError):
                    errors[name] = backup
                else:
                    read[name] = backup
            if all(name in read for name in names):
                return [read[name] for name in names]
        raise next((errors[name] for name in self.listed if name in errors), no_base_error(last.name))

    async def _back_to_full(self, backup: Manifest) -> AsyncIterator[Manifest]:
        yield backup
        while backup.base:
            backup = await self.manifest(backup.base)
            yield backup

    async def pages(
        self, backup: Manifest, indexes: Collection[IndexLocation]
    ) -> AsyncIterator[tuple[IndexLocation, bytes]]:
        """Yield the pages of the given indexes in order."""
        numbers = [
            n for n, file in enumerate(backup.files) if any(index in indexes for index in file.indexes)
        ]
        async with aclosing(self.files(backup, numbers)) as files:
            async for _, pages in files:
                for pair in pages:
                    if pair[0] in indexes:
                        yield pair

    async def files(
        self, backup: Manifest, numbers: Sequence[int]
    ) -> AsyncGenerator[tuple[int, Pages], None]:
        """Yield the numbers and the pages of some data files in order, while the next ones are downloaded."""
        key = await self.key_for(backup.name, backup.encryption) if numbers else None
        stored = [(number, backup.files[number]) for number in numbers]
        unread = deque(backup.file_name(number, file.run) for number, file in stored if not file.content)
        reads: deque[asyncio.Task[bytes]] = deque()
        try:
            for number, file in stored:
                count = FILES_AT_ONCE if file.size <= DOWNLOADED_AHEAD_BYTES_MAX else 1
                while unread and len(reads) < count:
                    download = self.read(unread.popleft())
                    reads.append(asyncio.create_task(download, name="download of a backup file"))
                data = file.content or await reads.popleft()
                name = backup.file_name(number, file.run)
                unpack = partial(_unpack, name, data, file.sha256, None if file.content else key)
                is_small = 0 < file.page_bytes <= _PACKED_AT_ONCE_BYTES
                pages = unpack() if is_small else await self.location.run_blocking(unpack)
                self.progress.bytes_done += file.size
                yield number, pages
        finally:
            for read in reads:
                discard(read)

    async def verify(self, backups: list[Manifest]) -> None:
        """Read all files of `backups`, which are sorted oldest first, and record in `faults` those that cannot be used.

        Then raise an error if any file is missing or damaged, or if the latest backup cannot be used. An older backup
        whose files are only refused, as after they were archived, is no reason to fail.
        """
        self._begin_verification(backups)
        deleted = set()
        for backup in backups:
            try:
                await self._verify_backup(backup)
            except BadFileError as error:
                if await self.was_deleted(backup.name, error):
                    deleted.add(backup.name)
                elif backup.name not in self.faults or not isinstance(error, RefusedFileError):
                    self.faults[backup.name] = error
            if backup.base in self.faults:
                self.faults.setdefault(backup.name, self.faults[backup.base])
        self._note_unreached([backup for backup in backups if backup.name not in deleted], deleted)
        latest = max([*self.faults, *(backup.name for backup in backups)])
        for name, fault in self.faults.items():
            if name == latest or not isinstance(fault, RefusedFileError):
                raise fault

    async def verify_files(self, backups: list[Manifest]) -> None:
        """Read all files of `backups`, and raise an error for the first that is missing, damaged or refused."""
        self._begin_verification(backups)
        for backup in backups:
            await self._verify_backup(backup)

    def _begin_verification(self, backups: list[Manifest]) -> None:
        self.progress.bytes_done = 0
        self.progress.bytes_total = sum(file.size for backup in backups for file in backup.files)

    async def _verify_backup(self, backup: Manifest) -> None:
        async for _, page in self.pages(backup, {CATALOG_INDEX, *backup.whole, *backup.continued}):
            await self.location.run_blocking(partial(decode_page, page))


class BackupWriter:
    """Writes the files of one run of a backup, and adds them to its manifest."""

    def __init__(
        self, archive: Archive, backup: Manifest, run: int, random_bytes: Callable[[int], bytes]
    ) -> None:
        self._archive = archive
        self._backup = backup
        self._run = run
        self._random_bytes = random_bytes
        self._file_count = 0
        self._inline_bytes = 0
        self.has_stored_files = False
        """Whether the upload of a data file has begun."""
        self._pages: Pages = []
        self.pending_bytes = 0

    def add(self, index: IndexLocation, page: bytes) -> None:
        self._pages.append((index, page))
        self.pending_bytes += len(page)

    async def end_file(self) -> tuple[DataFile, asyncio.Task[None]]:
        """Pack the added pages, and begin to upload them. The caller adds the files to the manifest, in order."""
        pages = self._pages
        page_bytes = 0 if self._backup.has_whole_catalog else self.pending_bytes
        self._pages = []
        self.pending_bytes = 0
        location = self._archive.location
        self._file_count = max(self._file_count, len(self._backup.files)) + 1
        name = self._backup.file_name(self._file_count - 1, self._run)
        is_inline = 0 < page_bytes <= INLINE_BYTES_MAX - self._inline_bytes
        self._inline_bytes += page_bytes * is_inline
        key = None if is_inline else await self._archive.key_for(self._backup.name, self._backup.encryption)
        pack = partial(_pack, name, pages, key, self._random_bytes(NONCE_BYTES) if key else b"")
        is_small = 0 < page_bytes <= _PACKED_AT_ONCE_BYTES
        data, checksum = pack() if is_small else await location.run_blocking(pack)
        indexes = sorted({index for index, _ in pages})
        file = DataFile(len(data), checksum, indexes, self._run, page_bytes, data if is_inline else b"")
        self.has_stored_files |= not is_inline
        upload = _done() if is_inline else location.write(name, data)
        return file, asyncio.create_task(upload, name="upload of a backup file")

    async def write_manifest(self) -> None:
        """Write the manifest, which makes the backup exist."""
        backup = self._backup
        location = self._archive.location
        if backup.is_continuous:
            backup.format = FORMAT
        elif backup.encryption or any(file.run > 1 for file in backup.files):
            backup.format = _ENCRYPTED_FORMAT
        name = backup.name + MANIFEST
        text = msgspec.json.encode(backup)
        if (key := await self._archive.key_for(backup.name, backup.encryption)) is not None:
            encrypt = partial(key.encrypt, name, text, self._random_bytes(NONCE_BYTES))
            text = msgspec.json.encode(
                Envelope(backup.format, backup.encryption, await location.run_blocking(encrypt))
            )
        await location.write(name, _with_checksum(text))
        if backup.has_whole_catalog:
            with suppress(SqlError):  # the backup is complete without it
                await location.write(backup.name + DONE, _with_checksum(backup.base.encode()))
