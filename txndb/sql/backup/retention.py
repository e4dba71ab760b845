"""Deletes a schedule's backups after their retention period, but keeps those that are still needed for a restore (rule
J8).
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from txndb.sql.backup.archive import DONE, MANIFEST, STARTED, Archive, BadFileError, Manifest, name_prefix
from txndb.sql.backup.encryption import OtherClusterKeyError

_OWN_FILE: Final = re.compile(r"\d{6,}(-\d+)?\.data|\w+\.partial")


def expired_backups(
    backups: Sequence[Manifest],
    unreadable: Sequence[str],
    newest: Manifest,
    cutoff: int,
    in_use: Sequence[str] = (),
) -> list[Manifest]:
    """Return the expired backups of the schedule that wrote `newest`, newest first.

    A backup has expired if it is older than the schedule's last backup before `cutoff`, no remaining backup builds on
    it, and it is not in `in_use`.

    A backup whose manifest is `unreadable` may yet be repaired, so the one before it, which it probably builds on, is
    kept.
    """
    by_name = {one.name: one for one in backups}
    own = {
        one.name: one.at
        for one in backups
        if (one.cluster, one.schedule) == (newest.cluster, newest.schedule)
    }
    oldest_kept = max((at for at in own.values() if at <= min(cutoff, newest.at)), default=0)
    needed = [name for name in by_name if own.get(name, oldest_kept) >= oldest_kept]
    needed += in_use
    needed += [max((name for name in by_name if name < bad), default="") for bad in unreadable]
    while needed:
        if (kept := by_name.pop(needed.pop(), None)) is not None:
            needed.append(kept.base)
    return sorted(by_name.values(), key=lambda one: one.name, reverse=True)


async def delete_expired(
    archive: Archive, newest: Manifest, cutoff: int, fence: Callable[[], Awaitable[Sequence[str]]]
) -> None:
    """Delete a schedule's expired backups, and the leftover files of its failed ones.

    An expired backup is deleted only after `newest` and the backups that it builds on were read back intact. `fence` is
    called before each deletion. It returns the backups that jobs are using, and raises once this job must stop.
    """
    backups: list[Manifest] = []
    for name in await archive.names():
        with suppress(OtherClusterKeyError):  # such a backup cannot build on one of this cluster
            backups += [one async for one in archive.intact([name])]
    expired = partial(expired_backups, backups, list(archive.faults), newest, cutoff)
    if expired(await fence()):
        await archive.verify_files(await archive.chain(newest))
        # Delete incremental backups before their bases, and each manifest last, so that a later run can finish the
        # work.
        for backup in expired(await fence()):
            await fence()
            await _delete_files(archive, backup.name)
            await archive.location.delete(backup.name + MANIFEST)
    for name in archive.unfinished:
        with suppress(BadFileError):
            if name < name_prefix(cutoff) and await archive.read(name + STARTED) == newest.started_text:
                await fence()
                await _delete_files(archive, name)


async def _delete_files(archive: Archive, name: str) -> None:
    files = [f"{name}/{file}" for file in await archive.location.names(name) if _OWN_FILE.fullmatch(file)]
    for file in (*files, name + DONE, name + STARTED):
        await archive.location.delete(file)
