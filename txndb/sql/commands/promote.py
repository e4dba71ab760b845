"""ALTER CLUSTER PROMOTE, and PostgreSQL's function `pg_promote`."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Final

from txndb.exceptions import TxndbError, log_if_internal, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.bridge import bridged, wait
from txndb.sql.catalog.virtual import CatalogContext
from txndb.sql.functions.definition import CatalogFunction
from txndb.sql.job_types.standby import promotion
from txndb.sql.parse.ast.cluster import PromoteCluster
from txndb.sql.session.api import ColumnInfo, Result
from txndb.sql.session.blocks.block import Block
from txndb.sql.session.planning.source import Source
from txndb.sql.session.session import Session
from txndb.sql.session.shared.services import SqlServices
from txndb.sql.types.core import BOOL, INT4, TIMESTAMPTZ
from txndb.sql.types.datetime.calendar import UNIX_EPOCH_US, format_timestamp

COLUMNS: Final = (
    ColumnInfo("restored_through", TIMESTAMPTZ.oid, type_len=8),
    ColumnInfo("is_complete", BOOL.oid, type_len=1),
)
SKIPPED_VALUES_MAX: Final = 2**63 - 1


async def promote_cluster(
    session: Session, node: PromoteCluster, _s: Source, _p: Sequence[Datum], _b: Block | None
) -> Result:
    is_forced, skipped_values = _read_options(node)
    promoted = await promotion.promote(session.services, is_forced=is_forced, skipped_values=skipped_values)
    for severity, message, hint in _findings(promoted):
        code = SqlState.WARNING if severity == "WARNING" else SqlState.SUCCESSFUL_COMPLETION
        session.notice(severity, code, message, hint)
    state = promoted.state
    row = (None, None) if state is None else (state.position_us - UNIX_EPOCH_US, state.is_complete)
    return Result("ALTER CLUSTER", COLUMNS, [row])


def _read_options(node: PromoteCluster) -> tuple[bool, int]:
    options = dict(node.options)
    if len(options) < len(node.options):
        raise sql_error(SqlState.SYNTAX_ERROR, "conflicting or redundant options")
    for name in options.keys() - {"force", "advance_sequences"}:
        hint = "The valid options are force and advance_sequences."
        raise sql_error(SqlState.SYNTAX_ERROR, f'this statement has no option "{name}"', hint=hint)
    if options.get("force") is not None:
        raise sql_error(SqlState.SYNTAX_ERROR, 'option "force" takes no value')
    count = options.get("advance_sequences", "0") or ""
    if not (count.isascii() and count.isdigit() and len(count) < 20 and int(count) <= SKIPPED_VALUES_MAX):
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE,
            f"advance_sequences needs a number of values, from 0 to {SKIPPED_VALUES_MAX}",
        )
    return "force" in options, int(count)


def _findings(promoted: promotion.Promoted) -> Iterator[tuple[str, str, str]]:
    """Yield the severity, message and hint of all that the operator must know after a promotion."""
    for name in promoted.exhausted_sequences:
        hint = "Move it back with setval, to a value beyond those that the first site may have shown."
        yield "WARNING", f"sequence {name} has no value left after advance_sequences", hint
    if (state := promoted.state) is None:
        yield (
            "WARNING",
            "the cluster accepts writes again, and has begun a new history",
            "Its standbys cannot follow that. Replace them, and make sure that none has been promoted.",
        )
        return
    through = format_timestamp(state.position_us - UNIX_EPOCH_US, "+00")
    if promoted.was_recovered:
        message = f"the standby was recovered by force, so it may lack changes from before {through} too"
        yield "WARNING", message, "Run INSPECT on each database."
    elif state.is_complete:
        yield (
            "NOTICE",
            "the first site was demoted, and no commit is lost",
            "That holds unless it has been promoted again.",
        )
    else:
        yield (
            "WARNING",
            f"the data is complete through {through}, and later commits of the first site are not here",
            "Make sure that the first site accepts no more writes.",
        )
    for name in promoted.subscriptions:
        hint = "Give it a slot with ALTER SUBSCRIPTION, and enable it."
        yield "WARNING", f"subscription {name} is disabled, and detached from its slot", hint
    for name in promoted.dangling_objects:
        hint = "Drop it, or the constraint, index, default or column that uses the temporary object."
        yield "WARNING", f"{name} depends on a temporary object of the first site, which is not here", hint
    for name in promoted.unfinished_indexes:
        yield "WARNING", f"index {name} is not valid, and no job builds it", "Run REINDEX INDEX, or drop it."
    yield (
        "NOTICE",
        "pg_cron starts no jobs until you turn it on",
        "Run: SET CLUSTER SETTING cron.enabled = on",
    )
    yield (
        "WARNING",
        "no schedule or replication slot of the first site was copied, so its backups do not go on here",
        "Create a schedule for a new location.",
    )


def _pg_promote(
    services: SqlServices, context: CatalogContext, waits: bool = True, wait_seconds: int = 60
) -> Datum:
    if not context.info.acl_checker(context.catalog).superuser:
        raise sql_error(SqlState.INSUFFICIENT_PRIVILEGE, "permission denied for function pg_promote")
    if context.catalog.tracking(None).standby is None:
        raise promotion.not_a_standby()
    if wait_seconds <= 0:
        raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, '"wait_seconds" must not be negative or zero')
    services.statements.log(f'role "{context.info.user}" has called pg_promote')
    task = services.host.spawn(_promote_in_background(services), "promotion")
    if not waits:
        return True
    wait(asyncio.wait([task], timeout=wait_seconds))
    warn = context.info.backend.locks.warn
    if not task.done():
        warn(f"server did not promote within {wait_seconds} second{'s' * (wait_seconds > 1)}")
        return False
    if isinstance(outcome := task.result(), TxndbError):
        raise outcome
    for _, message, _ in _findings(outcome):
        warn(message)
    return True


async def _promote_in_background(services: SqlServices) -> promotion.Promoted | TxndbError:
    try:
        return await bridged(promotion.promote(services, is_forced=False))
    except TxndbError as error:
        log_if_internal(error)
        services.statements.log(f"warning: pg_promote has failed: {error.message}")
        return error


def promotion_function(services: SqlServices) -> CatalogFunction:
    return CatalogFunction(
        "pg_promote",
        (BOOL, INT4),
        BOOL,
        partial(_pg_promote, services),
        volatility="v",
        optional=2,
        parameters="wait=true wait_seconds=60",
    )
