"""The views of pg_catalog: pg_tables, pg_indexes, pg_sequences, pg_settings, …"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

from txndb.encoding.values import Interval
from txndb.sql.bridge import wait, yield_point
from txndb.sql.catalog.acl.checker import role_name
from txndb.sql.catalog.acl.lists import SELECT, USAGE
from txndb.sql.catalog.descriptors import ROOT_ROLE_ID, SequenceDesc, TableDesc, ViewDesc
from txndb.sql.catalog.parameters import SETTINGS
from txndb.sql.catalog.setting_descriptions import describe_setting
from txndb.sql.catalog.tablespaces import tablespace_name
from txndb.sql.catalog.virtual import session_of
from txndb.sql.system.objects import index_definition, schema_name, view_text
from txndb.sql.system.relations import Row, View
from txndb.sql.system.sections import each, later, whole
from txndb.sql.types.datetime.calendar import UNIX_EPOCH_US
from txndb.sql.types.zonenames import ABBREVIATIONS, CHANGING, DAYLIGHT_SAVING
from txndb.sql.types.zones import named_zones, zone_by_name


@whole
def _system_tables(view: View) -> Iterator[Row]:
    for relation in view.relations:
        if relation.kind == "r":
            yield {
                "schemaname": relation.schema,
                "tablename": relation.name,
                "tableowner": role_name(view.catalog, ROOT_ROLE_ID),
            }


@each(TableDesc)
def _stored_table(view: View, table: TableDesc) -> Iterator[Row]:
    if table.query:
        return
    yield {
        "schemaname": schema_name(view, table.schema_id),
        "tablename": table.name,
        "tableowner": role_name(view.catalog, table.owner_id),
        "hasindexes": table.has_primary_key or bool(table.indexes),
        "tablespace": tablespace_name(view.catalog, table),
        "hasrules": False,
        "hastriggers": bool(table.triggers or table.foreign_keys or view.catalog.is_referenced(table.id)),
        "rowsecurity": table.row_security,
    }


pg_tables = _system_tables + _stored_table


@whole
def _system_views(view: View) -> Iterator[Row]:
    for relation in view.relations:
        if relation.kind == "v":
            yield {
                "schemaname": relation.schema,
                "viewname": relation.name,
                "viewowner": role_name(view.catalog, ROOT_ROLE_ID),
            }


@each(ViewDesc)
def _stored_view(view: View, found: ViewDesc) -> Iterator[Row]:
    yield {
        "schemaname": schema_name(view, found.schema_id),
        "viewname": found.name,
        "viewowner": role_name(view.catalog, found.owner_id),
        "definition": later(view_text, found),
    }


pg_views = _system_views + _stored_view


@each(TableDesc)
def pg_matviews(view: View, table: TableDesc) -> Iterator[Row]:
    if table.query:
        yield {
            "schemaname": schema_name(view, table.schema_id),
            "matviewname": table.name,
            "matviewowner": role_name(view.catalog, table.owner_id),
            "hasindexes": bool(table.indexes),
            "tablespace": tablespace_name(view.catalog, table),
            "ispopulated": table.populated,
            "definition": later(view_text, table),
        }


@each(TableDesc)
def pg_indexes(view: View, table: TableDesc) -> Iterator[Row]:
    schema = schema_name(view, table.schema_id)
    for index in table.named_indexes:
        yield {
            "schemaname": schema,
            "tablename": table.name,
            "indexname": index.name,
            "tablespace": tablespace_name(view.catalog, table, index),
            "indexdef": later(index_definition, table, index, schema),
        }


def pg_sequences(view: View) -> Iterator[Row]:
    """List the sequences. The last value is shown to roles that may use or read the sequence."""
    may = view.info.acl_checker(view.catalog)
    sequences = view.wanted(SequenceDesc)
    last_values = wait(session_of(view.info.backend.env).sequences.last_values(sequences))
    for sequence in sequences:
        yield_point(5)
        yield {
            "schemaname": schema_name(view, sequence.schema_id),
            "sequencename": sequence.name,
            "sequenceowner": role_name(view.catalog, sequence.owner_id),
            "data_type": sequence.type_oid,
            "start_value": sequence.start,
            "min_value": sequence.lowest,
            "max_value": sequence.max_value,
            "increment_by": sequence.increment,
            "cycle": sequence.cycle,
            "cache_size": sequence.cache,
            "last_value": last_values.get(sequence.id) if may.has(sequence, SELECT + USAGE) else None,
        }


@each(TableDesc)
def pg_statio_user_tables(view: View, table: TableDesc) -> Iterator[Row]:
    """List the tables. Their I/O counters are not collected."""
    yield {"relid": table.id, "schemaname": schema_name(view, table.schema_id), "relname": table.name}


pg_statio_all_tables = pg_statio_user_tables


def pg_settings(view: View) -> Iterator[Row]:
    parameters = view.info.parameters
    if parameters is None:
        return
    for key, one in SETTINGS.items():
        if not one.is_listed:
            continue
        value, default = parameters.described(key)
        low, high = one.values if one.type in ("integer", "real") else (None, None)
        if key == "server_version_num":
            low = high = value
        yield {
            "name": one.name,
            "setting": value,
            "unit": one.unit or None,
            "short_desc": describe_setting(one.name),
            "context": one.context[0],
            "vartype": one.type,
            "source": "default" if value == default else "session",
            "min_val": low,
            "max_val": high,
            "enumvals": one.choices or None,
            "boot_val": one.default,
            "reset_val": default,
            "pending_restart": False,
        }


def pg_prepared_statements(view: View) -> Iterator[Row]:
    """List the session's prepared statements. Generic and custom plans are not counted."""
    for name, text, time_us, types, results, by_statement in (
        view.info.prepared() if view.info.prepared else ()
    ):
        yield {
            "name": name,
            "statement": text,
            "prepare_time": time_us,
            "parameter_types": types,
            "result_types": results,
            "from_sql": by_statement,
            "generic_plans": 0,
            "custom_plans": 0,
        }


def pg_cursors(view: View) -> Iterator[Row]:
    """List the session's cursors and portals."""
    columns = ("name", "statement", "is_holdable", "is_binary", "is_scrollable", "creation_time")
    for row in view.info.cursors():
        yield dict(zip(columns, row, strict=True))


def pg_timezone_names(view: View) -> Iterator[Row]:
    """List the zones of the host's time zone database, as they are now."""
    now = datetime.fromtimestamp(view.info.wall_us() // 1_000_000, UTC)
    for zone in named_zones():
        local = now.astimezone(zone)
        offset = Interval(0, 0, (local.utcoffset() or timedelta()) // timedelta(microseconds=1))
        yield {"name": zone.key, "abbrev": local.tzname(), "utc_offset": offset, "is_dst": bool(local.dst())}


def pg_timezone_abbrevs(view: View) -> Iterator[Row]:
    now_us = view.info.wall_us() - UNIX_EPOCH_US
    for name in sorted({*ABBREVIATIONS, *CHANGING}):
        offset = Interval(0, 0, zone_by_name(name).offset_at(now_us) * 1_000_000)
        yield {"abbrev": name.upper(), "utc_offset": offset, "is_dst": name in DAYLIGHT_SAVING}
