"""CREATE, ALTER and DROP STATISTICS. A statistics object belongs to its table and shares the table's schema."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from txndb.exceptions import FeatureNotSupportedError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.definitions import Definition
from txndb.sql.catalog.descriptors import StatisticsDesc, TableDesc
from txndb.sql.catalog.generated_names import generated_name
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.expressions.definitions import define_over, draft_of, row_binder
from txndb.sql.ddl.expressions.virtual_columns import refuse_virtual
from txndb.sql.ddl.lookup import find_table
from txndb.sql.ddl.role_names import find_role
from txndb.sql.parse import ast
from txndb.sql.parse.ast.objects import ChangeStatistics, CreateStatistics
from txndb.sql.plan.expr import Col, columns_of

COLUMNS_MAX: Final = 8
TARGET_MAX: Final = 10_000
_KINDS: Final = ("ndistinct", "dependencies", "mcv")


def _find(c: DdlContext, schemas: Iterable[str], name: str) -> tuple[TableDesc, StatisticsDesc] | None:
    for schema in c.catalog.schemas_named(c.info.database_id, schemas):
        if table := c.catalog.table_with_statistics(c.info.database_id, name, schema.id):
            return table, next(one for one in table.statistics if one.name == name)
    return None


def _schema(c: DdlContext, table: TableDesc) -> str:
    return c.catalog.descriptors[table.schema_id].name


async def create_statistics(c: DdlContext, node: CreateStatistics) -> str:
    table = find_table(c.catalog, c.info, replace(node.table, pos=0))
    name = _default_name(c, table, node.exprs) if node.name is None else node.name.name
    if node.name is not None and node.name.schema not in (None, _schema(c, table)):
        raise FeatureNotSupportedError(
            "statistics in a different schema from their table are not supported", position=node.pos
        )
    if not _find(c, [_schema(c, table)], name):
        kinds = tuple(kind for kind in _KINDS if kind in node.kinds)
        made = StatisticsDesc(
            await c.new_oid(), name, _listed(c, table, node), () if kinds == _KINDS else kinds
        )
        c.apply([replace(table, statistics=(*table.statistics, made))])
    else:
        c.duplicate(SqlState.DUPLICATE_OBJECT, f'statistics object "{name}"', node.if_not_exists)
    return "CREATE STATISTICS"


async def copy_statistics(c: DdlContext, source: TableDesc, table: TableDesc, *, has_comments: bool) -> None:
    """Give a table the statistics objects of the source of its LIKE clause."""
    for original in source.statistics:
        table = c.current(table)
        row = draft_of(c.catalog, original.expression, source).syntax
        copy = StatisticsDesc(
            await c.new_oid(),
            _default_name(c, table, row.items),
            define_over(c.statement(), table, row, "statistics expressions"),
            original.kinds,
            comment=original.comment if has_comments else "",
        )
        c.apply([replace(table, statistics=(*table.statistics, copy))])


def _default_name(c: DdlContext, table: TableDesc, exprs: Iterable[ast.Expr]) -> str:
    parts = [expr.parts[-1] if isinstance(expr, ast.ColumnRef) else "expr" for expr in exprs]
    return generated_name(
        [table.name, *parts], "stat", lambda name: bool(_find(c, [_schema(c, table)], name))
    )


def _listed(c: DdlContext, table: TableDesc, node: CreateStatistics) -> Definition:
    """Check the ON list of CREATE STATISTICS, and return it in the form that the catalog stores.

    Columns come first, in table order, and then expressions.
    """
    if len(node.exprs) > COLUMNS_MAX:
        raise sql_error(
            SqlState.TOO_MANY_COLUMNS, f"cannot have more than {COLUMNS_MAX} columns in statistics"
        )
    binder = row_binder(c.statement(), table, "statistics expressions")
    bound = {expr: binder.bind(expr) for expr in node.exprs}
    refuse_virtual(
        (table.column_at(at) for value in bound.values() for at in columns_of(value)), "statistics"
    )
    if unknown := set(node.kinds) - set(_KINDS):
        raise sql_error(SqlState.SYNTAX_ERROR, f'unrecognized statistics kind "{min(unknown)}"')
    if len(bound) < len(node.exprs):
        raise sql_error(
            SqlState.DUPLICATE_COLUMN, "a column or expression appears twice in the statistics definition"
        )
    if len(bound) == 1 and isinstance(node.exprs[0], ast.ColumnRef):
        raise sql_error(SqlState.INVALID_OBJECT_DEFINITION, "extended statistics require at least 2 columns")
    exprs = sorted(
        bound, key=lambda expr: one.id if isinstance(one := bound[expr], Col) else table.next_position
    )
    return define_over(c.statement(), table, ast.RowExpr(tuple(exprs)), "statistics expressions")


async def change_statistics(c: DdlContext, node: ChangeStatistics) -> str:
    """Run ALTER, COMMENT ON or DROP STATISTICS."""
    for name in node.names:
        if found := _find(
            c, c.info.schemas_to_search(c.catalog, name.schema, finds_temporary=False), name.name
        ):
            table, old = found
            c.acl_checker.must_own(table, f"statistics object {old.name}")
            left = [_changed(c, table, one, node) if one is old else one for one in table.statistics]
            c.apply([replace(table, statistics=tuple(filter(None, left)))])
        else:
            c.missing(SqlState.UNDEFINED_OBJECT, f'statistics object "{name}"', node.if_exists)
    return {"COMMENT": "COMMENT", "DROP": "DROP STATISTICS"}.get(node.verb, "ALTER STATISTICS")


def _changed(
    c: DdlContext, table: TableDesc, old: StatisticsDesc, node: ChangeStatistics
) -> StatisticsDesc | None:
    match node.verb, node.value:
        case "RENAME", str(name):
            if _find(c, [_schema(c, table)], name):
                raise sql_error(SqlState.DUPLICATE_OBJECT, f'statistics object "{name}" already exists')
            return replace(old, name=name)
        case "SET", int(target):
            if target < -1:
                raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f"statistics target {target} is too low")
            return replace(old, target=min(target, TARGET_MAX))
        case "COMMENT", str(text):
            return replace(old, comment=text)
        case "OWNER", str(role):
            find_role(c, role)
            return old
    return None
