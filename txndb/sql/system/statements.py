"""The views and functions of the extension pg_stat_statements. They add up the statistics of all nodes."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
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
from txndb.sql.types.postgres_versions import POSTGRES_15, POSTGRES_18, PostgresVersion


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
    return list(map(packer(relation), rows if with_text else ({**row, "query": None} for row in rows)))


def _reset(context: CatalogContext, *chosen: int) -> str:
    context.info.acl_checker(context.catalog).must_be_superuser("reset the statement statistics")
    wait(context.info.backend.statements.reset(StatementFilter(*chosen)))
    return ""


def _listing_function(postgres: PostgresVersion) -> CatalogFunction:
    relation = next(one for one in read_relations(postgres.major) if one.name == "pg_stat_statements")
    columns = tuple((type_by_oid(column.type_oid), column.name) for column in relation.columns)
    return CatalogFunction(
        relation.name, (BOOL,), RECORD, partial(_listed, relation), columns=columns, volatility="v"
    )


def statement_functions() -> Iterator[CatalogFunction]:
    yield replace(_listing_function(POSTGRES_15), form_in_18=_listing_function(POSTGRES_18))
    yield CatalogFunction(
        "pg_stat_statements_reset", (OID, OID, INT8), VOID, _reset, optional=3, volatility="v"
    )
