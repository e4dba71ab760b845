"""Parser actions for ALTER."""

from __future__ import annotations

from typing import Any, NoReturn

from txndb.errors import sql_error
from txndb.sql.parse import ast
from txndb.sql.parse.actions.context import ParseContext, pairs_of, unsupported
from txndb.sql.parse.actions.objects import sequence_definition
from txndb.sql.parse.actions.queries import Row
from txndb.sql.parse.actions.tables import Attribute, deferral_of
from txndb.sql.parse.tokens import Token


def alter_table(
    ctx: ParseContext,
    pos: int,
    if_exists: bool | None,
    table: ast.Name,
    actions: list[ast.AlterAction],
    kind: Any = "TABLE",
) -> ast.AlterTable:
    for action in actions:
        renames = isinstance(action, ast.RenameTable | ast.RenameColumn | ast.RenameConstraint)
        if isinstance(action, ast.Attach) and (action.bound is None) != (kind == "INDEX"):
            raise ctx.fail(None)
        if ((renames or isinstance(action, ast.Attach | ast.Detach)) and len(actions) > 1) or (
            kind == "INDEX" and not isinstance(action, ast.RenameTable | ast.SetOptions | ast.Attach)
        ):
            raise ctx.fail(action.pos)
    return ast.AlterTable(table, tuple(actions), bool(if_exists), kind, pos=pos)


def alter_index(
    ctx: ParseContext, pos: int, if_exists: bool | None, table: ast.Name, actions: list[ast.AlterAction]
) -> ast.AlterTable:
    return alter_table(ctx, pos, if_exists, table, actions, "INDEX")


def split_table(
    ctx: ParseContext, pos: int, if_exists: bool | None, table: ast.Name, rows: list[Row], kind: Any = "TABLE"
) -> ast.AlterTable:
    action = ast.SplitAt(tuple(tuple(row) for row in rows), pos=pos)
    return ast.AlterTable(table, (action,), bool(if_exists), kind, pos=pos)


def split_index(
    ctx: ParseContext, pos: int, if_exists: bool | None, table: ast.Name, rows: list[Row]
) -> ast.AlterTable:
    return split_table(ctx, pos, if_exists, table, rows, "INDEX")


def add_column(ctx: ParseContext, pos: int, column: ast.ColumnDef) -> ast.AlterAction:
    return ast.AddColumn(column, pos=pos)


def add_column_if(ctx: ParseContext, pos: int, _if: bool, column: ast.ColumnDef) -> ast.AlterAction:
    return ast.AddColumn(column, True, pos=pos)


def add_constraint(ctx: ParseContext, pos: int, constraints: list[ast.Constraint]) -> ast.AlterAction:
    return ast.AddConstraint(constraints[0], pos=pos)


def drop_column(
    ctx: ParseContext, pos: int, if_exists: bool | None, name: Token, cascade: bool | None
) -> ast.AlterAction:
    return ast.DropColumn(name.value, bool(if_exists), bool(cascade), pos=pos)


def drop_constraint(
    ctx: ParseContext, pos: int, if_exists: bool | None, name: Token, cascade: bool | None
) -> ast.AlterAction:
    return ast.DropConstraint(name.value, bool(if_exists), bool(cascade), pos=pos)


def set_default(ctx: ParseContext, pos: int, column: Token, expr: ast.Expr) -> ast.AlterAction:
    return ast.SetDefault(column.value, expr, pos=pos)


def drop_default(ctx: ParseContext, pos: int, column: Token) -> ast.AlterAction:
    return ast.SetDefault(column.value, None, pos=pos)


def set_not_null(ctx: ParseContext, pos: int, column: Token) -> ast.AlterAction:
    return ast.SetNotNull(column.value, True, pos=pos)


def drop_not_null(ctx: ParseContext, pos: int, column: Token) -> ast.AlterAction:
    return ast.SetNotNull(column.value, False, pos=pos)


