"""View options, and ALTER VIEW of options, column defaults and column names."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from txndb.exceptions import FeatureNotSupportedError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.binder.modify.targets import simple_source
from txndb.sql.binder.query.views import query_of_view
from txndb.sql.catalog.descriptors import SequenceDesc, ViewDesc, undefined_column
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.expressions.definitions import define_new_default, unlocated
from txndb.sql.ddl.relations.alter import alter_table
from txndb.sql.ddl.schemas import find_object, rename
from txndb.sql.parse import ast
from txndb.sql.parse.ast.kinds import ObjectKind
from txndb.sql.parse.ast.routines import AlterView

_TRUTHS: Final = ("true", "false", "on", "off")
_OPTIONS: Final = {
    "check_option": ("local", "cascaded"),
    "security_barrier": _TRUTHS,
    "security_invoker": _TRUTHS,
}


def check_view_options(c: DdlContext, view: ViewDesc) -> None:
    """Raise 22023 for an invalid option, or 0A000 for a CHECK OPTION on a view that is not updatable."""
    options = dict(view.options)
    if len(options) < len(view.options):
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, "a parameter is specified more than once")
    for name, value in view.options:
        if value not in _OPTIONS.get(name, ()):
            raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f'invalid parameter "{name}" = {value}')
    if "check_option" in options and simple_source(c.statement(), query_of_view(c.statement(), view)) is None:
        raise FeatureNotSupportedError("WITH CHECK OPTION is supported only on automatically updatable views")


async def alter_view(c: DdlContext, node: AlterView) -> str:
    """Run ALTER [MATERIALIZED] VIEW."""
    found = find_object(c, node.kind, node.name, if_exists=node.if_exists)
    action = node.action
    if isinstance(found, ViewDesc):
        c.apply([_altered(c, found, action)])
    elif found is not None:
        await alter_table(c, ast.AlterTable(node.name, (action,)))
    return f"ALTER {node.kind}"


def _altered(c: DdlContext, view: ViewDesc, action: ast.AlterAction) -> ViewDesc:
    columns = {column.name: column for column in view.columns}
    match action:
        case ast.SetOptions(tablespace=str()):
            raise sql_error(
                SqlState.WRONG_OBJECT_TYPE,
                f'ALTER action SET TABLESPACE cannot be performed on relation "{view.name}"',
                detail="This operation is not supported for views.",
            )
        case ast.SetOptions():
            kept = tuple(option for option in view.options if option[0] not in dict(action.options))
            view = replace(view, options=kept if action.reset else kept + action.options)
            check_view_options(c, view)
        case ast.SetDefault(column=name, expr=expr) if name in columns:
            with unlocated():
                default = expr and define_new_default(c.statement(), columns[name], expr)
            columns[name] = replace(columns[name], default=default)
        case ast.RenameColumn(old=name) if name in columns:
            if action.new in columns:
                raise sql_error(
                    SqlState.DUPLICATE_COLUMN,
                    f'column "{action.new}" of relation "{view.name}" already exists',
                )
            columns[name] = replace(columns[name], name=action.new)
        case ast.SetDefault(column=name) | ast.RenameColumn(old=name):
            raise undefined_column(view.name, name)
    return replace(view, columns=tuple(columns.values()))


async def alter_relation(c: DdlContext, node: ast.AlterTable) -> str:
    """Run ALTER TABLE on a table, view or sequence.

    As in PostgreSQL, some actions also accept a view. RENAME TO accepts a sequence too, which client tools rely on.
    """
    match c.relation(node.table), node.actions:
        case ViewDesc() | SequenceDesc(), (ast.RenameTable(new=new), *_):
            await rename(c, ast.Rename(ObjectKind.TABLE, node.table, new))
        case ViewDesc(), (ast.SetDefault() | ast.RenameColumn() | ast.SetOptions(column=None) as action,):
            await alter_view(c, AlterView(ObjectKind.VIEW, node.table, action))
        case _:
            return await alter_table(c, node)
    return "ALTER TABLE"
