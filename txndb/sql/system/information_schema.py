"""The main views of information_schema, the SQL standard's description of schemas, tables, columns and constraints.

System schemas are listed too, as in PostgreSQL.

Reference: ISO/IEC 9075-11.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Final

from txndb.primitives.datum import Datum
from txndb.sql.binder.printing import definition_sql
from txndb.sql.catalog.acl.checker import AclChecker
from txndb.sql.catalog.acl.lists import SELECT
from txndb.sql.catalog.descriptors import (
    ArgumentDesc,
    ColumnDesc,
    SequenceDesc,
    TableDesc,
    TypeDesc,
    ViewDesc,
)
from txndb.sql.catalog.inheritance import table_of, visible_columns
from txndb.sql.catalog.names import collation_name
from txndb.sql.catalog.virtual import CatalogContext
from txndb.sql.system import objects
from txndb.sql.system.objects import (
    ACTION_NAMES,
    collation_of,
    default_text,
    has_default,
    key_kind,
    not_null_constraints,
    qualified_name,
    schema_name,
    view_text,
    yes,
)
from txndb.sql.system.relations import Row, View
from txndb.sql.system.routines import data_type_columns
from txndb.sql.system.sections import Later, each, later, shown_if, whole
from txndb.sql.types.core import (
    BIT,
    BPCHAR,
    DATE,
    FLOAT4,
    FLOAT8,
    INTERVAL,
    NUMERIC,
    TEXT,
    VARBIT,
    VARCHAR,
    find_type,
    format_type,
    type_by_oid,
)
from txndb.sql.types.datetime.interval import fields_of
from txndb.sql.types.numeric.decimals import numeric_precision_scale
from txndb.sql.types.typmods import character_length

_BITS: Final = {21: 16, 23: 32, 20: 64, 700: 24, 701: 53}
_CHARACTER_OCTETS_MAX: Final = 1 << 30
_TEMPORAL: Final = frozenset((1082, 1083, 1114, 1184, 1186, 1266))


def _schema_row(view: View, namespace: Row) -> Row:
    role = view.catalog.by_id(namespace["nspowner"])
    return {
        "catalog_name": view.info.database,
        "schema_name": namespace["nspname"],
        "schema_owner": role.name if role is not None else None,
    }


info_schemata = objects.pg_namespace.mapped(_schema_row)


def _table_names(database: str, schema: str, name: str) -> dict[str, Datum]:
    return {"table_catalog": database, "table_schema": schema, "table_name": name}


def _table_row(view: View, schema: str, name: str, kind: str, insertable: str) -> Row:
    facts = {"table_type": kind, "is_insertable_into": insertable, "is_typed": "NO"}
    return _table_names(view.info.database, schema, name) | facts


@whole
def _system_tables(view: View) -> Iterator[Row]:
    for relation in view.relations:
        kind = "VIEW" if relation.kind == "v" else "BASE TABLE"
        yield _table_row(view, relation.schema, relation.name, kind, "NO")


@each(TableDesc)
def _stored_table(view: View, table: TableDesc) -> Iterator[Row]:
    if not table.query:
        kind = "LOCAL TEMPORARY" if view.catalog.is_temporary(table) else "BASE TABLE"
        yield _table_row(view, schema_name(view, table.schema_id), table.name, kind, "YES")


@each(ViewDesc)
def _view_as_table(view: View, found: ViewDesc) -> Iterator[Row]:
    yield _table_row(view, schema_name(view, found.schema_id), found.name, "VIEW", yes(found.writable))


info_tables = _system_tables + _stored_table + _view_as_table
"""The users' relations, and the system's tables and views."""


@whole
def _system_views(view: View) -> Iterator[Row]:
    for relation in view.relations:
        if relation.kind == "v":
            yield _table_names(view.info.database, relation.schema, relation.name) | _view_columns(
                False, (), "none"
            )


@each(ViewDesc)
def _stored_view(view: View, found: ViewDesc) -> Iterator[Row]:
    instead = {event for t in found.triggers if t.timing == "INSTEAD" for event in t.events}
    yield {
        **qualified_name(view, "table", found),
        **_view_columns(found.writable, instead, dict(found.options).get("check_option", "none")),
        "view_definition": later(_text_for_owner, found),
    }


def _text_for_owner(context: CatalogContext, found: ViewDesc) -> str | None:
    return view_text(context, found) if context.info.acl_checker(context.catalog).owns(found) else None


info_views = _system_views + _stored_view


def _view_columns(writable: object, instead: Collection[str], check_option: str) -> dict[str, Datum]:
    return {
        "check_option": check_option.upper(),
        "is_updatable": yes(writable),
        "is_insertable_into": yes(writable),
        "is_trigger_updatable": yes("UPDATE" in instead),
        "is_trigger_deletable": yes("DELETE" in instead),
        "is_trigger_insertable_into": yes("INSERT" in instead),
    }


def size_columns(type_oid: int, typmod: int) -> dict[str, Datum]:
    """Return the columns of information_schema that give a type's length, precision and scale."""
    if type_oid in (BPCHAR.oid, VARCHAR.oid):
        length = character_length(typmod)
        if length < 0:
            return {"character_octet_length": _CHARACTER_OCTETS_MAX}
        return {"character_maximum_length": length, "character_octet_length": 4 * length}
    if type_oid in (BIT.oid, VARBIT.oid) and typmod >= 0:
        return {"character_maximum_length": typmod}
    if type_oid == TEXT.oid:
        return {"character_octet_length": _CHARACTER_OCTETS_MAX}
    if type_oid in _BITS:
        scale = None if type_oid in (FLOAT4.oid, FLOAT8.oid) else 0
        return {"numeric_precision": _BITS[type_oid], "numeric_precision_radix": 2, "numeric_scale": scale}
    if type_oid == NUMERIC.oid:
        precision, scale = numeric_precision_scale(typmod) if typmod >= 0 else (None, None)
        return {"numeric_precision": precision, "numeric_precision_radix": 10, "numeric_scale": scale}
    if type_oid == INTERVAL.oid and typmod >= 0:
        fields = fields_of(typmod).upper()
        precision = typmod & 0xFFFF
        known = precision <= 6
        if fields and known:
            fields += f"({precision})"
        return {"datetime_precision": precision if known else 6, "interval_type": fields or None}
    if type_oid in _TEMPORAL:
        return {"datetime_precision": 0 if type_oid == DATE.oid else typmod if typmod >= 0 else 6}
    return {}