def set_type(
    ctx: ParseContext,
    pos: int,
    column: Token,
    type_: ast.TypeName,
    collation: ast.Name | None,
    using: ast.Expr | None,
) -> ast.AlterAction:
    return ast.SetType(column.value, type_, using, collation, pos=pos)


def add_identity(
    ctx: ParseContext, pos: int, column: Token, always: bool, options: list[dict[str, Any]] | None
) -> ast.AlterAction:
    given = sequence_definition(ctx, pos, options) if options else None
    return ast.SetIdentity(column.value, "a" if always else "d", add=True, options=given, pos=pos)


def identity_when(ctx: ParseContext, pos: int, always: bool) -> dict[str, Any]:
    return {"identity": "a" if always else "d", "pos": pos}


def set_identity(
    ctx: ParseContext, pos: int, column: Token, changes: list[dict[str, Any]]
) -> ast.AlterAction:
    kinds = [change["identity"] for change in changes if "identity" in change]
    if len(kinds) > 1:
        raise sql_error("42601", "conflicting or redundant options", position=changes[-1]["pos"])
    options = [change for change in changes if "identity" not in change]
    given = sequence_definition(ctx, pos, options) if options else None
    return ast.SetIdentity(column.value, kinds[0] if kinds else None, options=given, pos=pos)


def drop_identity(ctx: ParseContext, pos: int, column: Token, if_exists: bool | None) -> ast.AlterAction:
    return ast.SetIdentity(column.value, "", if_exists=bool(if_exists), pos=pos)


def drop_expression(ctx: ParseContext, pos: int, column: Token, if_exists: bool | None) -> ast.AlterAction:
    return ast.DropExpression(column.value, bool(if_exists), pos=pos)


def options_change(
    ctx: ParseContext, pos: int, word: Token, options: list[ast.StorageParameter]
) -> ast.SetOptions:
    if word.kind == "RESET" and any(option.value is not None for option in options):
        raise sql_error("42601", "RESET must not include values for parameters")
    return ast.SetOptions(None, pairs_of(options), word.kind == "RESET", pos=pos)


def column_options_change(
    ctx: ParseContext, pos: int, column: Token, change: ast.SetOptions
) -> ast.SetOptions:
    return ast.SetOptions(column.value, change.options, change.reset, pos=pos)


def column_property(
    ctx: ParseContext, pos: int, column: Token, word: Token, value: str | int | None
) -> ast.AlterAction:
    return ast.SetColumnProperty(column.value, word.kind, "default" if value is None else value, pos=pos)


def set_persistence(ctx: ParseContext, pos: int, word: Token) -> ast.AlterAction:
    return ast.SetPersistence(word.kind, pos=pos)


def cluster_on(ctx: ParseContext, pos: int, index: str | None = None) -> ast.AlterAction:
    return ast.ClusterOn(index, pos=pos)


def replica_identity(ctx: ParseContext, pos: int, word: Token, index: str | None = None) -> ast.AlterAction:
    return ast.ReplicaIdentity(word.kind, index, pos=pos)


def unsupported_able(ctx: ParseContext, pos: int, *_: object) -> NoReturn:
    unsupported("rules of tables are", pos)


def alter_constraint(
    ctx: ParseContext, pos: int, name: Token, attributes: list[Attribute] | None
) -> ast.AlterAction:
    return ast.AlterConstraint(name.value, deferral_of(attributes or []), pos=pos)


def validate_constraint(ctx: ParseContext, pos: int, name: Token) -> ast.AlterAction:
    return ast.ValidateConstraint(name.value, pos=pos)


def rename_column(ctx: ParseContext, pos: int, old: Token, new: Token) -> ast.AlterAction:
    return ast.RenameColumn(old.value, new.value, pos=pos)


def rename_constraint(ctx: ParseContext, pos: int, old: Token, new: Token) -> ast.AlterAction:
    return ast.RenameConstraint(old.value, new.value, pos=pos)


def rename_table(ctx: ParseContext, pos: int, new: Token) -> ast.AlterAction:
    return ast.RenameTable(new.value, pos=pos)
