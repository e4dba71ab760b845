"""Finds the increments that lead on from a time of one history (rule J18)."""

from __future__ import annotations

from collections.abc import AsyncIterator

from txndb.exceptions import SqlError
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.backup.archive import Archive, HistoryName, Manifest, name_prefix


class GapError(SqlError):
    """The location has later backups, but no increment that continues the history from the reader's position."""


async def increments_after(archive: Archive, history: HistoryName, position: int) -> AsyncIterator[Manifest]:
    """List the location once, and yield increments without a gap, from `position` to the latest time that it has.

    The first one may begin before `position`, and each one before the end of its predecessor. Raise `GapError`, or the
    error of an unreadable manifest, if later backups are left that these do not reach.
    """
    prefix = name_prefix(position)
    unreached: Manifest | None = None
    for name in await archive.names(finds_all_lost=False):
        if name[: len(prefix)] <= prefix:
            continue
        backup = await archive.manifest(name)
        if backup.history_name == history and backup.since <= position < backup.at:
            position, unreached = backup.at, None
            yield backup
        elif backup.at > position:
            unreached = unreached or backup
    if unreached is not None:
        raise GapError(SqlState.SNAPSHOT_TOO_OLD, f'no incremental backup leads to backup "{unreached.name}"')
