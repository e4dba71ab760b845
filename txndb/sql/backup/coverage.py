"""Finds the increments that lead on from a time of one history (rule J18)."""

from __future__ import annotations

from collections.abc import AsyncIterator, Collection
from contextlib import aclosing

from txndb.exceptions import SqlError
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.ids import TIMESTAMP_MAX
from txndb.sql.backup.archive import LISTINGS_MAX, MANIFEST, Archive, BadFileError, Manifest
from txndb.sql.backup.links import HistoryName, links_among, name_prefix, parse_link, path_back, reach


class GapError(SqlError):
    """The location has later backups, but no increment that continues the history from the reader's position."""


async def increments_after(
    archive: Archive,
    history: HistoryName,
    position: int,
    until: int = TIMESTAMP_MAX,
    avoided: Collection[str] = (),
) -> AsyncIterator[Manifest]:
    """Yield increments without a gap, from `position` to `until` or the latest time that the location has.

    The first one may begin before `position`, and each one before the end of its predecessor. The backups named in
    `avoided` are not used. Raise `GapError`, or the error of an unreadable manifest, if later backups are left that
    these do not reach. Only before that is the location listed more than once.
    """
    search = _Search(archive, history, position, until, avoided)
    fruitless_count = 0
    while True:
        before = search.position
        await search.list_location()
        async for backup in search.follow():
            yield backup
        if (error := search.obstacle()) is None:
            return
        fruitless_count = fruitless_count + 1 if search.position == before else 0
        if fruitless_count == LISTINGS_MAX:
            raise error


class _Search:
    """A reader's way through the backups that end after its position."""

    def __init__(
        self, archive: Archive, history: HistoryName, position: int, until: int, avoided: Collection[str]
    ) -> None:
        self._archive = archive
        self._history = history
        self.position = position
        self._until = until
        self._avoided = avoided
        self._names: list[str] = []
        self._ordinary: dict[str, Manifest] = {}
        self._errors: dict[str, BadFileError] = {}

    async def list_location(self) -> None:
        files = await self._archive.location.names_after(name_prefix(self.position))
        self._names = sorted(name.removesuffix(MANIFEST) for name in files if name.endswith(MANIFEST))

    def _later_names(self) -> list[str]:
        prefix = name_prefix(self.position)
        return [name for name in self._names if name[: len(prefix)] > prefix and name[0].isdigit()]

    async def follow(self) -> AsyncIterator[Manifest]:
        """Yield the listed increments that lead on, and advance the position."""
        while self.position < self._until:
            before = self.position, len(self._errors)
            for backups in (self._continuous_increments(), self._ordinary_increments()):
                async for backup in backups:
                    if backup.history_name == self._history and backup.since <= self.position < backup.at:
                        self.position = backup.at
                        yield backup
            if before == (self.position, len(self._errors)):
                return

    def _usable_names(self) -> list[str]:
        return [
            name for name in self._later_names() if name not in self._errors and name not in self._avoided
        ]

    async def _continuous_increments(self) -> AsyncIterator[Manifest]:
        links = links_among(self._usable_names(), self._history)
        path = path_back(links, self.position, min(reach(links, self.position), self._until))
        async with aclosing(self._archive.manifests([link.name for link in path])) as manifests:
            async for name, backup in manifests:
                if isinstance(backup, BadFileError):
                    self._errors[name] = backup
                    return
                yield backup

    async def _ordinary_increments(self) -> AsyncIterator[Manifest]:
        for name in self._usable_names():
            if self.position < self._until and parse_link(name) is None:
                try:
                    if name not in self._ordinary:
                        self._ordinary[name] = await self._archive.manifest(name)
                except BadFileError as error:
                    self._errors[name] = error
                else:
                    yield self._ordinary[name]

    def obstacle(self) -> SqlError | None:
        """Return why the later backups are not reached, or None if there are none."""
        names = self._later_names() if self.position < self._until else []
        if any(link.at == self.position for link in links_among(self._names, self._history)):
            # A full backup that somebody takes beside a continuous schedule is soon passed by its increments.
            names = [name for name in names if not self._is_own_full_backup(name)]
        if not names:
            return None
        for name in names:
            link = parse_link(name)
            if name in self._errors and (link.since <= self.position if link else name == names[0]):
                return self._errors[name]
        return GapError(SqlState.SNAPSHOT_TOO_OLD, f'no incremental backup leads to backup "{names[0]}"')

    def _is_own_full_backup(self, name: str) -> bool:
        backup = self._ordinary.get(name)
        return backup is not None and backup.is_full and backup.history_name == self._history
