"""Shows the statistics of tables and indexes: pg_stats, pg_statistic, the pg_stat views, and the sizes in pg_class."""

from __future__ import annotations

from array import array
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from functools import partial
from typing import Final, NamedTuple

from msgspec.structs import replace

from txndb.exceptions import SqlError
from txndb.primitives.datum import Datum
from txndb.sql.bridge import wait, yield_point
from txndb.sql.catalog.acl.lists import SELECT
from txndb.sql.catalog.descriptors import ColumnDesc, IndexDesc, TableDesc, column_type
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.statistics import ColumnStatistics, TableSummary, has_histogram
from txndb.sql.catalog.virtual import CatalogContext, RowRequest, SessionInfo, VirtualTable
from txndb.sql.functions.definition import CatalogFunction
from txndb.sql.system.objects import index_attribute_names, schema_name
from txndb.sql.system.relations import Row, View
from txndb.sql.types import text_formatter
from txndb.sql.types.context import SEQUENTIAL, ScanTarget
from txndb.sql.types.core import INT8, OID, TIMESTAMPTZ
from txndb.sql.types.datetime.calendar import UNIX_EPOCH_US

PAGE_BYTES: Final = 8192
_COUNTERS: Final = {
    "live_tuples": "rows",
    "mod_since_analyze": "changed",
    "tuples_inserted": "inserted",
    "tuples_updated": "updated",
    "tuples_deleted": "deleted",
    "analyze_count": "analyze_count",
    "autoanalyze_count": "autoanalyze_count",
    "vacuum_count": "vacuum_count",
}
"""Maps the functions pg_stat_get_… to the fields of `TableSummary`."""


def _reader(info: SessionInfo) -> object:
    """Return the current transaction's uncommitted changes to table statistics, or None if it has none.

    Statistics look-ups take this value so that a transaction sees the results of its own ANALYZE.
    """
    return (info.running and info.running.table_events) or None


def _real(value: float) -> float:
    return array("f", (value,))[0]


class _Attribute(NamedTuple):
    """An analyzed column of a table, or an expression of one of its indexes."""

    table: TableDesc
    relation: TableDesc | IndexDesc
    number: int
    column: ColumnDesc
    inherited: bool
    found: ColumnStatistics


def _attributes(view: View) -> Iterator[_Attribute]:
    for table in view.wanted(TableDesc):
        for inherited in (False, True):
            found = view.info.statistics.analyzed_columns(table, inherited, _reader(view.info))
            yield_point(1 + 100 * len(found))
            for column in table.columns if found else ():
                if column.position in found and not (column.hidden or column.is_computed_on_read):
                    yield _Attribute(
                        table, table, column.position + 1, column, inherited, found[column.position]
                    )
            for index in table.indexes if found and not inherited else ():
                for at, column in enumerate(map(table.column_at, index.columns)):
                    if column.position in found and column.hidden:
                        yield _Attribute(table, index, at + 1, column, False, found[column.position])


def _attribute_name(view: View, one: _Attribute) -> str:
    """Return pg_stats.attname. pg_dump 18 looks up that of an index expression in pg_attribute."""
    if isinstance(one.relation, IndexDesc):
        return index_attribute_names(view.catalog, one.table, one.relation)[one.number - 1]
    return one.column.name


def _lists(view: View, one: _Attribute) -> tuple[list[str] | None, list[float] | None, list[str] | None]:
    """Return the most common values, their frequencies and the histogram."""
    type_ = column_type(one.column)
    found = one.found
    show = text_formatter(type_, view.info.backend.env)
    try:
        common = list(map(show, found.common_values))
        bounds = list(map(show, found.histogram)) if has_histogram(type_) else []
    except SqlError:  # a value is the label of an enum that is newer than this transaction's catalog
        return None, None, None
    return common or None, list(map(_real, found.common_frequencies)) or None, bounds or None


def pg_stats(view: View) -> Iterator[Row]:
    """List the statistics of the columns that the current role may read.

    Tables on which row-level security applies to that role are left out.
    """
    may = view.info.acl_checker(view.catalog)
    for one in _attributes(view):
        table = one.table
        found = one.found
        is_readable = (
            may.has_columns(table, SELECT, (one.column.position,))
            if one.relation is table
            else may.owns(table)
        )
        if is_readable and not may.is_under_policies(table):
            common, frequencies, bounds = _lists(view, one)
            yield {
                "schemaname": schema_name(view, table.schema_id),
                "tablename": one.relation.name,
                "attname": _attribute_name(view, one),
                "inherited": one.inherited,
                "null_frac": _real(found.null_fraction),
                "avg_width": found.width,
                "n_distinct": _real(found.distinct),
                "most_common_vals": common,
                "most_common_freqs": frequencies,
                "histogram_bounds": bounds,
                "correlation": None if found.correlation is None else _real(found.correlation),
            }


def pg_statistic(view: View) -> Iterator[Row]:
    for one in _attributes(view):
        found = one.found
        (common, frequencies, bounds) = _lists(view, one)
        correlation = None if found.correlation is None else [_real(found.correlation)]
        row: dict[str, Datum] = {
            "starelid": one.relation.oid if isinstance(one.relation, IndexDesc) else one.relation.id,
            "staattnum": one.number,
            "stainherit": one.inherited,
            "stanullfrac": _real(found.null_fraction),
            "stawidth": found.width,
            "stadistinct": _real(found.distinct),
        }
        slots = [
            slot
            for slot in ((1, frequencies, common), (2, None, bounds), (3, correlation, None))
            if any(slot[1:])
        ]
        for at, (kind, numbers, values) in enumerate(slots, 1):
            row |= {f"stakind{at}": kind, f"stanumbers{at}": numbers, f"stavalues{at}": values}
        yield row


