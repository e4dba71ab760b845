"""ALTER TABLE actions on the NOT NULL constraints of one table (see `catalog.not_nulls`)."""

from __future__ import annotations

from collections import Counter
from typing import Any

from msgspec.structs import replace

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.descriptors import ColumnDesc, NotNullDesc, TableDesc, recorded
from txndb.sql.catalog.not_nulls import not_null_column, with_numbered_not_nulls, with_stored_not_nulls
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.expressions.definitions import value_binder
from txndb.sql.ddl.index_data.backfill import contains_nulls, each_row
from txndb.sql.ddl.index_data.index_columns import computing
from txndb.sql.ddl.lookup import column_of
from txndb.sql.executor.table import Row, TableCodec
from txndb.sql.parse import ast
from txndb.txn.api import ReadView


async def refuse_nulls(
    c: DdlContext, table: TableDesc, column: ColumnDesc, view: ReadView | None = None
) -> None:
    """Raise 23502 if the column is NULL in any row."""
    values = {}
    if column.is_computed_on_read:
        values[column.position] = value_binder(c.statement(), table).bind(ast.ColumnRef((column.name,)))
    complete = computing(c, table, values)

    async def look(rows: list[Row]) -> None:
        if any(row[column.position] is None for row in await complete(rows)):
            raise contains_nulls(table, column)

    await each_row(c, TableCodec(table), look, view)


def as_column_action(c: DdlContext, table: TableDesc, action: ast.AlterAction) -> ast.AlterAction:
    """Turn DROP or VALIDATE CONSTRAINT of a NOT NULL constraint into the action on its column, and keep others."""
    if not isinstance(action, ast.DropConstraint | ast.ValidateConstraint):
        return action
    if (name := not_null_column(c.catalog, table, action.name)) is None:
        return action
    return ast.SetNotNull(name, not_null=isinstance(action, ast.ValidateConstraint), origin="IMPLIED")


def with_not_null_changed(c: DdlContext, table: TableDesc, column_name: str, **changes: Any) -> TableDesc:
    """Return the table with `changes` applied to the fields of a column's NOT NULL constraint."""
    table = with_stored_not_nulls(c.catalog, table)
    column = column_of(table, column_name)
    assert column.not_null_constraint is not None
    return table.with_column(
        replace(column, not_null_constraint=replace(column.not_null_constraint, **changes))
    )


def rename_not_null(c: DdlContext, table: TableDesc, column_name: str, new_name: str) -> TableDesc:
    _refuse_name(c, table, new_name)
    return with_not_null_changed(c, table, column_name, name=new_name)


def _refuse_name(c: DdlContext, table: TableDesc, name: str) -> None:
    if name in table.constraint_names or not_null_column(c.catalog, table, name):
        raise _name_taken(table, name)


def _name_taken(table: TableDesc, name: str) -> SqlError:
    return sql_error(
        SqlState.DUPLICATE_OBJECT, f'constraint "{name}" for relation "{table.name}" already exists'
    )


async def set_not_null(c: DdlContext, table: TableDesc, action: ast.SetNotNull) -> TableDesc:
    """Add, validate or drop the NOT NULL constraint of a column."""
    table = with_stored_not_nulls(c.catalog, table)
    column = column_of(table, action.column)
    if not action.not_null:
        _check_may_drop(table, column)
        return table.with_column(replace(column, not_null=False, not_null_constraint=None))
    is_local = action.origin != "IMPLIED" or action.name is None
    if (constraint := column.not_null_constraint) is not None:
        _check_may_merge(c, column, constraint, action)
        constraint = replace(constraint, local=constraint.local or action.origin != "IMPLIED")
    else:
        if action.origin == "ADD" and action.name:
            _refuse_name(c, table, action.name)
        is_free = action.name and not not_null_column(c.catalog, table, action.name)
        constraint = NotNullDesc(action.name if action.name and is_free else "", action.no_inherit, is_local)
    if action.valid and not column.not_null:
        await refuse_nulls(c, table, column, c.validation_view(table) if column.refuses_nulls else None)
    column = replace(column, not_null=column.not_null or action.valid, not_null_constraint=constraint)
    return with_stored_not_nulls(c.catalog, with_numbered_not_nulls(c.catalog, table.with_column(column)))


def _check_may_merge(c: DdlContext, column: ColumnDesc, known: NotNullDesc, action: ast.SetNotNull) -> None:
    """Raise 55000 unless the constraint that a column has can stand for the one that an action adds."""
    is_added = action.origin == "ADD" or action.name is not None
    if is_added and known.no_inherit != action.no_inherit:
        problem = "differs in NO INHERIT"
    elif action.origin == "ADD" and action.valid and not column.not_null:
        problem = "is NOT VALID"
    elif action.origin == "ADD" and action.name not in (None, known.name):
        problem = "has another name"
    else:
        return
    message = f'column "{column.name}" already has the not-null constraint "{known.name}", which {problem}'
    raise sql_error(SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE, message)


def _check_may_drop(table: TableDesc, column: ColumnDesc) -> None:
    if column.identity:
        message = f'column "{column.name}" of relation "{table.name}" is an identity column'
        raise sql_error(SqlState.SYNTAX_ERROR, message)
    if (primary := table.declared_primary_key) and column.position in primary.columns:
        raise sql_error(SqlState.INVALID_TABLE_DEFINITION, f'column "{column.name}" is in a primary key')
    if any(column.position in one.columns and recorded(one, "indisreplident") for one in table.indexes):
        raise sql_error(
            SqlState.INVALID_TABLE_DEFINITION, f'column "{column.name}" is in index used as replica identity'
        )


def check_fit_for_primary_key(table: TableDesc, column_names: tuple[str, ...]) -> None:
    """Raise 55000 if one of these columns has a NOT NULL constraint that is NOT VALID or NO INHERIT."""
    for column in (column_of(table, name) for name in column_names):
        if (constraint := column.not_null_constraint) and (constraint.no_inherit or not column.not_null):
            raise sql_error(
                SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE,
                f'cannot create primary key on column "{column.name}"',
                detail="Its not-null constraint is NOT VALID or NO INHERIT.",
            )


def check_not_nulls(c: DdlContext, before: Catalog) -> None:
    """Check the NOT NULL constraints of the tables that have changed since `before`."""
    for old, table in c.changes_since(before):
        if not isinstance(table, TableDesc):
            continue
        constraints = [one.not_null_constraint for one in table.columns if one.not_null_constraint]
        if table.strategy and any(constraint.no_inherit for constraint in constraints):
            raise sql_error(
                SqlState.FEATURE_NOT_SUPPORTED,
                "not-null constraints on partitioned tables cannot be NO INHERIT",
            )
        known = _repeated_names(old) if isinstance(old, TableDesc) else set()
        if repeated := _repeated_names(table) - known:
            raise _name_taken(table, min(repeated))


def _repeated_names(table: TableDesc) -> set[str]:
    """Return the stored names of NOT NULL constraints that another constraint of the table has too."""
    stored = [one.not_null_constraint.name for one in table.columns if one.not_null_constraint]
    counts = Counter([*table.constraint_names, *filter(None, stored)])
    return {name for name, count in counts.items() if count > 1}
