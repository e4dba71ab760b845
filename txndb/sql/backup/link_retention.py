"""Deletes the expired backups of a continuous schedule (rule J8).

The schedule's last full backup before the cutoff is kept, with all that follows it. An earlier backup is deleted unless
a job uses it, it is unreadable or another schedule's, or such a backup needs it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple

from txndb.sql.backup.archive import MANIFEST, Archive, BadFileError, Manifest
from txndb.sql.backup.links import Link, links_among, name_prefix, parse_link
from txndb.sql.backup.retention import delete_failed, delete_files, delete_increment, is_of_schedule


class Use(NamedTuple):
    """What an active job needs: a full backup or its manifest, by name, and the increments from there to a time."""

    name: str
    at: int


def _needed(links: list[Link], kept: list[Link], uses: Sequence[Use]) -> set[Link]:
    """Return the links from which those in `kept` are restored, and those that are in use."""
    periods: dict[Link, int] = {}
    kept_links = set(kept)
    latest_full: dict[str, Link] = {}
    for link in sorted(links, key=lambda link: (link.at, link.is_full)):
        if link.is_full:
            latest_full[link.tag] = link
        elif link in kept_links and link.tag in latest_full:
            periods[latest_full[link.tag]] = link.at
    for use in uses:
        if (full := parse_link(use.name.removesuffix(MANIFEST))) is not None:
            periods[full] = max(use.at, periods.get(full, 0))
    return {
        link
        for full, end in periods.items()
        for link in links
        if link == full
        or (link.tag == full.tag and not link.is_full and link.since < end and link.at > full.at)
    } | kept_links


def _may_have_expired(old: list[Link]) -> bool:
    return any(link.is_full for link in old[1:])


async def delete_failed_fulls(
    archive: Archive, newest: Manifest, cutoff: int, fence: Callable[[], Awaitable[Sequence[Use]]]
) -> None:
    """Delete the files of the schedule's full backups before `cutoff` that have failed, if the listing has any."""
    if any(link.at < cutoff for link in links_among(archive.unfinished)):
        running = {use.name for use in await fence()}
        await archive.names()
        failed = [name for name in archive.unfinished if name not in running]
        await delete_failed(archive, newest, cutoff, failed, fence)


class LinkRetention:
    """The retention of one run of a continuous schedule."""

    def __init__(self) -> None:
        self._is_own: dict[str, bool] = {}
        """Whether the schedule has written a backup, for those before the cutoff whose manifests have been read."""

    async def delete_expired(
        self,
        archive: Archive,
        newest: Manifest,
        cutoff: int,
        fence: Callable[[], Awaitable[Sequence[Use]]],
        note_fault: Callable[[str, BadFileError], Awaitable[None]],
    ) -> None:
        """If the archive's latest listing has expired backups, read back the chain of `newest`, and delete them.

        `fence` returns what jobs are using, and raises once this job must stop. `note_fault` gets the chain's damage.
        """
        prefix = name_prefix(cutoff)
        if not _may_have_expired(
            links_among(name for name in archive.listed if name[: len(prefix)] <= prefix)
        ):
            return
        # A job that ends after the listing is in neither the listing nor a later answer of `fence`.
        uses = list(await fence())
        old = links_among(name for name in await archive.names() if name[: len(prefix)] <= prefix)
        self._is_own = {link.name: self._is_own[link.name] for link in old if link.name in self._is_own}
        fulls = await self._own_among(archive, newest, [link for link in old if link.is_full])
        if not fulls:
            return
        oldest_kept = fulls[-1]
        earlier = [link for link in old if link.at <= oldest_kept.at and link != oldest_kept]
        own = await self._own_among(archive, newest, earlier)
        kept = sorted(set(earlier).difference(own))
        if _needed(old, kept, uses).issuperset(own):
            return
        for backup in await archive.chain(newest):
            try:
                await archive.verify_files([backup])
            except BadFileError as error:
                await note_fault(backup.name, error)
                error.message = f"old backups are kept: {error.message}"
                raise
        needed = _needed(old, kept, [*uses, *await fence()])
        # The later ones go first, so that all that remain can be restored.
        for link in sorted(own, key=lambda link: (link.at, link.is_full), reverse=True):
            if link not in needed:
                await fence()
                await _delete(archive, link)

    async def _own_among(self, archive: Archive, newest: Manifest, links: list[Link]) -> list[Link]:
        unknown = [link.name for link in links if link.name not in self._is_own]
        async for name, backup in archive.manifests(unknown, skips_other_keys=True):
            if isinstance(backup, Manifest):
                self._is_own[name] = is_of_schedule(backup, newest)
        return [link for link in links if self._is_own.get(link.name)]


async def _delete(archive: Archive, link: Link) -> None:
    if link.is_full:
        await delete_files(archive, link.name)
        await archive.location.delete(link.name + MANIFEST)
    else:
        await delete_increment(archive, link.name)
