"""Deactivates the jobs of pg_cron in a restored or copied database (rule J15).

A job would otherwise run at once if it is overdue, and could destroy the rows that were just restored. The rows are
rewritten in the restore's own transaction, so no scheduler ever sees them active.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.index_data.backfill import rewrite_table
from txndb.sql.executor.routine_runtime import routines_of
from txndb.sql.executor.table import Row
from txndb.sql.functions.extensions import CRON

ACTIVATE: Final = (
    "UPDATE cron.job SET active = true "
    "WHERE jobid IN (SELECT jobid FROM cron.job_schedule WHERE planned_at IS NULL)"
)


async def deactivate_cron_jobs(c: DdlContext, object_ids: Iterable[int]) -> None:
    """Deactivate the jobs in those of the objects that are tables of pg_cron. The active ones lose `planned_at`."""
    catalog = c.catalog.tracking(None)
    for table in map(catalog.by_id, object_ids):
        if not isinstance(table, TableDesc) or table.name not in ("job", "job_schedule"):
            continue
        schema = catalog.descriptors[table.schema_id]
        if schema.name != "cron" or catalog.extension(table.database_id, CRON.name) is None:
            continue
        if table.name == "job_schedule":
            await _clear(
                c, table, "next_run", lambda next_run: next_run is not None, next_run=None, planned_at=None
            )
        elif await _clear(c, table, "active", bool, active=False):
            name = catalog.descriptors[table.database_id].name
            message = f'the cron jobs of database "{name}" are inactive until you activate them'
            notice = sql_error(SqlState.SUCCESSFUL_COMPLETION, message, hint=f"There, run: {ACTIVATE}")
            routines_of(c.env).call_stack.notice("NOTICE", notice)


async def _clear(
    c: DdlContext, table: TableDesc, tested: str, is_active: Callable[[Datum], bool], **values: Datum
) -> int:
    """Set columns in the rows whose column `tested` shows an active job. Return the number of these rows."""
    positions = {column.name: column.position for column in table.columns}
    replaced = {positions[name]: value for name, value in values.items()}
    count = 0

    async def change(rows: list[Row]) -> list[Row]:
        nonlocal count
        changed = []
        for row in rows:
            cells = replaced if is_active(row[positions[tested]]) else {}
            count += bool(cells)
            changed.append(tuple(cells.get(at, cell) for at, cell in enumerate(row)))
        return changed

    rewritten = await c.with_new_index_ids(table)
    await rewrite_table(c, table, rewritten, change, computed=())
    c.apply([rewritten])
    return count
