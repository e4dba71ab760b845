"""Parser actions for MERGE."""

from __future__ import annotations

from typing import Any, Final

from txndb.sql.parse import ast
from txndb.sql.parse.actions.context import ParseContext
from txndb.sql.parse.actions.dml import insert, insert_columns_overriding

_NO_TABLE: Final = ast.Name(("",))


def merge(
    ctx: ParseContext,
    pos: int,
    with_: list[ast.CommonTable] | None,
    table: ast.Name,
    alias: str | None,
    source: ast.FromItem,
    on: ast.Expr,
    whens: list[ast.MergeWhen],
) -> ast.Merge:
    return ast.Merge(table, alias, source, on, tuple(whens), tuple(with_ or ()), pos=pos)


def when_matched(ctx: ParseContext, pos: int, condition: ast.Expr | None, action: Any) -> ast.MergeWhen:
    return ast.MergeWhen(True, condition, action, pos=pos)


def when_not_matched(ctx: ParseContext, pos: int, condition: ast.Expr | None, action: Any) -> ast.MergeWhen:
    return ast.MergeWhen(False, condition, action, pos=pos)


def merge_update(ctx: ParseContext, pos: int, assignments: list[ast.Assignment]) -> ast.Update:
    return ast.Update(_NO_TABLE, None, tuple(assignments), pos=pos)


def merge_delete(ctx: ParseContext, pos: int) -> ast.Delete:
    return ast.Delete(_NO_TABLE, None, pos=pos)


def merge_nothing(ctx: ParseContext, pos: int) -> None:
    return None


def merge_insert(
    ctx: ParseContext, pos: int, columns: Any, overriding: Any, row: list[ast.Expr]
) -> ast.Insert:
    query = ast.Query(ast.Values((tuple(row),), pos=pos), pos=pos)
    source = insert_columns_overriding(ctx, pos, columns or [], overriding, query)
    return insert(ctx, pos, None, _NO_TABLE, None, source, None, None)


def merge_defaults(ctx: ParseContext, pos: int) -> ast.Insert:
    return ast.Insert(_NO_TABLE, None, (), (), None, pos=pos)