def collation_columns(view: View, column: ColumnDesc) -> Row:
    """Return the collation_catalog, _schema and _name fields for a column, or nothing if it has the default
    collation.
    """
    schema, name = collation_name(view.catalog, collation_of(view.catalog, column)) or ("", "default")
    if name != "default":
        return {
            "collation_catalog": view.info.database,
            "collation_schema": schema,
            "collation_name": name,
        }
    return {}


def _column_row(
    database: str, schema: str, table: str, name: str, number: int, type_oid: int, typmod: int
) -> dict[str, Datum]:
    found = find_type(type_oid)
    array = found is not None and bool(found.element) and not found.is_vector
    return {
        **_table_names(database, schema, table),
        "column_name": name,
        "ordinal_position": number,
        "data_type": "ARRAY" if array else "character" if type_oid == BPCHAR.oid else format_type(type_oid),
        **size_columns(type_oid, typmod),
        "udt_catalog": database,
        "udt_schema": "pg_catalog",
        "udt_name": found.name if found is not None else None,
        "dtd_identifier": str(number),
        "is_self_referencing": "NO",
        "is_identity": "NO",
        "identity_cycle": "NO",
        "is_generated": "NEVER",
    }


@whole
def _system_columns(view: View) -> Iterator[Row]:
    for relation in view.relations:
        place = view.info.database, relation.schema, relation.name
        for number, found in enumerate(relation.columns, 1):
            yield {
                **_column_row(*place, found.name, number, found.type_oid, -1),
                "is_nullable": "NO" if found.not_null else "YES",
                "is_updatable": "NO",
            }


def _type_names(view: View, column: ColumnDesc) -> Row:
    """Return the information_schema fields that name a column's type.

    For a domain, the domain_* fields name the domain, and the other fields describe its base type.
    """
    domain = view.catalog.by_id(column.domain_id) if column.domain_id else None
    if not isinstance(domain, TypeDesc) or domain.base_oid != column.type_oid:
        return data_type_columns(view, column)
    base = ArgumentDesc("", domain.base_oid, domain.domain_id)
    return {**qualified_name(view, "domain", domain), **data_type_columns(view, base)}


def _identity(view: View, column: ColumnDesc) -> dict[str, Datum]:
    """Return the fields that describe GENERATED … AS IDENTITY."""
    sequence = view.catalog.by_id(column.sequence_id) if column.identity else None
    if not isinstance(sequence, SequenceDesc):
        return {}
    kind = {"is_identity": "YES", "identity_generation": "ALWAYS" if column.identity == "a" else "BY DEFAULT"}
    if column.has_parent_identity:
        return kind
    return {
        **kind,
        "identity_start": str(sequence.start),
        "identity_increment": str(sequence.increment),
        "identity_maximum": str(sequence.max_value),
        "identity_minimum": str(sequence.lowest),
        "identity_cycle": yes(sequence.cycle),
    }


