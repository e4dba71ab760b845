"""Resolves and checks the tables and schemas that CREATE and ALTER PUBLICATION list."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple, NoReturn

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.acl.lists import noun
from txndb.sql.catalog.definitions import Definition
from txndb.sql.catalog.descriptors import PublishedTable, SchemaDesc, TableDesc, is_unlogged
from txndb.sql.catalog.inheritance import hierarchy_of
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.expressions.definitions import define_row_filter, is_mutable, row_binder
from txndb.sql.ddl.lookup import column_of
from txndb.sql.parse import ast
from txndb.sql.parse.ast.replication import PublicationObject, PublicationSchema, PublicationTable
from txndb.sql.parse.walk import nodes_in
from txndb.sql.plan.expr import walk
from txndb.sql.types.core import USER_TYPES, type_extension

_SYSTEM_COLUMNS: Final = ("tableoid", "ctid", "xmin", "xmax", "cmin", "cmax")


class ListedTable(NamedTuple):
    """A table, and the item that lists it or its inheritance parent."""

    table: TableDesc
    item: PublicationTable


def _refuse(kind: str, name: str, what: str) -> NoReturn:
    raise sql_error(
        SqlState.INVALID_PARAMETER_VALUE,
        f'cannot add {kind} "{name}" to publication',
        detail=f"This operation is not supported for {what}.",
    )


def listed_schemas(c: DdlContext, objects: Sequence[PublicationObject]) -> list[SchemaDesc]:
    """Return the listed schemas, each once."""
    schemas = [_find_schema(c, item.name) for item in objects if isinstance(item, PublicationSchema)]
    return list({schema.id: schema for schema in schemas}.values())


def _find_schema(c: DdlContext, name: str | None) -> SchemaDesc:
    if name is None:
        path = [entry for entry in c.info.effective_path(c.catalog) if entry != c.info.temporary]
        for schema in c.catalog.schemas_named(c.info.database_id, path):
            return schema
        raise sql_error(SqlState.INVALID_SCHEMA_NAME, "no schema has been selected for CURRENT_SCHEMA")
    if name in ("pg_catalog", "pg_toast", "information_schema"):
        _refuse("schema", name, "system schemas")
    schema = c.find_schema(name)
    if name.startswith("pg_temp_"):
        _refuse("schema", name, "temporary schemas")
    return schema


def listed_tables(c: DdlContext, objects: Sequence[PublicationObject]) -> list[ListedTable]:
    """Return the listed tables and their inheritance children, each once."""
    listed: dict[int, ListedTable] = {}
    for item in objects:
        if isinstance(item, PublicationTable):
            named = _find_table(c, item.name)
            for table in [named] if item.name.only or named.strategy else hierarchy_of(c.catalog, named):
                if table.id in listed:
                    _check_repetition(listed[table.id], item)
                listed[table.id] = ListedTable(table, item)
    return list(listed.values())


def _find_table(c: DdlContext, name: ast.Name) -> TableDesc:
    relation = c.relation(name)
    if isinstance(relation, TableDesc) and not relation.query:
        return relation
    if relation is not None:
        _refuse("relation", name.name, f"{noun(relation)}s")
    if c.index(name) is not None:
        raise sql_error(SqlState.WRONG_OBJECT_TYPE, f'"{name.name}" is an index')
    if c.virtual.find(name.schema or "pg_catalog", name.name) is not None:
        _refuse("relation", name.name, "system tables")
    if name.schema is not None:
        c.find_schema(name.schema)
    raise sql_error(SqlState.UNDEFINED_TABLE, f'relation "{name}" does not exist')


def _check_repetition(earlier: ListedTable, item: PublicationTable) -> None:
    if earlier.item.where is not None or item.where is not None:
        what = "WHERE clauses"
    elif earlier.item.columns or item.columns:
        what = "column lists"
    else:
        return
    raise sql_error(
        SqlState.DUPLICATE_OBJECT, f'conflicting or redundant {what} for table "{earlier.table.name}"'
    )


def define_member(c: DdlContext, member_id: int, listed: ListedTable) -> PublishedTable:
    """Check that the user may publish a table, and resolve its column list and row filter."""
    table, item = listed
    row_filter = None if item.where is None else _row_filter(c, table, item.where)
    c.acl_checker.must_own(table)
    if c.catalog.is_temporary(table):
        _refuse("relation", table.name, "temporary tables")
    if is_unlogged(table):
        _refuse("relation", table.name, "unlogged tables")
    return PublishedTable(member_id, table.id, _column_list(table, item.columns), row_filter)


def _column_list(table: TableDesc, names: Sequence[str]) -> tuple[int, ...]:
    positions: set[int] = set()
    for name in names:
        subject = f'column "{name}" in publication column list'
        if _is_system_column(table, name):
            raise sql_error(SqlState.INVALID_COLUMN_REFERENCE, f"cannot use system {subject}")
        column = column_of(table, name)
        if column.is_computed_on_read:
            raise sql_error(SqlState.INVALID_COLUMN_REFERENCE, f"cannot use virtual generated {subject}")
        if column.position in positions:
            raise sql_error(SqlState.DUPLICATE_OBJECT, f"duplicate {subject}")
        positions.add(column.position)
    return tuple(sorted(positions))


def _is_system_column(table: TableDesc, name: str) -> bool:
    column = table.column(name)
    return name in _SYSTEM_COLUMNS if column is None else column.hidden


def _refuse_filter(detail: str, expr: ast.Expr) -> NoReturn:
    position = min((node.pos for node in nodes_in(expr) if node.pos), default=0)
    raise sql_error(
        SqlState.FEATURE_NOT_SUPPORTED,
        "invalid publication WHERE expression",
        detail=detail,
        position=position,
    )


def _row_filter(c: DdlContext, table: TableDesc, expr: ast.Expr) -> Definition:
    """Bind a row filter. It is evaluated long after the commit, so its result must depend only on the row."""
    for node in nodes_in(expr):
        if isinstance(node, ast.ColumnRef) and _is_system_column(table, node.parts[-1]):
            _refuse_filter("System columns are not allowed.", expr)
        if isinstance(node, ast.Query | ast.SqlValueFunction):
            _refuse_filter(
                "Only columns, constants, and immutable built-in operators and functions are allowed.", expr
            )
    definition = define_row_filter(c.statement(), table, expr)
    parts = list(walk(row_binder(c.statement(), table).bind_condition(expr, "PUBLICATION WHERE")))
    has_domain = any(table.column_at(position).domain_id for position in definition.own_columns)
    if has_domain or any(part.type.oid >= USER_TYPES or type_extension(part.type.oid) for part in parts):
        _refuse_filter("User-defined types are not allowed.", expr)
    if any(part.type.collation and part.type.collation.id for part in parts):
        _refuse_filter("User-defined collations are not allowed.", expr)
    if any(map(is_mutable, parts)) or any(reference.object_id for reference in definition.references):
        _refuse_filter("User-defined objects and mutable functions are not allowed.", expr)
    return definition
