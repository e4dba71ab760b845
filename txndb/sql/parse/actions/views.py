"""Parser actions for CREATE VIEW and ALTER VIEW."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from msgspec.structs import replace

from txndb.sql.parse import ast
from txndb.sql.parse.actions.context import NodeBuilder, ParseContext, pairs_of
from txndb.sql.parse.ast.kinds import ObjectKind
from txndb.sql.parse.ast.routines import AlterView
from txndb.sql.parse.tokens import Token

check_cascaded = NodeBuilder(ast.StorageParameter, name="check_option", value="cascaded")
check_local = NodeBuilder(ast.StorageParameter, name="check_option", value="local")


def view_head(
    ctx: ParseContext,
    pos: int,
    or_replace: bool | None,
    persistence: Any,
    name: ast.Name,
    columns: list[str] | None,
    options: list[ast.StorageParameter] | None,
) -> Callable[..., ast.CreateView]:
    return partial(
        ast.CreateView,
        name,
        columns=tuple(columns or ()),
        or_replace=bool(or_replace),
        options=pairs_of(options),
        persistence=persistence or "PERMANENT",
    )


def create_view(
    ctx: ParseContext,
    pos: int,
    head: Callable[..., ast.CreateView],
    _as: Token,
    query: ast.Query,
    check: ast.StorageParameter | None,
) -> ast.CreateView:
    made = head(query, pos=pos)
    return made if check is None else replace(made, options=made.options + pairs_of([check]))


def alter_view(
    ctx: ParseContext,
    pos: int,
    kind: ObjectKind,
    if_exists: bool | None,
    name: ast.Name,
    action: ast.AlterAction,
) -> AlterView:
    if kind == ObjectKind.SCHEMA:
        raise ctx.fail(None)
    return AlterView(kind, name, action, bool(if_exists), pos=pos)
