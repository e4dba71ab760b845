"""The row in which a standby records what it follows, and how far it has come (rules J19 to J21)."""

from __future__ import annotations

from typing import Final

import msgspec

from txndb.sql.backup.links import HistoryName
from txndb.sql.catalog.store import STANDBY_KEY
from txndb.sql.jobs.records import JobError
from txndb.txn.api import Lock, ReadView, Txn


class StandbyState(msgspec.Struct, kw_only=True):
    """A standby's progress. The row outlives the promotion, so that the operator can look up its result."""

    location: str
    job_id: int
    history: HistoryName
    position: int = 0
    """The source's timestamp that the standby shows, or 0 before the first step."""
    position_us: int = 0
    """The position as wall time (rule T9)."""
    is_complete: bool = False
    """Whether the position is the end of a demoted source's history (rule J23)."""
    problem: JobError | None = None
    """Why the standby does not advance. Its hint names the remedy."""
    promoted_us: int = 0


_decode: Final = msgspec.msgpack.Decoder(StandbyState).decode


async def read_standby_state(view: ReadView) -> StandbyState | None:
    """Return the row, or None if the cluster has never followed another. A transaction locks it."""
    (row,) = await view.get([STANDBY_KEY], Lock.EXCLUSIVE)
    return None if row is None else _decode(row)


async def read_position_us(view: ReadView) -> int | None:
    """Return the position as wall time, or None if the cluster follows no other."""
    state = await read_standby_state(view)
    return None if state is None or state.promoted_us else state.position_us


def put_standby_state(txn: Txn, state: StandbyState) -> None:
    txn.put(STANDBY_KEY, msgspec.msgpack.encode(state))
