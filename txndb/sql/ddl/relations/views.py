"""Views, CREATE TABLE AS, and materialized views, which are tables that store the query that fills them."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import nullcontext

from msgspec.structs import replace

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.binder.definitions.restorer import restore_as_statement
from txndb.sql.binder.modify.targets import DmlTarget
from txndb.sql.binder.query.queries import QueryBinder
from txndb.sql.binder.scope import Scope, must_be_here, target_schema_id
from txndb.sql.catalog.descriptors import ColumnDesc, TableDesc, ViewDesc, column_type, rowid_key
from txndb.sql.catalog.oids import oid_of
from txndb.sql.catalog.rowtypes import stored_fields
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.expressions.definitions import define_query
from txndb.sql.ddl.objects.collations import column_for
from txndb.sql.ddl.options import with_persistence, with_storage
from txndb.sql.ddl.placement.colocation import in_first_tablespace
from txndb.sql.ddl.relations.alter_views import check_view_options
from txndb.sql.ddl.schemas import find_object
from txndb.sql.ddl.temporary import schema_for, schema_for_table
from txndb.sql.optimizer.planner import plan_statement
from txndb.sql.parse import ast
from txndb.sql.parse.ast.kinds import ObjectKind
from txndb.sql.types.core import TEXT, UNKNOWN, SqlType, element_of


def _columns(
    c: DdlContext, names: list[str], types: list[SqlType], given: tuple[str, ...], what: str
) -> list[ColumnDesc]:
    """Build the columns for a query's output. Raise 42601 for too many names, or 42701 for a duplicate."""
    if len(given) > len(names):
        raise sql_error(SqlState.SYNTAX_ERROR, f"{what} specifies more column names than columns")
    names = [*given, *names[len(given) :]]
    for at, name in enumerate(names):
        if name in names[:at]:
            raise sql_error(SqlState.DUPLICATE_COLUMN, f'column "{name}" specified more than once')
    return [
        column_for(c, at, name, TEXT.with_collation(type_.collation) if type_.oid == UNKNOWN.oid else type_)
        for at, (name, type_) in enumerate(zip(names, types, strict=True))
    ]


async def create_view(c: DdlContext, node: ast.CreateView) -> str:
    """Run CREATE [OR REPLACE] VIEW or CREATE MATERIALIZED VIEW."""
    if node.materialized:
        return await _create_materialized(c, node)
    must_be_here(c.info, node.name)
    name = node.name.name
    st = c.statement()
    query = define_query(st, node.query)
    plan, names = QueryBinder(st).bind_query(restore_as_statement(c.catalog, query), Scope())
    columns = _columns(c, names, [column.type for column in plan.columns], node.columns, "CREATE VIEW")
    columns = [
        replace(column, domain_id=st.domains.get(output.id, 0))
        for column, output in zip(columns, plan.columns, strict=True)
    ]
    schema_id = await schema_for(c, node.name, _persistence(c, node, st.relations))
    old = c.catalog.relation(c.info.database_id, name, schema_id)
    if old is not None or c.catalog.name_taken(c.info.database_id, schema_id, name):
        if not node.or_replace:
            raise sql_error(SqlState.DUPLICATE_TABLE, f'relation "{name}" already exists')
        if not isinstance(old, ViewDesc):
            raise sql_error(SqlState.WRONG_OBJECT_TYPE, f'"{name}" is not a view')
        c.acl_checker.must_own(old)
        _check_replacement(old, columns)
    view_id, comment = (old.id, old.comment) if old else (await c.new_oid(), "")
    made = ViewDesc(view_id, c.info.database_id, schema_id, name, tuple(columns), query, (), (), comment)
    made = c.owned(replace(made, options=node.options))
    check_view_options(c, made)
    if old is not None:
        made = replace(
            made,
            columns=(*old.columns, *columns[len(old.columns) :]),
            triggers=old.triggers,
            owner_id=old.owner_id,
            acl=old.acl,
        )
    if made.id in st.relations:
        raise sql_error(
            SqlState.INVALID_OBJECT_DEFINITION, f'infinite recursion detected in rules for relation "{name}"'
        )
    c.apply([made])
    c.apply([replace(made, writable=_writable(c, made))])
    return "CREATE VIEW"


def _writable(c: DdlContext, view: ViewDesc) -> tuple[int, ...]:
    name = ast.Name((view.name,), oid=view.id)
    try:
        target = DmlTarget(QueryBinder(c.inspecting()), name, "UPDATE")
    except SqlError:
        return ()
    return () if target.instead else tuple(at for at, column in enumerate(target.columns.values()) if column)


def _persistence(c: DdlContext, node: ast.CreateView, uses: Iterable[int]) -> str:
    """Return the view's persistence. A view that uses a temporary relation is temporary."""
    if node.persistence == "UNLOGGED":
        raise sql_error(SqlState.SYNTAX_ERROR, "views cannot be unlogged because they do not have storage")
    own = c.catalog.schema(c.info.temporary, c.info.database_id) if c.info.temporary else None
    if (
        own
        and node.persistence != "TEMPORARY"
        and any(getattr(c.catalog.by_id(i), "schema_id", 0) == own.id for i in uses)
    ):
        c.note(f'view "{node.name.name}" will be a temporary view')
        return "TEMPORARY"
    return node.persistence


def _check_replacement(old: ViewDesc, columns: list[ColumnDesc]) -> None:
    """Raise 42P16 if CREATE OR REPLACE VIEW would drop, rename or change the type of one of the view's columns."""
    if len(columns) < len(old.columns):
        raise sql_error(SqlState.INVALID_TABLE_DEFINITION, "cannot drop columns from view")
    for before, after in zip(old.columns, columns, strict=False):
        if before.name != after.name:
            raise sql_error(
                SqlState.INVALID_TABLE_DEFINITION,
                f'cannot change name of view column "{before.name}" to "{after.name}"',
                hint="Use ALTER VIEW ... RENAME COLUMN ... to change name of view column instead.",
            )
        if not before.has_type_of(after):
            raise sql_error(
                SqlState.INVALID_TABLE_DEFINITION, f'cannot change data type of view column "{before.name}"'
            )


