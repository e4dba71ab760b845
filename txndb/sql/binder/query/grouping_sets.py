"""Binds GROUPING SETS, ROLLUP and CUBE.

Each grouping set is a separate aggregation over the same rows. The results are combined with UNION ALL, with NULL in
place of the keys that a set does not have.

    SELECT a, sum(x) FROM t GROUP BY ROLLUP (a)
    => SELECT a, sum(x) FROM t GROUP BY a UNION ALL SELECT NULL, sum(x) FROM t
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterator, Sequence
from functools import partial
from itertools import chain, combinations, product
from math import prod
from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.binder.scope import BindContext
from txndb.sql.parse import ast
from txndb.sql.plan.expr import Aggregate, Col, Const, Expr, Grouping, MakeArray, columns_of
from txndb.sql.plan.logical import Aggregation, Logical, Project, Shared, is_volatile_plan, set_operation
from txndb.sql.types.core import INT4
from txndb.sql.types.representations import ValueKind

SETS_MAX: Final = 4096
CUBE_MAX: Final = 12

Keys = tuple[ast.Expr, ...]


def grouping_sets(st: BindContext, items: Sequence[ast.Expr]) -> list[Keys] | None:
    """Return the keys of each grouping set, or None for a plain GROUP BY."""
    if not any(isinstance(item, ast.GroupingSet) for item in items):
        return None
    choices = [_ways(st, item) for item in items]
    if prod(map(len, choices)) > SETS_MAX:
        raise sql_error(SqlState.TOO_MANY_COLUMNS, f"too many grouping sets present (maximum {SETS_MAX})")
    return [tuple(dict.fromkeys(chain.from_iterable(way))) for way in product(*choices)]


def without_repeated_sets(sets: list[list[int]]) -> list[list[int]]:
    """Keep the first of the sets that have the same keys, for GROUP BY DISTINCT."""
    return list({frozenset(places): places for places in reversed(sets)}.values())[::-1]


def with_fields_of_rows(keys: list[Expr], sets: list[list[int]]) -> tuple[list[Expr], list[list[int]]]:
    """Let a query read the fields of a key `ROW(a, b)` too, unless they are keys of their own."""
    given_count = len(keys)
    keys = list(keys)
    for place, key in enumerate(keys[:given_count]):
        for field in _fields_of(key):
            if field not in keys:
                keys.append(field)
            if (added := keys.index(field)) >= given_count:
                sets = [[*held, added] if place in held and added not in held else held for held in sets]
    return keys, sets


def _fields_of(key: Expr) -> Iterator[Expr]:
    """Yield the fields of a row constructor that read columns, at any depth."""
    if isinstance(key, MakeArray) and key.type.kind == ValueKind.RECORD:
        for field in filter(columns_of, key.items):
            yield field
            yield from _fields_of(field)


def keys_of(*items: ast.Expr, is_one_key: Callable[[ast.RowExpr], bool] = lambda row: False) -> Keys:
    """Flatten parenthesized lists of keys, at any depth."""
    keys: list[ast.Expr] = []
    for item in items:
        if isinstance(item, ast.RowExpr) and not is_one_key(item):
            keys += keys_of(*item.items, is_one_key=is_one_key)
        else:
            keys.append(item)
    return tuple(keys)


def _is_one_key(st: BindContext, row: ast.RowExpr) -> bool:
    """Return whether a row in a grouping set is a single key, and record that if it is to be stored."""
    if row.has_key_word and (resolver := st.resolving(row)):
        resolver.row_keys.add(row.pos)
    return row.has_key_word


def _ways(st: BindContext, item: ast.Expr) -> list[Keys]:
    is_one_key = partial(_is_one_key, st)
    if not isinstance(item, ast.GroupingSet):
        return [keys_of(item, is_one_key=is_one_key)]
    if item.kind == "SETS":
        return [way for inner in item.items for way in _ways(st, inner)]
    parts = [keys_of(inner, is_one_key=is_one_key) for inner in item.items]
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


def all_keys(items: Sequence[ast.Expr], rows: Container[ast.Expr] = ()) -> Iterator[ast.Expr]:
    """Yield every key of a GROUP BY clause, as often as it is written. `rows` has the rows that are single keys."""
    for item in items:
        is_one_key = isinstance(item, ast.RowExpr) and item.has_key_word and item in rows
        if isinstance(item, ast.GroupingSet | ast.RowExpr) and not is_one_key:
            yield from all_keys(item.items, rows)
        else:
            yield item