def _is_identity(view: View, sequence: SequenceDesc) -> bool:
    owner = view.catalog.by_id(sequence.owner_table_id) if sequence.owner_table_id else None
    return isinstance(owner, TableDesc) and any(
        column.sequence_id == sequence.id and column.identity for column in owner.columns
    )


def is_nullable(view: View, column: ColumnDesc) -> str:
    """Return "NO" if the column, or the domain that is its type, is NOT NULL."""
    domain = view.catalog.by_id(column.domain_id) if column.domain_id else None
    by_domain = isinstance(domain, TypeDesc) and domain.base_oid == column.type_oid and domain.not_null
    return yes(not (by_domain or column.refuses_nulls))


def _default(owner: TableDesc | ViewDesc, column: ColumnDesc) -> Later | None:
    return later(default_text, owner, column) if has_default(column) else None


def _stored_column(view: View, owner: TableDesc | ViewDesc, column: ColumnDesc) -> Row:
    place = view.info.database, schema_name(view, owner.schema_id), owner.name
    row = _column_row(*place, column.name, column.position + 1, column.type_oid, column.typmod)
    return {**row, **_type_names(view, column), "is_nullable": is_nullable(view, column)}


@each(ViewDesc)
def _view_column_rows(view: View, found: ViewDesc) -> Iterator[Row]:
    for column in found.columns:
        yield {
            **_stored_column(view, found, column),
            **collation_columns(view, column),
            "column_default": _default(found, column),
            "is_updatable": yes(column.position in found.writable),
        }


@each(TableDesc)
def _table_column_rows(view: View, table: TableDesc) -> Iterator[Row]:
    if table.query:  # the standard has no materialized views
        return
    for column in visible_columns(table).values():
        field = "column_default" if column.generated is None else "generation_expression"
        yield {
            **_stored_column(view, table, column),
            field: _default(table, column),
            **_identity(view, column),
            **collation_columns(view, column),
            "is_generated": "NEVER" if column.generated is None else "ALWAYS",
            "is_updatable": "YES",
        }


info_columns = _system_columns + _view_column_rows + _table_column_rows


def _constraint_row(view: View, table: TableDesc, name: str, on: TableDesc) -> Row:
    return qualified_name(view, "constraint", table, name) | qualified_name(view, "table", on)


def _constraints(view: View, table: TableDesc) -> Iterator[tuple[str, str, list[int]]]:
    """List a table's constraints as (name, type, attnums). As in the SQL standard, NOT NULL counts as a constraint."""
    for index in table.named_indexes:
        if (index is table.primary or index.constraint) and (kind := key_kind(table, index)) != "EXCLUDE":
            yield index.name, kind, [at + 1 for at in index.columns]
    for check in table.checks:
        yield check.name, "CHECK", [at + 1 for at in check.expression.own_columns]
    for key in table.foreign_keys:
        yield key.name, "FOREIGN KEY", [position + 1 for position in key.columns]
    for name, column in _not_nulls(view, table):
        yield name, "CHECK", [] if column is None else [column.position + 1]


def _not_nulls(view: View, owner: TableDesc | TypeDesc) -> Iterator[tuple[str, ColumnDesc | None]]:
    """List the name and the column of each NOT NULL constraint."""
    return ((constraint.name, column) for _, constraint, column in not_null_constraints(view.catalog, owner))


@each(TableDesc)
def info_table_constraints(view: View, table: TableDesc) -> Iterator[Row]:
    deferrals = {index.name: index.deferral for index in table.indexes}
    deferrals.update({key.name: key.deferral for key in table.foreign_keys})
    alike = [index.name for index in table.indexes if not index.nulls_distinct]
    unenforced = [key.name for key in table.foreign_keys if not key.enforced]
    unenforced += [check.name for check in table.checks if not check.enforced]
    for name, kind, _ in _constraints(view, table):
        deferral = deferrals.get(name, "")
        row = {
            **_constraint_row(view, table, name, table),
            "constraint_type": kind,
            "is_deferrable": yes(deferral),
            "initially_deferred": "YES" if deferral == "d" else "NO",
            "enforced": yes(name not in unenforced),
            "nulls_distinct": None if kind != "UNIQUE" else "NO" if name in alike else "YES",
        }
        yield shown_if(row, _may_do_more_than_read, table)


