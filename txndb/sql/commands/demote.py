"""ALTER CLUSTER DEMOTE, the first step of a planned switch to another site (rule J23)."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final

from txndb.encoding.keys import SEQUENCES, prefix_end
from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.primitives.ids import Timestamp, physical_us
from txndb.releases.versions import Since
from txndb.sql.catalog.descriptors import StandbyDesc
from txndb.sql.catalog.store import write_changes
from txndb.sql.commands.jobs import require_writable
from txndb.sql.executor.sequences.counter import flagged_as_demoted, proves_primary
from txndb.sql.jobs.records import JobRecord, Status, read_active
from txndb.sql.jobs.schedules import Schedule, read_schedules
from txndb.sql.parse.ast.cluster import DemoteCluster
from txndb.sql.session.api import Result
from txndb.sql.session.blocks.block import Block
from txndb.sql.session.ddl_context import ddl_context
from txndb.sql.session.planning.source import Source
from txndb.sql.session.session import Session
from txndb.txn.api import Lock

TAG: Final = "ALTER CLUSTER"
POLL_S: Final = 0.05
SILENT_CLAIMS: Final = 3
"""A job whose record has not changed for so many periods of a claim is not just moving to another node."""


async def demote_cluster(
    session: Session, _n: DemoteCluster, _s: Source, _p: Sequence[Datum], _b: Block | None
) -> Result:
    """Mark the cluster as a standby that follows nothing. The commit ends all other read-write transactions."""
    require_writable(session, TAG)

    async def mark(block: Block) -> None:
        c = await ddl_context(session, block, TAG)
        c.needs("a standby", 0, Since.STANDBY)
        if c.catalog.standby is None:
            demoted = StandbyDesc(is_demoted=True)
            write_changes(c.txn, [demoted], ())
            async for page in c.txn.scan(SEQUENCES, prefix_end(SEQUENCES), lock=Lock.EXCLUSIVE):
                c.txn.put_all({key: flagged_as_demoted(row) for key, row in page if proves_primary(row)})
            block.catalog_use.set_catalog(c.catalog.with_changes([demoted], ()))
        elif not c.catalog.standby.is_demoted:
            raise sql_error(
                SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE,
                "cannot demote a standby that follows another cluster",
            )

    # As the oldest transaction, it cannot be aborted by the retries of the writers that it ends.
    session.transactions.inherited_age = (Timestamp(1), session.process_id.to_bytes(8, "big"))
    await session.transactions.on_standby(mark)
    await _await_last_increments(session)
    return Result(TAG)


async def _await_last_increments(session: Session) -> None:
    """Wait until the continuous schedules have written their last increments, so that a promotion may follow."""
    kv = session.services.kv
    demoted_us = physical_us(kv.snapshot().fix()) - kv.clock.time.offset_us
    patient_until_us = session.services.monotonic_us() + kv.limits.job_claim_us
    while True:
        snapshot = kv.snapshot()
        continuous = list(filter(_is_running_continuously, await read_schedules(snapshot)))
        jobs = [await read_active(snapshot, schedule.last_job_id) for schedule in continuous]
        behind = [job for job in jobs if job is None or job.backed_up_us < demoted_us]
        if not behind:
            break
        if session.services.monotonic_us() > patient_until_us:
            for job in filter(None, behind):
                _require_progress(
                    job, session.services.jobs.wall_us() - SILENT_CLAIMS * kv.limits.job_claim_us
                )
        await asyncio.sleep(POLL_S)
    if continuous:
        message = "the cluster is demoted, and its last increment is written"
        hint = "Run ALTER CLUSTER PROMOTE on the standby, or here to accept writes again."
        session.notice("NOTICE", SqlState.SUCCESSFUL_COMPLETION, message, hint)
    else:
        message = "the cluster is demoted, but no continuous schedule takes its last commits to a standby"
        hint = (
            "Resume or create the schedule, and run this statement again. "
            "If the standby follows ordinary backups, run BACKUP INTO LATEST instead."
        )
        session.notice("WARNING", SqlState.WARNING, message, hint)


def _is_running_continuously(schedule: Schedule) -> bool:
    return schedule.is_continuous and not schedule.is_paused


def _require_progress(job: JobRecord, renewed_since_us: int) -> None:
    if job.error is not None or job.status is Status.PAUSED:
        raise sql_error(
            SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE,
            f"the cluster is demoted, but job {job.id} cannot write its last increment",
            detail=job.error.message if job.error else "The job is paused.",
            hint="A promotion of the standby would lose commits. Remove the cause, and run this statement again.",
        )
    if job.modified_us < renewed_since_us:
        raise sql_error(
            SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE,
            f"the cluster is demoted, but job {job.id} has not confirmed its last increment",
            detail="No node runs the job, or the disks are too full for its record.",
            hint="Promote the standby only once txndb_internal.standby shows is_complete there.",
        )
