"""PostgreSQL's functions about recovery, which describe a standby."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import NoReturn

from txndb.exceptions import FeatureNotSupportedError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.primitives.ids import Timestamp, physical_us
from txndb.sql.bridge import wait
from txndb.sql.catalog.virtual import CatalogContext
from txndb.sql.functions.definition import CatalogFunction
from txndb.sql.jobs.standby_state import StandbyState
from txndb.sql.jobs.standby_status import Stage, StandbyStatus, read_standby_status
from txndb.sql.replication.positions import current_lsn, end_lsn
from txndb.sql.types.core import BOOL, PG_LSN, TEXT, TIMESTAMPTZ, VOID
from txndb.sql.types.datetime.calendar import UNIX_EPOCH_US
from txndb.sql.types.lsn import to_datum
from txndb.txn.api import KV


def _status(kv: KV, context: CatalogContext) -> StandbyStatus | None:
    """Read the status in the transaction's snapshot, if it has one, so that the position describes its rows."""
    running = context.info.running
    return wait(read_standby_status((running and running.snapshot) or kv.snapshot()))


def _applied(status: StandbyStatus | None) -> StandbyState | None:
    return status.progress if status and status.progress and status.progress.position else None


def _replay_timestamp(kv: KV, context: CatalogContext) -> int | None:
    progress = _applied(_status(kv, context))
    return None if progress is None else progress.position_us - UNIX_EPOCH_US


def _replay_lsn(kv: KV, context: CatalogContext) -> Datum:
    """Return the position as the source's pg_current_wal_lsn() would. A demoted cluster has all its own commits."""
    status = _status(kv, context)
    if status is not None and status.stage is Stage.DEMOTED:
        return to_datum(current_lsn(kv))
    progress = _applied(status)
    return None if progress is None else to_datum(end_lsn(physical_us(Timestamp(progress.position))))


def _require_standby(context: CatalogContext) -> None:
    if not context.info.on_standby:
        raise sql_error(SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE, "recovery is not in progress")


def _is_paused(kv: KV, context: CatalogContext) -> bool:
    _require_standby(context)
    status = _status(kv, context)
    return status is not None and status.stage is Stage.PAUSED


def _pause_state(kv: KV, context: CatalogContext) -> str:
    return "paused" if _is_paused(kv, context) else "not paused"


def _refuse_control(verb: str, context: CatalogContext) -> NoReturn:
    _require_standby(context)
    raise FeatureNotSupportedError(
        f"pg_wal_replay_{verb}() is not supported",
        hint=f"Use {verb.upper()} JOB with the job_id of txndb_internal.standby.",
    )


def recovery_functions(kv: KV) -> Iterator[CatalogFunction]:
    function = partial(CatalogFunction, volatility="v", reads_catalog=False)
    yield function("pg_last_xact_replay_timestamp", (), TIMESTAMPTZ, partial(_replay_timestamp, kv))
    for name in ("pg_last_wal_receive_lsn", "pg_last_wal_replay_lsn"):
        yield function(name, (), PG_LSN, partial(_replay_lsn, kv))
    yield function("pg_is_wal_replay_paused", (), BOOL, partial(_is_paused, kv))
    yield function("pg_get_wal_replay_pause_state", (), TEXT, partial(_pause_state, kv))
    for verb in ("pause", "resume"):
        yield function(f"pg_wal_replay_{verb}", (), VOID, partial(_refuse_control, verb))
