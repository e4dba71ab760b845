"""The stored replication slots (rules X15 to X17).

A slot is one row, which is also its protected timestamp. The rows are cluster metadata, so no backup contains them, and
a slot can be dropped on a full disk.

Invariants:
1. The confirmed position only rises.
2. Only the session that holds the stored run number stores a reader's progress. Whoever takes over raises that number.
3. A slot that is invalid stays so.
"""

from __future__ import annotations

import asyncio
from typing import Final

import msgspec
from msgspec.structs import replace

from txndb.encoding.keys import CLUSTER, prefix_end
from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.activity import ClusterActivity, SessionState
from txndb.sql.catalog.virtual import SessionInfo
from txndb.txn.api import Lock, ReadView, Txn

_SLOTS: Final = CLUSTER + b"slots\0"
STOPPING: Final = "stopping"
STOPPING_POLL_S: Final = 0.02


class Slot(msgspec.Struct, frozen=True, omit_defaults=True):
    """A logical replication slot."""

    name: str
    plugin: str
    database_id: int
    confirmed_lsn: int
    run: int
    """The run number. It begins with the slot's first position, and so differs from those of a dropped namesake."""
    read_us: int
    """The database time at which the slot was last known to have a reader."""
    is_claimed: bool = False
    is_temporary: bool = False
    invalid_reason: str = ""
    sent_transactions: int = 0
    sent_bytes: int = 0

    def check_valid(self) -> None:
        if self.invalid_reason:
            raise invalid_slot(self.name, self.invalid_reason)

    def is_held_by(self, session: SessionState | SessionInfo) -> bool:
        return self.name in session.slots and session.slots[self.name].run == self.run

    def holder(self, activity: ClusterActivity) -> SessionState | None:
        return next(filter(self.is_held_by, activity.sessions), None)


_decode: Final = msgspec.msgpack.Decoder(Slot).decode


def invalid_slot(name: str, reason: str) -> SqlError:
    return sql_error(
        SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE,
        f'can no longer get changes from replication slot "{name}"',
        detail=f"This slot has been invalidated because {reason}.",
        hint="Drop the slot, create a new one, and copy the tables again.",
    )


async def read_slots(view: ReadView) -> list[Slot]:
    return [_decode(row) async for page in view.scan(_SLOTS, prefix_end(_SLOTS)) for _, row in page]


async def read_slot(view: ReadView, name: str) -> Slot | None:
    """Read a slot. A transaction locks it exclusively."""
    (row,) = await view.get([_SLOTS + name.encode()], Lock.EXCLUSIVE)
    return None if row is None else _decode(row)


def put_slot(txn: Txn, slot: Slot) -> None:
    txn.put(_SLOTS + slot.name.encode(), msgspec.msgpack.encode(slot))


def delete_slot(txn: Txn, name: str) -> None:
    txn.delete(_SLOTS + name.encode())


async def lock_inactive_slot(txn: Txn, info: SessionInfo, name: str) -> Slot:
    """Lock a slot that no other session uses. Raise 42704 if there is none, or 55006 if it is in use.

    A reader that cannot be found is assumed to have died. Storing the returned slot fences it, in case it has not.
    """
    seen = await read_slot(txn.unlocked_view(), name)
    if seen is not None:
        await _check_inactive(info, seen, waits_for_stop=True)
    slot = await read_slot(txn, name)
    if slot is None:
        raise sql_error(SqlState.UNDEFINED_OBJECT, f'replication slot "{name}" does not exist')
    if slot != seen:
        await _check_inactive(info, slot, waits_for_stop=False)
    return slot if slot.is_held_by(info) else replace(slot, run=slot.run + 1, is_claimed=False)


async def _check_inactive(info: SessionInfo, slot: Slot, *, waits_for_stop: bool) -> None:
    """Raise 55006 if another session holds the slot. One that is stopping only has its last position left to store."""
    while slot.is_claimed and not slot.is_held_by(info):
        holder = slot.holder(await info.backend.sessions.survey())
        if holder is None:
            return
        if not waits_for_stop or holder.slots[slot.name].state != STOPPING:
            raise sql_error(
                SqlState.OBJECT_IN_USE,
                f'replication slot "{slot.name}" is active for PID {holder.process_id}',
            )
        await asyncio.sleep(STOPPING_POLL_S)
