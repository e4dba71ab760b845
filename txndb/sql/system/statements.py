"""The views and functions of the extension pg_stat_statements. They add up the statistics of all nodes."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from math import sqrt
from typing import Final

from txndb.primitives.datum import Datum
from txndb.sql.bridge import wait
from txndb.sql.catalog.activity import StatementCounts, StatementFilter, StatementKey
from txndb.sql.catalog.descriptors import READ_ALL_STATS_ID
from txndb.sql.catalog.virtual import CatalogContext
from txndb.sql.functions.definition import CatalogFunction
from txndb.sql.system.relations import Row, View, packer, read_relations
from txndb.sql.types.core import BOOL, INT8, OID, RECORD, VOID, type_by_oid
from txndb.sql.types.datetime.calendar import UNIX_EPOCH_US

_VIEW: Final = next(one for one in read_relations() if one.name == "pg_stat_statements")


def pg_stat_statements(view: View) -> Iterator[Row]:
    totals: dict[StatementKey, StatementCounts] = {}
    for report in wait(view.info.backend.statements.reports()):
        for key, counts in report.entries:
            totals.setdefault(key, StatementCounts()).add(counts)
    may = view.info.acl_checker(view.catalog)
    sees_all = may.acts_for(READ_ALL_STATS_ID)
    for key, counts in totals.items():
        mean_us = counts.total_us / counts.calls
        is_visible = sees_all or key.role_id == view.info.role_id
        yield {
            "userid": key.role_id,
            "dbid": key.database_id,
            "toplevel": True,
            "queryid": key.query_id if is_visible else None,
            "query": key.text if is_visible else "<insufficient privilege>",
            "calls": counts.calls,
            "total_exec_time": counts.total_us / 1000,
            "min_exec_time": counts.shortest_us / 1000,
            "max_exec_time": counts.longest_us / 1000,
            "mean_exec_time": mean_us / 1000,
            "stddev_exec_time": sqrt(max(0.0, counts.squares / counts.calls - mean_us * mean_us)) / 1000,
            "rows": counts.rows,
        }


def pg_stat_statements_info(view: View) -> Iterator[Row]:
    reports = wait(view.info.backend.statements.reports())
    reset_us = min(report.reset_us for report in reports)
    yield {"dealloc": sum(report.evictions for report in reports), "stats_reset": reset_us - UNIX_EPOCH_US}


def _listed(context: CatalogContext, with_text: bool) -> list[tuple[Datum, ...]]:
    rows = pg_stat_statements(View(context.catalog.tracking(None), context.info, ()))
    return list(map(packer(_VIEW), rows if with_text else ({**row, "query": None} for row in rows)))


def _reset(context: CatalogContext, *chosen: int) -> str:
    context.info.acl_checker(context.catalog).must_be_superuser("reset the statement statistics")
    wait(context.info.backend.statements.reset(StatementFilter(*chosen)))
    return ""


def statement_functions() -> Iterator[CatalogFunction]:
    f = partial(CatalogFunction, volatility="v")
    columns = tuple((type_by_oid(column.type_oid), column.name) for column in _VIEW.columns)
    yield f("pg_stat_statements", (BOOL,), RECORD, _listed, columns=columns)
    yield f("pg_stat_statements_reset", (OID, OID, INT8), VOID, _reset, optional=3)
