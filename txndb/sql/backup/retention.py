"""Deletes a schedule's backups after their retention period, but keeps those that are still needed for a restore (rule
J8).

Only the backups from before the cutoff can expire, which a run tells by their names. It first reads their manifests,
except those in the chain of the last one, which is kept. Each further manifest can only save some of them, so it reads
on, oldest first, only while any would be deleted.

Before it deletes, it has therefore read every manifest. No shortcut is safe: an incremental backup builds on the latest
one that was complete and readable when it began, which may lie before any number of full backups.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final

from txndb.sql.backup.archive import (
    DONE,
    MANIFEST,
    MANIFESTS_AT_ONCE,
    STARTED,
    Archive,
    BadFileError,
    Manifest,
)
from txndb.sql.backup.chains import listed_links
from txndb.sql.backup.links import is_increment_name, name_prefix

_OWN_FILE: Final = re.compile(r"\d{6,}(-\d+)?\.data|\w+\.partial")


def is_of_schedule(backup: Manifest, newest: Manifest) -> bool:
    return (backup.cluster, backup.schedule) == (newest.cluster, newest.schedule)


def expired_backups(
    backups: Sequence[Manifest],
    unreadable: Mapping[str, str | None],
    newest: Manifest,
    cutoff: int,
    in_use: Sequence[str] = (),
) -> list[Manifest]:
    """Return the expired backups of the schedule that wrote `newest`, newest first.

    A backup has expired if it is older than the schedule's last backup before `cutoff`, no remaining backup builds on
    it, and it is not in `in_use`.

    A backup whose manifest cannot be read may yet be repaired, so it remains. `unreadable` maps each to its base.
    If that is None for unknown, all earlier backups remain.
    """
    by_name = {one.name: one for one in backups}
    own = {one.name: one.at for one in backups if is_of_schedule(one, newest)}
    oldest_kept = max((at for at in own.values() if at <= min(cutoff, newest.at)), default=0)
    needed = [name for name in by_name if own.get(name, oldest_kept) >= oldest_kept]
    needed += in_use
    needed += filter(None, unreadable.values())
    last_unknown = max((name for name, base in unreadable.items() if base is None), default="")
    needed += [name for name in by_name if name < last_unknown]
    while needed:
        if (kept := by_name.pop(needed.pop(), None)) is not None:
            needed.append(kept.base)
    return sorted(by_name.values(), key=lambda one: one.name, reverse=True)


class _Survey:
    """The manifests of a location, which are read only as far as is needed to tell which backups have expired."""

    def __init__(self, archive: Archive, names: list[str], newest: Manifest, cutoff: int) -> None:
        self._archive = archive
        self._newest = newest
        self._cutoff = cutoff
        self._unread = names
        self._backups: list[Manifest] = []
        self._unreadable: dict[str, str | None] = {}

    async def find_expired(self, in_use: Sequence[str]) -> list[Manifest]:
        prefix = name_prefix(self._cutoff)
        old_names = [name for name in self._unread if name[: len(prefix)] <= prefix]
        await self._read(old_names[-1:])
        kept = self._chain_that_is_kept()
        await self._read([name for name in old_names[:-1] if name not in kept])
        count = MANIFESTS_AT_ONCE
        while True:
            expired = expired_backups(self._backups, self._unreadable, self._newest, self._cutoff, in_use)
            if not expired or not self._unread:
                return expired
            await self._read(self._unread[:count])
            count *= 2

    def _chain_that_is_kept(self) -> set[str]:
        """Return the chain of the manifest that was read last, if that is the schedule's last before the cutoff."""
        for last in self._backups[-1:]:
            if is_of_schedule(last, self._newest) and last.at <= self._cutoff:
                return set(listed_links(self._archive, last) or ())
        return set()

    async def _read(self, names: list[str]) -> None:
        archive = self._archive
        self._unread = sorted(set(self._unread).difference(names))
        for name in names:  # The planning of this run's backup may have recorded a fault of its base.
            archive.faults.pop(name, None)
        # A backup that another cluster has encrypted cannot build on one of this cluster.
        self._backups += await archive.intact_at_once(names, skips_other_keys=True)
        faulty = [name for name in names if name in archive.faults]
        for start in range(0, len(faulty), MANIFESTS_AT_ONCE):
            group = faulty[start : start + MANIFESTS_AT_ONCE]
            bases = await asyncio.gather(*map(archive.recorded_base, group))
            self._unreadable.update(zip(group, bases, strict=True))


async def delete_expired(
    archive: Archive, newest: Manifest, cutoff: int, fence: Callable[[], Awaitable[Sequence[str]]]
) -> None:
    """Delete a schedule's expired backups, and the leftover files of its failed ones.

    An expired backup is deleted only after `newest` and the backups that it builds on were read back intact. `fence` is
    called before each deletion. It returns the backups that jobs are using, and raises once this job must stop.
    """
    # A job that ends after the listing is in neither the listing nor a later answer of `fence`.
    in_use = await fence()
    survey = _Survey(archive, await archive.names(), newest, cutoff)
    if await survey.find_expired(in_use):
        await archive.verify_files(await archive.chain(newest))
        # Delete incremental backups before their bases, and each manifest last, so that a later run can finish the
        # work.
        for backup in await survey.find_expired([*in_use, *await fence()]):
            await fence()
            await delete_files(archive, backup.name)
            await archive.location.delete(backup.name + MANIFEST)
    await delete_failed(archive, newest, cutoff, archive.unfinished, fence)


async def delete_failed(
    archive: Archive,
    newest: Manifest,
    cutoff: int,
    unfinished: Sequence[str],
    fence: Callable[[], Awaitable[object]],
) -> None:
    """Delete the files of those `unfinished` backups before `cutoff` that the schedule of `newest` has begun."""
    for name in unfinished:
        with suppress(BadFileError):
            if name < name_prefix(cutoff) and await archive.read(name + STARTED) == newest.started_text:
                await fence()
                await delete_files(archive, name)
    for name in archive.emptied:
        if name < name_prefix(cutoff):  # A later one may be about to get its first file.
            await archive.location.remove_directory(name)


async def delete_increment(archive: Archive, name: str, *, has_stored_files: bool = True) -> None:
    """Delete an increment of a continuous schedule. The manifest goes first, so that a listed one has its files."""
    await archive.location.delete(name + MANIFEST)
    if has_stored_files:
        await delete_files(archive, name)


async def delete_files(archive: Archive, name: str) -> None:
    files = [f"{name}/{file}" for file in await archive.location.names(name) if _OWN_FILE.fullmatch(file)]
    for file in files if is_increment_name(name) else (*files, name + DONE, name + STARTED):
        await archive.location.delete(file)
    await archive.location.remove_directory(name)
