"""Merges the increments of a continuous schedule, so that its chain stays short (rule J17).

Time is divided into periods of three lengths. Once a period is over, the increments that end in it are merged, as far
as their size allows. A merged increment holds all versions of its parts, so every moment stays restorable.

Invariants:
1. Only increments that lead to the schedule's last one by exact links are merged. Others may be those of a copy of the
   cluster.
2. An increment is deleted only after one that covers all its time was read back, and the job's claim was then checked.
   Among equal increments all runs keep the same one, so two runs cannot delete each other's replacement.
3. An increment's manifest is deleted before its data files.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import aclosing, suppress
from functools import partial
from itertools import groupby, pairwise
from operator import itemgetter
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from txndb.encoding.locations import IndexLocation
from txndb.exceptions import SnapshotTooOldError, SqlError
from txndb.primitives.ids import Timestamp, make_timestamp, physical_us
from txndb.resources.limits import SCAN_PAGE_BYTES_MAX
from txndb.sql.backup.archive import (
    CATALOG_INDEX,
    Archive,
    BackupWriter,
    BadFileError,
    Manifest,
    Pages,
    RefusedFileError,
    decode_page,
)
from txndb.sql.backup.history import has_mark_of
from txndb.sql.backup.links import Link, link_name, links_among, name_prefix, path_back
from txndb.sql.backup.memory import BackupMemory
from txndb.sql.backup.retention import delete_files, delete_increment
from txndb.storage.history import PAIRS_MAX, Version
from txndb.txn.api import KV

PERIODS_US = (30_000_000, 480_000_000, 7_680_000_000)
"""Each is a multiple of the one before."""
DELAY_US = 10_000_000
"""A period is merged this long after its end, when a standby has read its increments."""
MERGED_BYTES_MAX = 4 * 1024 * 1024
"""The largest size of a merged increment before compression."""
LOOKBACK_US: Final = 26 * 3600 * 1_000_000
"""Older increments are left as they are, so that a new run need not read all manifests."""
LEFTOVER_US = 600_000_000
"""The files of a backup without a manifest are deleted once the schedule is this far past it."""
MERGE_COPIES: Final = 8
"""Decoded versions take several times the memory of their pages."""


class _Summary(NamedTuple):
    """What decides whether an increment can be merged with its neighbor."""

    page_bytes: int
    origin: tuple[int, int, int]

    @classmethod
    def of(cls, backup: Manifest) -> _Summary:
        return cls(backup.page_bytes, (backup.schedule, backup.time_offset_us, backup.time_offset_changed_us))


def merge_pages(parts: Sequence[Pages]) -> Pages:
    """Return the versions of consecutive increments, by index and key, and newest first (rule J10)."""
    by_index: dict[IndexLocation, list[bytes]] = {}
    for pages in reversed(parts):
        for index, page in pages:
            by_index.setdefault(index, []).append(page)
    return [(index, page) for index in sorted(by_index) for page in _merge_index(by_index[index])]


def _merge_index(pages: list[bytes]) -> Iterator[bytes]:
    versions = [version for page in pages for version in decode_page(page)]
    versions.sort(key=itemgetter(0))  # The order of each key's versions stays.
    merged: list[Version] = []
    size_bytes = last_at = 0
    last_key = b""
    for version in versions:
        key, at, value = version
        if key == last_key and at >= last_at:  # A whole copy repeats a version of an earlier part.
            continue
        if len(merged) == PAIRS_MAX or size_bytes >= SCAN_PAGE_BYTES_MAX:
            yield msgspec.msgpack.encode(merged)
            merged = []
            size_bytes = 0
        merged.append(version)
        size_bytes += len(key) + len(value or b"")
        last_key = key
        last_at = at
    if merged:
        yield msgspec.msgpack.encode(merged)


def _exact_path(links: list[Link], last: Link) -> list[Link]:
    """Return the increments that lead to `last` by exact links, oldest first."""
    path = path_back(links, 0, last.at)
    exact: list[Link] = []
    for link in reversed(path):
        if link.at != (exact[-1].since if exact else last.at):
            break
        exact.append(link)
    return exact[::-1]


def _groups(path: list[Link], full_times: set[int]) -> Iterator[list[Link]]:
    """Divide a path into the increments of each period that is over. No group reaches across a full backup."""
    closed_us = physical_us(Timestamp(path[-1].at)) - DELAY_US

    def period_of(link: Link) -> tuple[int, int]:
        at_us = physical_us(Timestamp(link.at))
        over = [length_us for length_us in PERIODS_US if at_us // length_us < closed_us // length_us]
        return (over[-1], at_us // over[-1]) if over else (0, at_us)

    for _, links in groupby(path, period_of):
        group: list[Link] = []
        for link in links:
            if group and link.since in full_times:
                yield group
                group = []
            group.append(link)
        yield group


class Merger:
    """The merges of one run of a continuous schedule. `fence` raises once that run must stop."""

    def __init__(
        self,
        kv: KV,
        archive: Archive,
        memory: BackupMemory,
        random_bytes: Callable[[int], bytes],
        fence: Callable[[], Awaitable[object]],
    ) -> None:
        self._kv = kv
        self.archive = archive
        self._memory = memory
        self._random_bytes = random_bytes
        self._fence = fence
        self._bytes_max = min(MERGED_BYTES_MAX, memory.spare_bytes // MERGE_COPIES)
        self._summaries: dict[str, _Summary] = {}
        self._is_deletable: dict[str, bool] = {}
        """For the increments beside the path that have been examined, whether they may be deleted once covered."""
        self._deletion_error: SqlError | None = None
        self.damaged: dict[str, BadFileError] = {}
        """The backups that have turned out to be unusable."""
        self.foreign: set[Link] = set()
        """The increments of this history that another cluster has written."""

    async def run(self, last: Manifest) -> None:
        """Merge what is due before `last`, and delete what is not needed, as the archive's latest listing shows it."""
        archive = self.archive
        listed = set(archive.listed)
        self._summaries = {name: kept for name, kept in self._summaries.items() if name in listed}
        self._is_deletable = {name: kept for name, kept in self._is_deletable.items() if name in listed}
        self._deletion_error = None
        prefix = name_prefix(last.at - make_timestamp(LOOKBACK_US))
        links = links_among((name for name in archive.listed if name > prefix), last.history_name)
        path = _exact_path([link for link in links if link.name not in self.damaged], last.link)
        if not path:
            return
        await self._deleting(self._delete_leftovers(last))
        await self._deleting(self._delete_covered(links, path))
        full_times = {link.at for link in (*links, *links_among(archive.unfinished)) if link.is_full}
        for group in _groups(path, full_times):
            if any(self._may_merge(*pair) for pair in pairwise(group)):
                await self._merge_group(group)
        if self._deletion_error is not None:
            raise self._deletion_error

    async def _deleting(self, work: Awaitable[None]) -> None:
        """Keep the error of a deletion for later, so that the chain stays short in a store that refuses those."""
        try:
            await work
        except SqlError as error:
            self._deletion_error = error

    def _may_merge(self, first: Link, second: Link) -> bool:
        known = [summary for link in (first, second) if (summary := self._summaries.get(link.name))]
        return self._fit_together(known)

    def _fit_together(self, summaries: list[_Summary]) -> bool:
        origins = {summary.origin for summary in summaries}
        return len(origins) <= 1 and sum(summary.page_bytes for summary in summaries) <= self._bytes_max

    async def _merge_group(self, group: list[Link]) -> None:
        parts: list[Manifest] = []
        total = _Summary(0, (0, 0, 0))
        async with aclosing(self.archive.manifests([link.name for link in group])) as manifests:
            async for name, backup in manifests:
                if isinstance(backup, BadFileError):
                    await self.note_fault(name, backup)
                    break
                summary = self._summaries[name] = _Summary.of(backup)
                if parts and not self._fit_together([total, summary]):
                    await self.merge(parts)
                    parts = []
                total = _Summary(summary.page_bytes + (total.page_bytes if parts else 0), summary.origin)
                parts.append(backup)
        await self.merge(parts)

    async def note_fault(self, name: str, error: BadFileError) -> None:
        """Remember a damaged backup. A file that is only refused may be readable again, so its error is raised."""
        if isinstance(error, RefusedFileError):
            raise error
        if not await self.archive.was_deleted(name, error):
            self.damaged[name] = error

    async def merge(self, parts: list[Manifest]) -> None:
        """Replace consecutive increments by one."""
        if len(parts) < 2:
            return
        memory_bytes = MERGE_COPIES * sum(part.page_bytes for part in parts)
        self._memory.count_reads(memory_bytes)
        try:
            merged = await self._write_merged(parts)
        finally:
            self._memory.count_reads(-memory_bytes)
        if merged is not None and await self._reads_back(merged.name):
            self._summaries[merged.name] = _Summary.of(merged)
            if self._deletion_error is None:
                await self._deleting(self._delete(parts))

    async def _write_merged(self, parts: list[Manifest]) -> Manifest | None:
        archive = self.archive
        contents: list[Pages] = []
        for part in parts:
            try:
                files = archive.files(part, range(len(part.files)))
                contents.append([page async for _, pages in files for page in pages])
            except BadFileError as error:
                await self.note_fault(part.name, error)
                return None
        first, last = parts[0], parts[-1]
        whole = {index for part in parts for index in part.whole}
        merged = replace(
            last,
            name=link_name(last.history_name, first.since, last.at, self._random_bytes(4)),
            since=first.since,
            cluster_version=max(part.cluster_version for part in parts),
            whole=sorted(whole),
            continued=sorted({index for part in parts for index in part.continued} - whole),
            files=[],
            is_first=first.is_first,
        )
        pages = await archive.location.run_blocking(partial(merge_pages, contents))
        writer = BackupWriter(archive, merged, 1, self._random_bytes)
        # The catalog has a file of its own, because RESTORE reads it first.
        for _, some_pages in groupby(pages, lambda pair: pair[0] == CATALOG_INDEX):
            for index, page in some_pages:
                writer.add(index, page)
            file, upload = await writer.end_file()
            await upload
            merged.files.append(file)
        await writer.write_manifest()
        return merged

    async def _reads_back(self, name: str) -> bool:
        """Return whether an increment is intact, so that those which it covers may be deleted."""
        try:
            await self.archive.verify_files([await self.archive.manifest(name)])
        except BadFileError as error:
            await self.note_fault(name, error)
            return False
        await self._fence()
        return True

    async def _delete(self, parts: list[Manifest]) -> None:
        for part in parts:
            has_stored_files = not all(file.content for file in part.files)
            await delete_increment(self.archive, part.name, has_stored_files=has_stored_files)

    async def _delete_leftovers(self, last: Manifest) -> None:
        cutoff = last.at - make_timestamp(LEFTOVER_US)
        if names := [link.name for link in links_among(self.archive.leftovers) if link.at < cutoff]:
            await self._fence()  # So no later run had begun to write them when they were listed.
            for name in names:
                await delete_files(self.archive, name)

    async def _delete_covered(self, links: list[Link], path: list[Link]) -> None:
        """Delete the parts that an interrupted merge has left, and the increments of runs that had lost their claim."""
        on_path = set(path)
        intact: set[Link] = set()
        for link in links:
            if link.is_full or link in on_path or not path[0].since < link.at <= path[-1].at:
                continue
            if link.name not in self._is_deletable:
                self._is_deletable[link.name] = await self._examine(link)
            cover = next(one for one in path if one.at >= link.at)
            if not self._is_deletable[link.name] or cover.since > link.since:
                continue
            if cover in intact or await self._reads_back(cover.name):
                intact.add(cover)
                await delete_increment(self.archive, link.name)

    async def _examine(self, link: Link) -> bool:
        """Return whether an increment is known to be this cluster's or damaged, and note it if it is another's."""
        try:
            backup = await self.archive.manifest(link.name)
        except BadFileError as error:
            return not isinstance(error, RefusedFileError)
        with suppress(SnapshotTooOldError):
            if await has_mark_of(self._kv, backup):
                return True
            self.foreign.add(link)
        return False