@each(TableDesc)
def info_referential_constraints(view: View, table: TableDesc) -> Iterator[Row]:
    for key in table.foreign_keys:
        parent = table_of(view.catalog, key.table_id)
        index = parent.referenced_index(key.referenced, key.has_period)
        row = {
            **qualified_name(view, "constraint", table, key.name),
            **(
                qualified_name(view, "unique_constraint", parent, index.name)
                if index and index.constraint
                else {}
            ),
            "match_option": "FULL" if key.match == "f" else "NONE",
            "update_rule": ACTION_NAMES[key.on_update],
            "delete_rule": ACTION_NAMES[key.on_delete],
        }
        yield shown_if(row, _may_do_more_than_read, table)


def _may_do_more_than_read(may: AclChecker, table: TableDesc) -> bool:
    given = [may.privileges(table), *(may.given(column.acl) for column in table.columns)]
    return may.owns(table) or any(set(privileges) - {SELECT} for privileges in given)


def _for_owner(row: Row, owned: TableDesc | TypeDesc) -> Row:
    return shown_if(row, AclChecker.owns, owned)


def _places_in_key(view: View, table: TableDesc, name: str) -> list[int | None]:
    """Return the position of each foreign key column within the referenced key."""
    for key in table.foreign_keys:
        parent = view.catalog.by_id(key.table_id)
        if key.name == name and isinstance(parent, TableDesc):
            index = parent.referenced_index(key.referenced, key.has_period)
            columns = () if index is None else parent.referenced_columns(index)
            return [columns.index(p) + 1 if columns else None for p in key.referenced]
    return []


@each(TableDesc, TypeDesc)
def info_check_constraints(view: View, owner: TableDesc | TypeDesc) -> Iterator[Row]:
    """List the CHECK constraints of a table or a domain, and NOT NULL."""
    clauses: list[tuple[str, object]] = [
        (check.name, later(definition_sql, check.expression, owner)) for check in owner.checks
    ]
    for name, column in _not_nulls(view, owner):
        clauses.append((name, f"{'VALUE' if column is None else column.name} IS NOT NULL"))
    for name, clause in clauses:
        yield _for_owner({**qualified_name(view, "constraint", owner, name), "check_clause": clause}, owner)


@each(TableDesc)
def info_key_column_usage(view: View, table: TableDesc) -> Iterator[Row]:
    """List columns of PRIMARY KEY, UNIQUE and FOREIGN KEY constraints."""
    for name, kind, numbers in _constraints(view, table):
        if kind != "CHECK":
            places = _places_in_key(view, table, name) if kind == "FOREIGN KEY" else [None] * len(numbers)
            for at, number in enumerate(numbers, 1):
                yield {
                    **_constraint_row(view, table, name, table),
                    "column_name": table.column_at(number - 1).name,
                    "ordinal_position": at,
                    "position_in_unique_constraint": places[at - 1],
                }


@each(TableDesc)
def info_constraint_column_usage(view: View, table: TableDesc) -> Iterator[Row]:
    """List the columns that each key or CHECK constraint uses. For a foreign key, these are the referenced columns."""
    for name, kind, numbers in _constraints(view, table):
        if kind == "FOREIGN KEY":
            continue
        for number in numbers:
            column = table.column_at(number - 1).name
            yield _for_owner({**_constraint_row(view, table, name, table), "column_name": column}, table)
    for key in table.foreign_keys:
        parent = table_of(view.catalog, key.table_id)
        for position in key.referenced:
            column = parent.column_at(position).name
            yield _for_owner(
                {**_constraint_row(view, table, key.name, parent), "column_name": column}, parent
            )


@each(TableDesc)
def info_constraint_table_usage(view: View, table: TableDesc) -> Iterator[Row]:
    """List the table of each primary key and unique constraint, and the referenced table of each foreign key."""
    for name, kind, _ in _constraints(view, table):
        if kind not in ("CHECK", "FOREIGN KEY"):
            yield _for_owner(_constraint_row(view, table, name, table), table)
    for key in table.foreign_keys:
        parent = table_of(view.catalog, key.table_id)
        yield _for_owner(_constraint_row(view, table, key.name, parent), parent)


@each(SequenceDesc)
def info_sequences(view: View, sequence: SequenceDesc) -> Iterator[Row]:
    if _is_identity(view, sequence):
        return
    yield {
        **qualified_name(view, "sequence", sequence),
        "data_type": str(type_by_oid(sequence.type_oid)),
        "numeric_precision": _BITS[sequence.type_oid],
        "numeric_precision_radix": 2,
        "numeric_scale": 0,
        "start_value": str(sequence.start),
        "minimum_value": str(sequence.lowest),
        "maximum_value": str(sequence.max_value),
        "increment": str(sequence.increment),
        "cycle_option": yes(sequence.cycle),
    }


def info_information_schema_catalog_name(view: View) -> Iterator[Row]:
    yield {"catalog_name": view.info.database}
