"""Parser actions for CREATE VIEW and ALTER VIEW."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from msgspec.structs import replace

from txndb.exceptions import FeatureNotSupportedError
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


def view_column(ctx: ParseContext, pos: int, name: Token) -> ast.ColumnRef:
    return ast.ColumnRef((name.value,), pos=pos)


def create_recursive_view(
    ctx: ParseContext,
    pos: int,
    or_replace: bool | None,
    persistence: Any,
    recursive: Token,
    name: ast.Name,
    columns: list[ast.ColumnRef],
    options: list[ast.StorageParameter] | None,
    as_word: Token,
    query: ast.Query,
    check: ast.StorageParameter | None,
) -> ast.CreateView:
    """Build the view that `CREATE RECURSIVE VIEW v (a) AS query` abbreviates.

    Its query is `WITH RECURSIVE v (a) AS (query) SELECT a FROM v`. The added nodes have distinct positions, because the
    binder identifies the nodes of a stored definition by position.
    """
    if check is not None:
        raise FeatureNotSupportedError(
            "WITH CHECK OPTION not supported on recursive views", position=check.pos
        )
    names = [column.parts[0] for column in columns]
    common_table = ast.CommonTable(name.name, tuple(names), query, recursive=True, pos=recursive.start + 1)
    targets = tuple(ast.Target(column, pos=column.pos) for column in columns)
    source = ast.TableRef(ast.Name((name.name,), pos=name.pos), pos=name.pos)
    select = ast.Select(targets, (source,), pos=as_word.start + 1)
    head = view_head(ctx, pos, or_replace, persistence, name, names, options)
    return head(ast.Query(select, (common_table,), pos=pos), pos=pos)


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
