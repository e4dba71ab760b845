"""Parser actions for SELECT, VALUES, WITH and set operations."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, NamedTuple, cast

import msgspec

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.parse import ast
from txndb.sql.parse.actions.context import NodeBuilder, ParseContext
from txndb.sql.parse.tokens import Token


class Tail(NamedTuple):
    """One clause after a query's body: ORDER, LIMIT, OFFSET, FETCH or LOCK."""

    clause: str
    pos: int
    value: Any
    with_ties: bool = False


Row = list[ast.Expr]


common_table = NodeBuilder(ast.CommonTable, "name columns materialized query search cycle", columns=())
into = NodeBuilder(ast.Into, "persistence name")
group_rollup = NodeBuilder(ast.GroupingSet, "items", kind="ROLLUP")
group_cube = NodeBuilder(ast.GroupingSet, "items", kind="CUBE")
group_sets = NodeBuilder(ast.GroupingSet, "items", kind="SETS")


def query_plain(ctx: ParseContext, pos: int, body: ast.QueryBody) -> ast.Query:
    return ast.Query(body, pos=pos)


def query_tail(ctx: ParseContext, pos: int, body: ast.QueryBody, tails: list[Tail]) -> ast.Query:
    return query_with_tail(ctx, pos, None, body, tails)


def query_with_tail(
    ctx: ParseContext,
    pos: int,
    with_: list[ast.CommonTable] | None,
    body: ast.QueryBody,
    tails: Sequence[Tail] = (),
) -> ast.Query:
    order_by: tuple[ast.SortKey, ...] = ()
    limit: ast.Expr | None = None
    offset: ast.Expr | None = None
    with_ties = False
    locking: list[ast.Locking] = []
    seen: list[str] = []
    for tail in tails:
        clause = "LIMIT" if tail.clause == "FETCH" else tail.clause
        if clause == "ORDER" and seen:
            raise ctx.fail(tail.pos)
        if clause in seen and clause != "LOCK":
            raise sql_error(
                SqlState.SYNTAX_ERROR, f"multiple {clause} clauses not allowed", position=tail.pos
            )
        seen.append(clause)
        if clause == "ORDER":
            order_by = tail.value
        elif clause == "LIMIT":
            limit = tail.value
            with_ties = tail.with_ties
        elif clause == "OFFSET":
            offset = tail.value
        else:
            locking.append(tail.value)
    query = ast.Query(body, tuple(with_ or ()), order_by, limit, offset, with_ties, tuple(locking), pos=pos)
    if isinstance(body, ast.Query):
        query = _merge_clauses(query, body)
    if with_ties and not query.order_by:
        raise sql_error(SqlState.SYNTAX_ERROR, "WITH TIES cannot be specified without ORDER BY clause")
    return query


def _merge_clauses(outer: ast.Query, inner: ast.Query) -> ast.Query:
    """Add the clauses around a query in parentheses to that query, as PostgreSQL does.

    So `(SELECT … LIMIT 1) ORDER BY a` sorts before it limits, and may sort by any column of its tables. PostgreSQL
    refuses a clause that appears on both sides. Here the outer clauses then apply to the result of the inner query.
    """
    if (
        isinstance(inner.body, ast.Query)
        or (outer.with_ and inner.with_)
        or (outer.order_by and inner.order_by)
        or (outer.limit and inner.limit)
        or (outer.offset and inner.offset)
    ):
        return outer
    return ast.Query(
        inner.body,
        with_=outer.with_ or inner.with_,
        order_by=outer.order_by or inner.order_by,
        limit=outer.limit or inner.limit,
        offset=outer.offset or inner.offset,
        with_ties=outer.with_ties or inner.with_ties,
        locking=inner.locking + outer.locking,
        pos=outer.pos,
    )


def intersect(
    ctx: ParseContext, pos: int, left: ast.QueryBody, all_: bool, right: ast.QueryBody
) -> ast.SetOperation:
    return _extend_chain(ctx, ast.SetOperation("INTERSECT", all_, (left, right), pos=pos))


def set_operation(
    ctx: ParseContext, pos: int, left: ast.QueryBody, word: Token, all_: bool, right: ast.QueryBody
) -> ast.SetOperation:
    op: Final = "UNION" if word.kind == "UNION" else "EXCEPT"
    return _extend_chain(ctx, ast.SetOperation(op, all_, (left, right), pos=pos))


def _extend_chain(ctx: ParseContext, pair: ast.SetOperation) -> ast.SetOperation:
    """Flatten repeated set operations, so that `a UNION b UNION c` becomes one node with three operands.

    If the left operand of `pair` is the same kind of set operation, append the right operand to it and return it.
    Otherwise return `pair`, as the start of a new chain.
    """
    left, right = pair.operands
    if isinstance(left, ast.SetOperation) and (left.op, left.all) == (pair.op, pair.all):
        cast(list[ast.QueryBody], left.operands).append(right)
        return left
    msgspec.structs.force_setattr(pair, "operands", [left, right])
    ctx.set_operations.append(pair)
    return pair


