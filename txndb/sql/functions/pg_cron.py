"""The built-in functions that the script of pg_cron uses (`ddl/objects/pg_cron.sql`)."""

from __future__ import annotations

from collections.abc import Iterator

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.functions.definition import Builtin, Function
from txndb.sql.types.context import EvalContext
from txndb.sql.types.core import OID, TEXT, TIMESTAMPTZ
from txndb.sql.types.datetime.calendar import UNIX_EPOCH_US
from txndb.sql.types.datetime.cron_expressions import LATEST_US, next_job_time


def _next_run(ctx: EvalContext, schedule: str, after: int) -> int | None:
    if not 0 <= after + UNIX_EPOCH_US <= LATEST_US:
        raise sql_error(SqlState.DATETIME_FIELD_OVERFLOW, "timestamp out of range")
    next_us = next_job_time(schedule, after + UNIX_EPOCH_US, ctx.cron_zone.as_tzinfo())
    return None if next_us is None else next_us - UNIX_EPOCH_US


def _calling_role(ctx: EvalContext) -> int | None:
    return None if ctx.calling_role_id is None else ctx.calling_role_id()


def members() -> Iterator[Builtin]:
    yield Function(
        "txndb_cron_next_run",
        (TEXT, TIMESTAMPTZ),
        TIMESTAMPTZ,
        _next_run,
        needs="session",
        volatility="s",
        always_yields=True,
    )
    yield Function(
        "txndb_calling_role",
        (),
        OID,
        _calling_role,
        needs="session",
        volatility="v",
        always_yields=True,
    )
