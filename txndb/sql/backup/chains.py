"""Checks that a backup's chain is complete, with a number of reads that does not depend on its length.

An incremental backup's manifest has a summary of the backups before it. If the location's listing matches that summary,
it shows the names of all links, and that their manifests exist. Only otherwise are the manifests read one by one.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from typing import Final, NamedTuple

from txndb.sql.backup.archive import Archive, ChainSummary, Manifest

SAMPLED_LINKS: Final = 12
"""How many manifests a check reads to notice damage. Successive checks of a longer chain read different ones."""


class Chain(NamedTuple):
    """A backup that an incremental one can build on."""

    last: Manifest
    full: Manifest
    summary: ChainSummary
    """The summary for the manifest of the next backup."""


def _digest(names: Sequence[str]) -> str:
    return hashlib.sha256(" ".join(names).encode()).hexdigest()


def listed_links(archive: Archive, last: Manifest) -> list[str] | None:
    """Return the names of a backup's chain, oldest first, if the archive's latest listing has exactly those."""
    if not last.base:
        return [last.name]
    if (summary := last.earlier) is None:
        return None
    bypassed = set(summary.bypassed)
    names = [name for name in archive.listed if summary.full <= name <= last.base and name not in bypassed]
    return [*names, last.name] if _digest(names) == summary.digest else None


async def usable_chain(archive: Archive, last: Manifest) -> Chain | None:
    """Return the chain that ends with `last`. If it is broken, record the backups that this affects in `faults`."""
    links = listed_links(archive, last)
    if links is None:
        backups = await archive.restorable_chain(last)
        links = [backup.name for backup in backups]
    else:
        backups = await _read_sample(archive, links, last)
    if not backups:
        return None
    bypassed = sorted({name for name in archive.listed if links[0] < name < last.name}.difference(links))
    return Chain(last, backups[0], ChainSummary(links[0], _digest(links), tuple(bypassed)))


async def _read_sample(archive: Archive, links: list[str], last: Manifest) -> list[Manifest]:
    """Return some manifests of a chain, of which the first is the full backup's, or none if one is unreadable."""
    between = links[1:-1]
    stride = len(between) // SAMPLED_LINKS + 1
    sample = [*links[:-1][:1], *between[len(between) % stride :: stride]]
    backups = await archive.intact_at_once(sample)
    if faulty := [name for name in sample if name in archive.faults]:
        archive.faults |= dict.fromkeys(links[links.index(faulty[0]) :], archive.faults[faulty[0]])
        return []
    return [*backups, last]


async def require_bases(archive: Archive, backup: Manifest) -> None:
    """Raise `BadFileError` if a backup that `backup` builds on has been deleted."""
    if backup.base:
        await archive.names(finds_all_lost=False)
        if listed_links(archive, backup) is None:
            await archive.chain(backup)
