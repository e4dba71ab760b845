"""ALTER CLUSTER DEMOTE, the first step of a planned switch to another site (rule J23)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.primitives.ids import Timestamp
from txndb.releases.versions import Since
from txndb.sql.catalog.descriptors import StandbyDesc
from txndb.sql.catalog.store import write_changes
from txndb.sql.commands.jobs import require_writable
from txndb.sql.jobs.schedules import Schedule, read_schedules
from txndb.sql.parse.ast.cluster import DemoteCluster
from txndb.sql.session.api import Result
from txndb.sql.session.blocks.block import Block
from txndb.sql.session.ddl_context import ddl_context
from txndb.sql.session.planning.source import Source
from txndb.sql.session.session import Session

TAG: Final = "ALTER CLUSTER"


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
            block.catalog_use.set_catalog(c.catalog.with_changes([demoted], ()))
        elif not c.catalog.standby.is_demoted:
            raise sql_error(
                SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE,
                "cannot demote a standby that follows another cluster",
            )

    # As the oldest transaction, it cannot be aborted by the retries of the writers that it ends.
    session.transactions.inherited_age = (Timestamp(1), session.process_id.to_bytes(8, "big"))
    await session.transactions.on_standby(mark)
    await _advise(session)
    return Result(TAG)


async def _advise(session: Session) -> None:
    session.notice(
        "NOTICE",
        SqlState.SUCCESSFUL_COMPLETION,
        "the cluster is demoted, and accepts no writes",
        "Run ALTER CLUSTER PROMOTE on the standby once its txndb_internal.standby shows is_complete, "
        "or here to accept writes again.",
    )
    if not any(map(_backs_up_cluster, await read_schedules(session.services.kv.snapshot()))):
        session.notice(
            "WARNING",
            SqlState.WARNING,
            "no active schedule backs up the whole cluster, so the last commits do not reach a standby",
            "Resume the schedule, or run BACKUP INTO LATEST IN the location that the standby follows.",
        )


def _backs_up_cluster(schedule: Schedule) -> bool:
    return not schedule.is_paused and schedule.command.startswith("BACKUP INTO")
