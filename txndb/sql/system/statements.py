"""The views and functions of the extension pg_stat_statements. They add up the statistics of all nodes."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from math import sqrt

from txndb.primitives.datum import Datum
from txndb.sql.bridge import wait
from txndb.sql.catalog.activity import StatementCounts, StatementFilter, StatementKey
from txndb.sql.catalog.descriptors import READ_ALL_STATS_ID
from txndb.sql.catalog.virtual import CatalogContext
from txndb.sql.functions.definition import CatalogFunction
from txndb.sql.system.relations import Relation, Row, View, packer, read_relations
from txndb.sql.types.core import BOOL, INT8, OID, RECORD, VOID, type_by_oid
from txndb.sql.types.datetime.calendar import UNIX_EPOCH_US


def pg_stat_statements(view: View) -> Iterator[Row]:
    totals: dict[StatementKey, StatementCounts] = {}
    reports = wait(view.info.backend.statements.reports())
    for report in reports:
        for key, counts in report.entries:
            totals.setdefault(key, StatementCounts()).add(counts)
    reset_at = min(report.reset_us for report in reports) - UNIX_EPOCH_US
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
            "stats_since": reset_at,
            "minmax_stats_since": reset_at,
        }


def pg_stat_statements_info(view: View) -> Iterator[Row]:
    reports = wait(view.info.backend.statements.reports())
    reset_us = min(report.reset_us for report in reports)
    yield {"dealloc": sum(report.evictions for report in reports), "stats_reset": reset_us - UNIX_EPOCH_US}


def _listed(relation: Relation, context: CatalogContext, with_text: bool) -> list[tuple[Datum, ...]]:
    rows = pg_stat_statements(View(context.catalog.tracking(None), context.info, ()))
    packed = map(packer(relation), rows if with_text else ({**row, "query": None} for row in rows))
    return [row[: len(relation.columns)] for row in packed]


def _reset(context: CatalogContext, *chosen: int) -> str:
    context.info.acl_checker(context.catalog).must_be_superuser("reset the statement statistics")
    wait(context.info.backend.statements.reset(StatementFilter(*chosen)))
    return ""


def statement_functions() -> Iterator[CatalogFunction]:
    relation = next(one for one in read_relations() if one.name == "pg_stat_statements")
    columns = tuple((type_by_oid(column.type_oid), column.name) for column in relation.columns)
    yield CatalogFunction(
        relation.name, (BOOL,), RECORD, partial(_listed, relation), columns=columns, volatility="v"
    )
    yield CatalogFunction(
        "pg_stat_statements_reset", (OID, OID, INT8), VOID, _reset, optional=3, volatility="v"
    )