def _time(unix_us: int) -> int | None:
    return unix_us - UNIX_EPOCH_US if unix_us else None


def _scans_of_all_nodes(view: View) -> Mapping[ScanTarget, int]:
    """Return the sums over the nodes that answer."""
    totals: Counter[ScanTarget] = Counter()
    for report in wait(view.info.backend.statements.reports()):
        totals.update(dict(report.scans))
        yield_point(len(report.scans))
    return totals


def _scan_count(scans: Mapping[ScanTarget, int], table: TableDesc, index_ids: list[int]) -> int | None:
    if not index_ids:
        return None
    return sum(scans[table.id, index_id] for index_id in index_ids)


def pg_stat_user_indexes(view: View) -> Iterator[Row]:
    scans = _scans_of_all_nodes(view)
    for table in view.wanted(TableDesc):
        yield_point(10)
        for index in () if table.strategy else table.named_indexes:
            yield {
                "relid": table.id,
                "indexrelid": index.oid,
                "schemaname": schema_name(view, table.schema_id),
                "relname": table.name,
                "indexrelname": index.name,
                "idx_scan": _scan_count(scans, table, [index.id]),
            }


def pg_stat_user_tables(view: View) -> Iterator[Row]:
    scans = _scans_of_all_nodes(view)
    for table in view.wanted(TableDesc):
        summary = view.info.statistics.summary(table.id, _reader(view.info))
        yield_point(10)
        yield {
            "relid": table.id,
            "schemaname": schema_name(view, table.schema_id),
            "relname": table.name,
            "seq_scan": _scan_count(scans, table, [SEQUENTIAL]),
            "idx_scan": _scan_count(scans, table, [index.id for index in table.named_indexes]),
            "n_tup_ins": summary.inserted,
            "n_tup_upd": summary.updated,
            "n_tup_del": summary.deleted,
            "n_tup_hot_upd": 0,
            "n_live_tup": summary.rows,
            "n_mod_since_analyze": summary.changed,
            "last_vacuum": _time(summary.vacuum_us),
            "last_analyze": _time(summary.analyze_us),
            "last_autoanalyze": _time(summary.autoanalyze_us),
            "vacuum_count": summary.vacuum_count,
            "autovacuum_count": 0,
            "analyze_count": summary.analyze_count,
            "autoanalyze_count": summary.autoanalyze_count,
        }


pg_stat_all_tables = pg_stat_user_tables
pg_stat_all_indexes = pg_stat_user_indexes


def _counter(field: str, context: CatalogContext, oid: int) -> int:
    counted: int = getattr(context.info.statistics.summary(oid, _reader(context.info)), field)
    return counted


def _last_time(action: str, context: CatalogContext, oid: int) -> int | None:
    return _time(_counter(f"{action}_us", context, oid))


def counter_functions() -> Iterator[CatalogFunction]:
    for action in ("analyze", "autoanalyze", "vacuum"):
        name = f"pg_stat_get_last_{action}_time"
        yield CatalogFunction(name, (OID,), TIMESTAMPTZ, partial(_last_time, action), reads_catalog=False)
    # There is no autovacuum, as pg_stat_user_tables also shows.
    yield CatalogFunction(
        "pg_stat_get_last_autovacuum_time",
        (OID,),
        TIMESTAMPTZ,
        lambda context, oid: None,
        reads_catalog=False,
    )
    yield CatalogFunction(
        "pg_stat_get_autovacuum_count", (OID,), INT8, lambda context, oid: 0, reads_catalog=False
    )
    for name, field in _COUNTERS.items():
        yield CatalogFunction(
            f"pg_stat_get_{name}", (OID,), INT8, partial(_counter, field), reads_catalog=False
        )


def _sizes(table: TableDesc, summary: TableSummary) -> Iterator[tuple[int, tuple[int, float]]]:
    """Yield the oid, pages and rows of a table and its indexes, as of the last ANALYZE or VACUUM."""
    if summary.index_id == table.primary.id and (summary.analyses or summary.vacuum_count):
        size_bytes = round(summary.counted_rows * summary.row_bytes)
        yield table.id, (-1 if table.strategy else -(-size_bytes // PAGE_BYTES), _real(summary.counted_rows))
        for index in () if table.strategy else table.all_indexes:
            if index.id in summary.index_sizes:
                entries, size_bytes = summary.index_sizes[index.id]
                yield index.oid, (-(-size_bytes // PAGE_BYTES), _real(entries))


def with_sizes(pg_class: VirtualTable) -> VirtualTable:
    """Return pg_class with `relpages` and `reltuples` filled in. They can change while the catalog does not."""
    at = [column.name for column in pg_class.columns].index("relpages")

    def sized(
        catalog: Catalog, info: SessionInfo, rows: Iterable[tuple[Datum, ...]]
    ) -> list[tuple[Datum, ...]]:
        rows = list(rows)
        table_ids = {table_id for row in rows for table_id in catalog.ids_under(row[0])}
        sizes = dict(
            size
            for table in map(catalog.descriptors.get, table_ids)
            if isinstance(table, TableDesc)
            for size in _sizes(table, info.statistics.summary(table.id, _reader(info)))
        )
        return [(*row[:at], *sizes[row[0]], *row[at + 2 :]) if row[0] in sizes else row for row in rows]

    def scan(catalog: Catalog, info: SessionInfo, request: RowRequest) -> Iterator[list[tuple[Datum, ...]]]:
        assert pg_class.scan is not None
        batches = pg_class.scan(catalog, info, request)
        if request.needed is None or at in request.needed or at + 1 in request.needed:
            return map(partial(sized, catalog, info), batches)
        return batches

    return replace(
        pg_class, rows=lambda catalog, info: sized(catalog, info, pg_class.rows(catalog, info)), scan=scan
    )
