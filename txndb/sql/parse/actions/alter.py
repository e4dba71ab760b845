"""Parser actions for ALTER."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NoReturn

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.parse import ast
from txndb.sql.parse.actions.context import NodeBuilder, ParseContext, pairs_of, unsupported
from txndb.sql.parse.actions.objects import sequence_definition
from txndb.sql.parse.actions.queries import Row
from txndb.sql.parse.actions.tables import Attribute, deferral_of
from txndb.sql.parse.ast.kinds import ObjectKind, ReplicaIdentityKind
from txndb.sql.parse.tokens import Token

add_column = NodeBuilder(ast.AddColumn, "if_not_exists column")
drop_column = NodeBuilder(ast.DropColumn, "if_exists name cascade")
drop_constraint = NodeBuilder(ast.DropConstraint, "if_exists name cascade")
set_default = NodeBuilder(ast.SetDefault, "column expr")
set_not_null = NodeBuilder(ast.SetNotNull, "column", not_null=True)
drop_not_null = NodeBuilder(ast.SetNotNull, "column", not_null=False)
set_type = NodeBuilder(ast.SetType, "column type collation using")
drop_identity = NodeBuilder(ast.SetIdentity, "column if_exists", identity="")
drop_expression = NodeBuilder(ast.DropExpression, "column if_exists")
set_expression = NodeBuilder(ast.SetExpression, "column expr")
set_access_method = NodeBuilder(ast.SetAccessMethod, "method")
inherit_constraint = NodeBuilder(ast.AlterConstraint, "name", no_inherit=False)
set_tablespace = NodeBuilder(ast.SetOptions, "tablespace", options=())
cluster_on = NodeBuilder(ast.ClusterOn, "index")
validate_constraint = NodeBuilder(ast.ValidateConstraint, "name")
accept_data_loss = NodeBuilder(ast.AcceptDataLoss, "")
rename_column = NodeBuilder(ast.RenameColumn, "old new")
rename_constraint = NodeBuilder(ast.RenameConstraint, "old new")
rename_table = NodeBuilder(ast.RenameTable, "new")


def alter_table(
    ctx: ParseContext,
    pos: int,
    word: Token,
    if_exists: bool | None,
    table: ast.Name,
    actions: list[ast.AlterAction],
) -> ast.AlterTable:
    kind = ObjectKind(word.kind)
    for action in actions:
        renames = isinstance(action, ast.RenameTable | ast.RenameColumn | ast.RenameConstraint)
        if isinstance(action, ast.Attach) and (action.bound is None) != (kind == ObjectKind.INDEX):
            raise ctx.fail(None)
        if ((renames or isinstance(action, ast.Attach | ast.Detach)) and len(actions) > 1) or (
            kind == ObjectKind.INDEX and not isinstance(action, ast.RenameTable | ast.SetOptions | ast.Attach)
        ):
            raise ctx.fail(action.pos)
    return ast.AlterTable(table, tuple(actions), bool(if_exists), kind, pos=pos)


def split(
    ctx: ParseContext,
    pos: int,
    word: Any,
    if_exists: bool | None,
    table: ast.Name,
    verb: Token,
    rows: Sequence[Row] = (),
) -> ast.AlterTable:
    action = ast.SplitAt(tuple(map(tuple, rows)), verb.kind == "UNSPLIT", pos=pos)
    return ast.AlterTable(table, (action,), bool(if_exists), ObjectKind(word.kind), pos=pos)


def add_constraint(ctx: ParseContext, pos: int, constraints: list[ast.Constraint]) -> ast.AlterAction:
    (constraint,) = constraints
    if isinstance(constraint, ast.TableNotNull):
        return ast.SetNotNull(
            constraint.column,
            not_null=True,
            origin="ADD",
            name=constraint.name,
            valid=constraint.valid,
            no_inherit=constraint.no_inherit,
            pos=pos,
        )
    return ast.AddConstraint(constraint, pos=pos)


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
        raise sql_error(
            SqlState.SYNTAX_ERROR, "conflicting or redundant options", position=changes[-1]["pos"]
        )
    options = [change for change in changes if "identity" not in change]
    given = sequence_definition(ctx, pos, options) if options else None
    return ast.SetIdentity(column.value, kinds[0] if kinds else None, options=given, pos=pos)


def options_change(
    ctx: ParseContext, pos: int, word: Token, options: list[ast.StorageParameter]
) -> ast.SetOptions:
    if word.kind == "RESET" and any(option.value is not None for option in options):
        raise sql_error(SqlState.SYNTAX_ERROR, "RESET must not include values for parameters")
    return ast.SetOptions(None, pairs_of(options), word.kind == "RESET", pos=pos)


def column_options_change(
    ctx: ParseContext, pos: int, column: Token, change: ast.SetOptions
) -> ast.SetOptions:
    return ast.SetOptions(column.value, change.options, change.reset, pos=pos)


def column_property(
    ctx: ParseContext, pos: int, column: Token, word: Token, value: str | int | None = None
) -> ast.AlterAction:
    if value is None:
        value = -1 if word.kind == "STATISTICS" else "default"
    return ast.SetColumnProperty(column.value, word.kind, value, pos=pos)


def set_persistence(ctx: ParseContext, pos: int, word: Token) -> ast.AlterAction:
    return ast.SetPersistence(word.kind, pos=pos)


def replica_identity(ctx: ParseContext, pos: int, word: Token, index: str | None = None) -> ast.AlterAction:
    return ast.ReplicaIdentity(ReplicaIdentityKind(word.kind), index, pos=pos)


def unsupported_able(ctx: ParseContext, pos: int, *_: object) -> NoReturn:
    unsupported("rules of tables are", pos)


def alter_constraint(
    ctx: ParseContext, pos: int, name: Token, attributes: list[Attribute] | None
) -> ast.AlterAction:
    positions = {attribute.name: attribute.pos for attribute in attributes or ()}
    if "NOT VALID" in positions:
        message = "constraints cannot be altered to be NOT VALID"
        raise sql_error(SqlState.FEATURE_NOT_SUPPORTED, message, position=positions["NOT VALID"])
    deferral = deferral_of(attributes or [])
    others = positions.keys() & {"ENFORCED", "NOT ENFORCED", "NO INHERIT"}
    return ast.AlterConstraint(
        name.value,
        deferral=None if others and others == positions.keys() else deferral,
        enforced="ENFORCED" in others if others - {"NO INHERIT"} else None,
        no_inherit="NO INHERIT" in others or None,
        pos=pos,
    )
