"""Parser actions for composite types and domains."""

from __future__ import annotations

from txndb.sql.parse import ast
from txndb.sql.parse.actions.alter import rename_column, set_type
from txndb.sql.parse.actions.context import ParseContext
from txndb.sql.parse.actions.objects import comment, move_object, own_object, rename_object
from txndb.sql.parse.routinetree import (
    AlterComposite,
    AlterDomain,
    CommentConstraint,
    CreateComposite,
)
from txndb.sql.parse.tokens import Token


def create_composite(
    ctx: ParseContext, pos: int, name: ast.Name, attributes: list[ast.ColumnDef] | None
) -> CreateComposite:
    return CreateComposite(name, tuple(attributes or ()), pos=pos)


def alter_composite(
    ctx: ParseContext, pos: int, name: ast.Name, actions: list[ast.AlterAction]
) -> AlterComposite:
    return AlterComposite(name, tuple(actions), pos=pos)


def add_attribute(
    ctx: ParseContext, pos: int, attribute: ast.ColumnDef, _cascade: bool | None
) -> ast.AlterAction:
    return ast.AddColumn(attribute, pos=pos)


def rename_attribute(
    ctx: ParseContext, pos: int, old: Token, new: Token, _cascade: bool | None
) -> ast.AlterAction:
    return rename_column(ctx, pos, old, new)


def retype_attribute(
    ctx: ParseContext, pos: int, name: Token, type_: ast.TypeName, _cascade: bool | None
) -> ast.AlterAction:
    return set_type(ctx, pos, name, type_, None, None)


def alter_domain(ctx: ParseContext, pos: int, name: ast.Name, action: ast.AlterAction) -> AlterDomain:
    return AlterDomain(name, action, pos=pos)


def domain_default(ctx: ParseContext, pos: int, value: ast.Expr | None = None) -> ast.AlterAction:
    return ast.SetDefault("", value, pos=pos)


def domain_not_null(ctx: ParseContext, pos: int, word: Token) -> ast.AlterAction:
    return ast.SetNotNull("", word.kind == "SET", pos=pos)


def rename_domain(ctx: ParseContext, pos: int, name: ast.Name, new: Token) -> ast.Rename:
    return rename_object(ctx, pos, "DOMAIN", None, name, new)


def move_domain(ctx: ParseContext, pos: int, name: ast.Name, schema: Token) -> ast.Rename:
    return move_object(ctx, pos, "DOMAIN", None, name, schema)


def own_domain(ctx: ParseContext, pos: int, name: ast.Name, role: str) -> ast.Owner:
    return own_object(ctx, pos, "DOMAIN", None, name, role)


def comment_domain_constraint(
    ctx: ParseContext, pos: int, constraint: Token, name: ast.Name, text: str | None
) -> AlterDomain:
    return AlterDomain(name, CommentConstraint(constraint.value, text or ""), pos=pos)


def comment_domain(ctx: ParseContext, pos: int, name: ast.Name, text: str | None) -> ast.Comment:
    return comment(ctx, pos, "TYPE", name, text)
