"""Parser actions for MERGE."""

from __future__ import annotations

from typing import Final

from txndb.sql.parse import ast
from txndb.sql.parse.actions.context import ParseContext
from txndb.sql.parse.actions.dml import Returning, insert, insert_columns
from txndb.sql.parse.tokens import Token

_NO_TABLE: Final = ast.Name(("",))

_Action = ast.Insert | ast.Update | ast.Delete | None


def merge(
    ctx: ParseContext,
    pos: int,
    with_: list[ast.CommonTable] | None,
    table: ast.Name,
    alias: str | None,
    source: ast.FromItem,
    on: ast.Expr,
    whens: list[ast.MergeWhen],
    returning: Returning | None,
) -> ast.Merge:
    targets, aliases = returning or ((), ())
    return ast.Merge(table, alias, source, on, tuple(whens), tuple(with_ or ()), targets, aliases, pos=pos)


def when_matched(ctx: ParseContext, pos: int, condition: ast.Expr | None, action: _Action) -> ast.MergeWhen:
    if isinstance(action, ast.Insert):
        raise ctx.fail(action.pos)
    return ast.MergeWhen(True, condition, action, pos=pos)


def when_not_matched(
    ctx: ParseContext, pos: int, side: Token | None, condition: ast.Expr | None, action: _Action
) -> ast.MergeWhen:
    if side is not None and side.value not in ("source", "target"):
        raise ctx.fail(side.start + 1)
    by_source = side is not None and side.value == "source"
    if action is not None and isinstance(action, ast.Insert) == by_source:
        raise ctx.fail(action.pos)
    return ast.MergeWhen(False, condition, action, by_source, pos=pos)


def merge_update(ctx: ParseContext, pos: int, assignments: list[ast.Assignment]) -> ast.Update:
    return ast.Update(_NO_TABLE, None, tuple(assignments), pos=pos)


def merge_delete(ctx: ParseContext, pos: int) -> ast.Delete:
    return ast.Delete(_NO_TABLE, None, pos=pos)


def merge_insert(
    ctx: ParseContext, pos: int, columns: list[ast.Name] | None, overriding: str | None, row: list[ast.Expr]
) -> ast.Insert:
    query = ast.Query(ast.Values((tuple(row),), pos=pos), pos=pos)
    source = insert_columns(ctx, pos, columns or [], overriding, query)
    return insert(ctx, pos, None, _NO_TABLE, None, source, None, None)


def merge_defaults(ctx: ParseContext, pos: int) -> ast.Insert:
    return ast.Insert(_NO_TABLE, None, (), (), None, pos=pos)