def with_clause(
    ctx: ParseContext, pos: int, recursive: Token | None, tables: list[ast.CommonTable]
) -> list[ast.CommonTable]:
    if recursive is not None:
        tables = [msgspec.structs.replace(table, recursive=True) for table in tables]
    return tables


def search_clause(ctx: ParseContext, pos: int, order: Token, by: list[str], column: str) -> ast.Search:
    if order.value not in ("depth", "breadth"):
        raise ctx.fail(order.start + 1)
    return ast.Search(order.value == "depth", tuple(by), column, pos=pos)


def cycle_clause(
    ctx: ParseContext,
    pos: int,
    by: list[str],
    mark: str,
    marked: ast.Expr | None,
    unmarked: ast.Expr | None,
    path: str,
) -> ast.Cycle:
    marked = marked or ast.Literal("boolean", True)
    unmarked = unmarked or ast.Literal("boolean", False)
    return ast.Cycle(tuple(by), mark, marked, unmarked, path, pos=pos)


def tail_order(ctx: ParseContext, pos: int, keys: list[ast.SortKey]) -> Tail:
    return Tail("ORDER", pos, tuple(keys))


def tail_limit(ctx: ParseContext, pos: int, count: ast.Expr | None) -> Tail:
    return Tail("LIMIT", pos, count)


def tail_offset(ctx: ParseContext, pos: int, count: ast.Expr, _word: None) -> Tail:
    return Tail("OFFSET", pos, count)


def tail_fetch(
    ctx: ParseContext, pos: int, _first: None, count: ast.Expr | None, _rows: None, ties: bool
) -> Tail:
    return Tail("FETCH", pos, count or ast.Literal("integer", 1, pos=pos), ties)


def signed_count(ctx: ParseContext, pos: int, sign: Token, number: ast.Expr) -> ast.Expr:
    return ast.Unary(sign.value, number, pos=pos)


def tail_lock(ctx: ParseContext, pos: int, strength: Any, of: list[ast.Name] | None, wait: Any) -> Tail:
    return Tail("LOCK", pos, ast.Locking(strength, tuple(of or ()), wait or "BLOCK", pos=pos))


def sort_key(
    ctx: ParseContext, pos: int, expr: ast.Expr, order: bool | Token | None, nulls: Any
) -> ast.SortKey:
    """`order` is the operator of USING, or says whether DESC was given."""
    if order is None or isinstance(order, bool):
        return ast.SortKey(expr, bool(order), nulls, pos=pos)
    if order.value in ("<", ">"):
        return ast.SortKey(expr, order.value == ">", nulls, pos=pos)
    return ast.PatternSortKey(expr, order.value == "~>~", nulls, pos=order.start + 1)


def sort_using(ctx: ParseContext, pos: int, op: Token) -> Token:
    if op.value not in ("<", ">", "~<~", "~>~"):
        raise sql_error(
            SqlState.WRONG_OBJECT_TYPE,
            f"operator {op.value} is not a valid ordering operator",
            position=op.start + 1,
        )
    return op


def select(
    ctx: ParseContext,
    pos: int,
    distinct: list[ast.Expr] | None,
    targets: list[ast.Target] | None,
    into: ast.Into | None,
    from_: list[ast.FromItem] | None,
    as_of: ast.Expr | None,
    where: ast.Expr | None,
    group_by: list[ast.Expr] | None,
    having: ast.Expr | None,
    windows: list[ast.NamedWindow] | None,
) -> ast.Select:
    return ast.Select(
        tuple(targets or ()),
        tuple(from_ or ()),
        where,
        tuple(group_by or ()),
        having,
        distinct is not None,
        tuple(distinct or ()),
        as_of,
        tuple(windows or ()),
        into,
        pos=pos,
    )


def target_plain(ctx: ParseContext, pos: int, expr: ast.Expr) -> ast.Target:
    return ast.Target(expr, pos=pos)


def target_alias(ctx: ParseContext, pos: int, expr: ast.Expr, alias: Token) -> ast.Target:
    return ast.Target(expr, alias.value, pos=pos)


def target_star(ctx: ParseContext, pos: int) -> ast.Target:
    return ast.Target(ast.Star(pos=pos), pos=pos)


def group_by_distinct(ctx: ParseContext, pos: int, items: Row) -> Row:
    return [ast.GroupingSet("DISTINCT", (), pos=pos), *items]


def group_nothing(ctx: ParseContext, pos: int) -> ast.Expr:
    return ast.GroupingSet("SETS", (ast.RowExpr((), pos=pos),), pos=pos)


def values(ctx: ParseContext, pos: int, rows: list[Row]) -> ast.Values:
    width = len(rows[0])
    for row in rows:
        if len(row) != width:
            where = row[0].pos
            raise sql_error(SqlState.SYNTAX_ERROR, "VALUES lists must all be the same length", position=where)
    return ast.Values(tuple(tuple(row) for row in rows), pos=pos)


def table_command(ctx: ParseContext, pos: int, name: ast.Name) -> ast.Select:
    return ast.Select((ast.Target(ast.Star(pos=pos), pos=pos),), (ast.TableRef(name, pos=name.pos),), pos=pos)
