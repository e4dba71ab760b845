"""The zones, cluster settings and schedules in a backup. Only that of a whole cluster has schedules.

Their rows are copied beside the descriptors, with their history, so a restore gets them as of its own time. The key
of a schedule is never copied, because a backup must not open other backups (rule J11).
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping
from typing import Any, NamedTuple

import msgspec

from txndb.encoding.keys import POLICY, prefix_end
from txndb.sql.backup.archive import decode_page
from txndb.sql.backup.encryption import BackupKey
from txndb.sql.catalog.store import SCHEDULES
from txndb.storage.history import Period
from txndb.txn.api import Snapshot


class SavedSchedule(msgspec.Struct, frozen=True):
    """A schedule as a backup holds it."""

    row: bytes
    """The schedule's row, without the key in its details."""
    is_encrypted: bool
    has_same_key: bool
    """Whether the schedule's key is that of the backup."""


class Configuration(NamedTuple):
    policy: bytes | None
    """The row with the zones and cluster settings, or None if they had never been changed."""
    schedules: list[SavedSchedule]

    @classmethod
    def of(cls, rows: Mapping[bytes, bytes]) -> Configuration:
        """Pick the configuration from a backup's system rows."""
        schedules = [
            msgspec.msgpack.decode(row, type=SavedSchedule)
            for key, row in rows.items()
            if key.startswith(SCHEDULES)
        ]
        return cls(rows.get(POLICY), schedules)


async def configuration_pages(
    view: Snapshot, period: Period, backup_key: BackupKey | None, *, has_schedules: bool
) -> AsyncIterator[bytes]:
    """Yield the pages of versions that a backup stores."""
    async for page in view.history(POLICY, POLICY + b"\0", period):
        yield page
    if not has_schedules:
        return
    async for page in view.history(SCHEDULES, prefix_end(SCHEDULES), period):
        yield msgspec.msgpack.encode(
            [(key, at, row and _without_key(row, backup_key)) for key, at, row in decode_page(page)]
        )


def _without_key(row: bytes, backup_key: BackupKey | None) -> bytes:
    schedule = msgspec.msgpack.decode(row, type=dict[str, Any])
    details = msgspec.msgpack.decode(schedule["details"], type=dict[str, Any])
    key = msgspec.convert(details.pop("key", None), BackupKey | None)
    stripped = msgspec.msgpack.encode(schedule | {"details": msgspec.msgpack.encode(details)})
    return msgspec.msgpack.encode(SavedSchedule(stripped, key is not None, key == backup_key))
