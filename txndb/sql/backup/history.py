"""Tells whether a backup shows a state that this cluster has passed through (rule J18).

An incremental backup has only the changes since its base. If the base holds commits that the cluster has lost, the two
restore a state that never existed. A cluster loses commits in two ways, and each has a row that shows it:

- A forced recovery stores its time, before the recovered ranges give their versions to any backup.
- Data directories go back to copies of themselves, or such copies run as a second cluster. So each backup stores a
  random mark after its own timestamp. A copy that has the mark has all that the backup shows.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from txndb.encoding.keys import CLUSTER
from txndb.exceptions import DiskFullError, SnapshotTooOldError
from txndb.primitives.ids import Timestamp
from txndb.sql.backup.archive import History, Manifest
from txndb.txn.api import KV, Lock, ReadView, Txn
from txndb.txn.run import run

_RECOVERY_KEY: Final = CLUSTER + b"history\0recovery"
MARK_BYTES: Final = 16
_MARK_KEY: Final = CLUSTER + b"history\0mark"


def _time_in(row: bytes | None) -> int:
    return int.from_bytes(row or b"", "big")


async def record_recovery(txn: Txn, now_us: int) -> None:
    """Begin a new history, after a forced recovery, a promotion, or a return to copies of the data directories."""
    (row,) = await txn.get([_RECOVERY_KEY], Lock.EXCLUSIVE)
    txn.put(_RECOVERY_KEY, max(now_us, _time_in(row) + 1).to_bytes(8, "big"))


async def _store_mark(kv: KV, mark: bytes) -> None:
    """Store a new mark. With a full disk, the backup makes do with the previous one."""

    async def write(txn: Txn) -> None:
        txn.put(_MARK_KEY, mark)
        await txn.commit()

    with suppress(DiskFullError):
        await run(kv, write)


async def mark_in(txn: Txn, mark: bytes) -> int:
    """Store a mark in a transaction, and return the time of the latest forced recovery."""
    txn.put(_MARK_KEY, mark)
    return await read_recovered_us(txn)


async def read_recovered_us(view: ReadView) -> int:
    """Return when the cluster's present history began, or 0 if it is the first."""
    (row,) = await view.get([_RECOVERY_KEY])
    return _time_in(row)


async def _mark_at(kv: KV, at: int) -> bytes:
    (row,) = await kv.snapshot(Timestamp(at)).get([_MARK_KEY])
    return row or b""


async def mark_history(kv: KV, at: Timestamp, mark: bytes) -> History:
    """Store a mark, and return the history of a backup that begins now and shows the state at `at`."""
    await _store_mark(kv, mark)
    return await read_history(kv, at)


async def read_history(kv: KV, at: Timestamp) -> History:
    """Like `mark_history`, with the mark that is already stored."""
    marked_ts = max(at, kv.snapshot().fix())
    return History(await read_recovered_us(kv.snapshot()), await _mark_at(kv, marked_ts), marked_ts)


async def was_recovered_since(kv: KV, backup: Manifest) -> bool:
    """Return whether a forced recovery has happened since a backup began."""
    return await read_recovered_us(kv.snapshot()) != backup.history.recovered_us


async def has_mark_of(kv: KV, backup: Manifest) -> bool:
    """Return whether the cluster once held a backup's mark. Raise 72000 if that is too long ago to tell."""
    return not backup.history.mark or await _mark_at(kv, backup.history.marked_ts) == backup.history.mark


async def why_not_continued(kv: KV, base: Manifest) -> str:
    """Return why the cluster's history may not lead through a backup, or "" if it does."""
    if await was_recovered_since(kv, base):
        return "a forced recovery has happened since"
    with suppress(SnapshotTooOldError):  # The changes since then cannot be copied either.
        if not await has_mark_of(kv, base):
            return "the data directories were replaced by older copies, or a copy of them took that backup"
    return ""