# --- tables from queries


async def create_table_as(c: DdlContext, node: ast.CreateTableAs) -> str:
    assert isinstance(node.query, ast.Query)
    schema_id = await schema_for_table(c, node)
    made = await _make(c, schema_id, node, node.query, "CREATE TABLE AS")
    if made is None:
        return "CREATE TABLE AS"
    return (
        f"SELECT {await _fill(c, made, node.query, is_view=False)}" if node.with_data else "CREATE TABLE AS"
    )


async def _make(
    c: DdlContext, schema_id: int, node: ast.CreateTableAs | ast.CreateView, query: ast.Query, what: str
) -> TableDesc | None:
    """Create an empty table for a query's rows. Return None if IF NOT EXISTS skips it."""
    name = node.name
    must_be_here(c.info, name)
    if not c.check_name_free(schema_id, name.name, node.if_not_exists):
        return None
    output = plan_statement(c.statement(), query, to_run=False).output or ()
    columns = _columns(c, [o.name for o in output], [o.type for o in output], node.columns, what)
    for column in columns:
        if (element_of(type_ := column_type(column)) or type_).category == "P":
            raise sql_error(
                SqlState.INVALID_TABLE_DEFINITION, f'column "{column.name}" has pseudo-type {type_}'
            )
    columns = [
        replace(column, fields=stored_fields(c.catalog, column.type_oid), domain_id=made.domain_id)
        for column, made in zip(columns, output, strict=True)
    ]
    table_id, index_id = await c.new_storage_ids(2)
    rowid, primary = rowid_key(name.name, columns, len(columns), index_id)
    place = c.info.database_id, schema_id, name.name
    made = c.owned(TableDesc(oid_of(table_id), *place, (*columns, rowid), len(columns) + 1, primary, False))
    made = with_storage(c, with_persistence(made, node.persistence), node.storage)
    made = in_first_tablespace(c, made, node.storage.tablespace)
    c.apply([made])
    return made


async def _fill(c: DdlContext, table: TableDesc, query: ast.Query, *, is_view: bool) -> int:
    """Insert a query's rows into a new table or materialized view, and return their count.

    Domain constraints are not checked, because an outer join may yield NULL for a NOT NULL domain.
    """
    c.apply([replace(table, columns=tuple(replace(column, domain_id=0) for column in table.columns))])
    insert = ast.Insert(ast.Name((table.name,), oid=table.id), None, (), (), query)
    if any(not isinstance(common.query, ast.Query) for common in query.with_):  # These must stay at the top.
        insert = replace(insert, source=replace(query, with_=()), with_=query.with_)
    st = c.statement()
    st.required_privileges.fill_target_id = table.id
    plan = plan_statement(st, insert)
    x = c.x.with_params(c.x.params)
    x.catalog = c.catalog
    with c.with_maintenance_path() if is_view else nullcontext():
        count = await c.run_plan(plan, x)
    c.apply([table])
    return count


async def _create_materialized(c: DdlContext, node: ast.CreateView) -> str:
    query = define_query(c.statement(), node.query)
    schema_id = target_schema_id(c.catalog, c.info, node.name)
    made = await _make(c, schema_id, node, node.query, "CREATE MATERIALIZED VIEW")
    if made is None:
        return "CREATE MATERIALIZED VIEW"
    count = (
        await _fill(c, made, restore_as_statement(c.catalog, query), is_view=True) if node.with_data else 0
    )
    c.apply([replace(made, query=query, populated=node.with_data)])
    return f"SELECT {count}" if node.with_data else "CREATE MATERIALIZED VIEW"


async def refresh(c: DdlContext, node: ast.Refresh) -> str:
    """Run REFRESH MATERIALIZED VIEW, which rebuilds the rows under new index ids."""
    found = find_object(c, ObjectKind.MATERIALIZED_VIEW, node.name)
    assert isinstance(found, TableDesc)
    if node.concurrently:
        _check_concurrent_refresh(found, node)
    empty = await c.with_new_index_ids(replace(found, query=None, has_lost_data=False))
    c.discard(found, *found.all_indexes)
    c.apply([empty])
    if node.with_data:
        assert found.query is not None
        query = restore_as_statement(c.catalog, found.query)
        info = c.info
        c.info = replace(c.info, role_id=found.owner_id)
        try:
            await _fill(c, empty, query, is_view=True)
        finally:
            c.info = info
    c.apply([replace(empty, query=found.query, populated=node.with_data)])
    return "REFRESH MATERIALIZED VIEW"


def _check_concurrent_refresh(view: TableDesc, node: ast.Refresh) -> None:
    if not view.populated:
        raise sql_error(
            SqlState.FEATURE_NOT_SUPPORTED,
            "CONCURRENTLY cannot be used when the materialized view is not populated",
        )
    if not node.with_data:
        raise sql_error(
            SqlState.SYNTAX_ERROR, "CONCURRENTLY and WITH NO DATA options cannot be used together"
        )
    plain = {column.position for column in view.columns if not column.hidden}
    if not any(one.unique and one.where < 0 and plain.issuperset(one.columns) for one in view.indexes):
        hint = "Create a unique index with no WHERE clause on one or more columns of the materialized view."
        raise sql_error(
            SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE,
            f'cannot refresh materialized view "{view.name}" concurrently',
            hint=hint,
        )
