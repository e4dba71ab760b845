"""Binds GROUPING SETS, ROLLUP and CUBE.

Each grouping set is a separate aggregation over the same rows. The results are combined with UNION ALL, with NULL in
place of the keys that a set does not have.

    SELECT a, sum(x) FROM t GROUP BY ROLLUP (a)
    => SELECT a, sum(x) FROM t GROUP BY a UNION ALL SELECT NULL, sum(x) FROM t
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import chain, combinations, product
from math import prod
from typing import Final

from txndb.errors import sql_error
from txndb.errors.sqlstate import SqlState
from txndb.sql.binder.scope import BindContext
from txndb.sql.parse import ast
from txndb.sql.plan.expr import Aggregate, Col, Const, Expr, Grouping
from txndb.sql.plan.logical import Aggregation, Logical, Project, Shared, is_volatile_plan, set_operation
from txndb.sql.types.core import INT4

SETS_MAX: Final = 4096
CUBE_MAX: Final = 12

Keys = tuple[ast.Expr, ...]


def grouping_sets(items: Sequence[ast.Expr], *, distinct: bool) -> list[Keys] | None:
    """Return the keys of each grouping set, or None for a plain GROUP BY."""
    if not any(isinstance(item, ast.GroupingSet) for item in items):
        return None
    choices = [_ways(item) for item in items]
    if prod(map(len, choices)) > SETS_MAX:
        raise sql_error(SqlState.TOO_MANY_COLUMNS, f"too many grouping sets present (maximum {SETS_MAX})")
    sets = [tuple(dict.fromkeys(chain.from_iterable(way))) for way in product(*choices)]
    if distinct:
        sets = list({frozenset(keys): keys for keys in reversed(sets)}.values())[::-1]
    return sets


def keys_of(*items: ast.Expr) -> Keys:
    """Flatten parenthesized lists of keys, at any depth."""
    return tuple(
        key for item in items for key in (keys_of(*item.items) if isinstance(item, ast.RowExpr) else (item,))
    )


def _ways(item: ast.Expr) -> list[Keys]:
    if not isinstance(item, ast.GroupingSet):
        return [keys_of(item)]
    if item.kind == "SETS":
        return [way for inner in item.items for way in _ways(inner)]
    parts = [keys_of(i) for i in item.items]
    if item.kind == "ROLLUP":
        return [tuple(chain.from_iterable(parts[:count])) for count in range(len(parts), -1, -1)]
    if len(parts) > CUBE_MAX:
        raise sql_error(
            SqlState.TOO_MANY_COLUMNS, f"CUBE is limited to {CUBE_MAX} elements", position=item.pos
        )
    return [
        tuple(chain.from_iterable(chosen))
        for count in range(len(parts), -1, -1)
        for chosen in combinations(parts, count)
    ]


def group_by_sets(
    st: BindContext,
    plan: Logical,
    keys: Sequence[Expr],
    aggregates: tuple[Aggregate, ...],
    groupings: Sequence[Grouping],
    sets: Sequence[Sequence[int]],
) -> Logical:
    """Plan GROUPING SETS as a UNION ALL of one aggregation per set. Each set is a list of indexes into `keys`.

    The output columns are the keys (NULL where a set lacks one), then the aggregates, then the value of each GROUPING()
    call.
    """
    if is_volatile_plan(plan):
        unnamed = ast.CommonTable("", (), ast.Query(body=ast.Values(rows=())))
        plan = Shared(plan.columns, plan, len(st.shared))
        st.shared.append((unnamed, plan.input, []))
    inputs: list[Logical] = []
    for held in sets:
        own = {place: _column(st, keys[place]) for place in held}
        made = [st.new_col(aggregate.type, aggregate.name) for aggregate in aggregates]
        grouped = Aggregation((*own.values(), *made), plan, tuple(keys[place] for place in own), aggregates)
        exprs: list[Expr] = [own.get(at) or Const(key.type, None) for at, key in enumerate(keys)]
        exprs += made
        exprs += [Const(INT4, _bits(grouping, keys, held)) for grouping in groupings]
        columns = tuple(st.new_col(expr.type, getattr(expr, "name", "")) for expr in exprs)
        inputs.append(Project(columns, grouped, tuple(exprs)))
    return set_operation(tuple(st.new_col(c.type, c.name) for c in columns), "UNION", True, inputs)


def _column(st: BindContext, key: Expr) -> Col:
    return key if isinstance(key, Col) else st.new_col(key.type, "key")


def _bits(grouping: Grouping, keys: Sequence[Expr], held: Sequence[int]) -> int:
    """Compute GROUPING(…): one bit per argument, which is 1 if the grouping set lacks it."""
    bits = 0
    for arg in grouping.args:
        bits = bits * 2 + (not any(keys[place] == arg for place in held))
    return bits


def all_keys(items: Sequence[ast.Expr]) -> Iterator[ast.Expr]:
    """Yield every key of a GROUP BY clause, as often as it is written."""
    for item in items:
        yield from all_keys(item.items) if isinstance(item, ast.RowExpr | ast.GroupingSet) else (item,)
