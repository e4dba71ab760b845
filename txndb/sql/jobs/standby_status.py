"""How far behind a standby is, and why, for `txndb_internal.standby`, the metrics and the console (rule J20)."""

from __future__ import annotations

import enum
from collections.abc import Callable
from typing import Final, NamedTuple

from txndb.encoding.values import Interval
from txndb.primitives.datum import Datum
from txndb.sql.catalog.descriptors import STANDBY_ID, StandbyDesc, decode_descriptor
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.store import descriptor_key
from txndb.sql.catalog.virtual import INTERNAL, VirtualColumn, VirtualTable
from txndb.sql.jobs.records import JobError, Status, read_job
from txndb.sql.jobs.standby_state import StandbyState, read_standby_state
from txndb.sql.types.core import BOOL, INT8, INTERVAL, TEXT, TIMESTAMPTZ
from txndb.sql.types.datetime.calendar import UNIX_EPOCH_US
from txndb.txn.api import KV, Snapshot

_COLUMNS: Final = {
    "state": TEXT,
    "location": TEXT,
    "job_id": INT8,
    "restored_through": TIMESTAMPTZ,
    "lag": INTERVAL,
    "is_complete": BOOL,
    "problem": TEXT,
    "problem_code": TEXT,
    "remedy": TEXT,
    "promoted": TIMESTAMPTZ,
}
_DAY_US: Final = 24 * 3600 * 1_000_000


class Stage(enum.StrEnum):
    LOADING = "loading"
    """The standby has not finished its first step."""
    FOLLOWING = "following"
    PAUSED = "paused"
    DEMOTED = "demoted"
    PROMOTED = "promoted"


class StandbyStatus(NamedTuple):
    stage: Stage
    progress: StandbyState | None = None
    """None on a demoted cluster, which follows nothing."""

    @property
    def problem(self) -> JobError | None:
        return None if self.progress is None or self.stage is Stage.PROMOTED else self.progress.problem

    def lag_us(self, now_us: int) -> int | None:
        """Return the age of the position, or None if there is none yet, or nothing more can arrive."""
        progress = self.progress
        if progress is None or not progress.position or progress.is_complete or self.stage is Stage.PROMOTED:
            return None
        return max(0, now_us - progress.position_us)


async def read_standby_status(snapshot: Snapshot) -> StandbyStatus | None:
    """Return None for a primary that has never followed another cluster."""
    (row,) = await snapshot.get([descriptor_key(STANDBY_ID)])
    mark = None if row is None else decode_descriptor(row)
    if isinstance(mark, StandbyDesc) and mark.is_demoted:
        return StandbyStatus(Stage.DEMOTED)
    progress = await read_standby_state(snapshot)
    if progress is None:
        return None
    if mark is None:
        return StandbyStatus(Stage.PROMOTED, progress)
    job = await read_job(snapshot, progress.job_id)
    if job is not None and job.status is Status.PAUSED:
        return StandbyStatus(Stage.PAUSED, progress)
    return StandbyStatus(Stage.FOLLOWING if progress.position else Stage.LOADING, progress)


def _row(status: StandbyStatus, now_us: int) -> tuple[Datum, ...]:
    values: dict[str, Datum] = {"state": status.stage.value}
    if (progress := status.progress) is not None:
        values |= {
            "location": progress.location,
            "job_id": progress.job_id,
            "is_complete": progress.is_complete,
        }
        if progress.position:
            values["restored_through"] = progress.position_us - UNIX_EPOCH_US
        if progress.promoted_us:
            values["promoted"] = progress.promoted_us - UNIX_EPOCH_US
    if (lag_us := status.lag_us(now_us)) is not None:
        values["lag"] = Interval(0, *divmod(lag_us, _DAY_US))
    if (problem := status.problem) is not None:
        values |= {"problem": problem.message, "problem_code": problem.code, "remedy": problem.hint or None}
    return tuple(map(values.get, _COLUMNS))


def standby_table(kv: KV, wall_us: Callable[[], int]) -> VirtualTable:
    async def fetch(_catalog: Catalog) -> list[tuple[Datum, ...]]:
        status = await read_standby_status(kv.snapshot())
        return [] if status is None else [_row(status, wall_us())]

    columns = tuple(VirtualColumn(name, sql_type.oid) for name, sql_type in _COLUMNS.items())
    return VirtualTable("standby", INTERNAL, columns, lambda *_: (), fetch=fetch)
