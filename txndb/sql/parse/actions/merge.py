"""Parser actions for MERGE."""

from __future__ import annotations

from typing import Final

from txndb.sql.parse import ast
from txndb.sql.parse.actions.context import NodeBuilder, ParseContext
from txndb.sql.parse.actions.dml import insert, insert_columns

_NO_TABLE: Final = ast.Name(("",))


merge = NodeBuilder(ast.Merge, "with_ table alias source on whens")
when_matched = NodeBuilder(ast.MergeWhen, "condition action", matched=True)
when_not_matched = NodeBuilder(ast.MergeWhen, "condition action", matched=False)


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
