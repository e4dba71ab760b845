"""Subqueries that are tied to the outer row by equalities: run once without them, and looked up by key.

`EXISTS (SELECT … FROM b WHERE b.k = a.k AND …)` asks for each row of a whether b has its key. The subquery without the
equality does not depend on the row; its rows, hashed by `b.k`, answer for all. The same goes for `x IN (SELECT y …)`,
with the members kept by key.

Only EXISTS and IN are rewritten: they do not care for order, duplicates, or how often the subquery runs.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec

from txndb.sql.plan import logical as lo
from txndb.sql.plan.expr import Call, Col, Expr, Param, columns_of, conjuncts, transform, walk

Pair = tuple[Expr, Expr]
"""An expression of the subquery's rows, and the one of the outer row that it equals."""


def decorrelated(node: lo.Apply) -> tuple[lo.Logical, tuple[Pair, ...]] | None:
    """The subplan without the equalities that tie it to the outer row, giving the columns of their inner sides as
    well; None if anything else ties it, or nothing does."""
    outer = {index: column for column, index in node.outer}
    pairs: list[Pair] = []
    plan = _free(node.subplan, outer, pairs)
    return None if plan is None or not pairs else (plan, tuple(pairs))


def _free(node: lo.Logical, outer: dict[int, Col], pairs: list[Pair]) -> lo.Logical | None:
    match node:
        case lo.Sort() | lo.Distinct(on=()):
            return _free(node.inputs()[0], outer, pairs)
        case lo.Filter():
            kept = _split(node.conditions, outer, pairs)
            below = _free(node.input, outer, pairs)
            return None if kept is None or below is None else lo.Filter(below.columns, below, kept)
        case lo.Scan():
            before = len(pairs)
            kept = _split(node.filters, outer, pairs)
            if kept is None or node.lock or node.wait_policy:
                return None
            needed = node.needed
            if needed is not None:
                needed = needed.union(*(columns_of(inner) for inner, _ in pairs[before:]))
            return msgspec.structs.replace(node, filters=kept, needed=needed)
        case lo.Join(kind="INNER"):
            kept = _split(node.conditions, outer, pairs)
            left, right = _free(node.left, outer, pairs), _free(node.right, outer, pairs)
            if kept is None or left is None or right is None:
                return None
            return lo.Join((*left.columns, *right.columns), "INNER", left, right, kept)
        case lo.Project() if not any(_is_tied(e, outer) for e in node.exprs):
            below = _free(node.input, outer, pairs)
            if below is None:
                return None
            given = {c.id for c in node.columns}
            keys = {i: c for inner, _ in pairs for i, c in columns_of(inner).items() if i not in given}
            extra = tuple(c for c in below.columns if c.id in keys)
            return lo.Project((*node.columns, *extra), below, (*node.exprs, *extra))
    return None if _is_tied(node, outer) else node


def _split(conditions: Sequence[Expr], outer: dict[int, Col], pairs: list[Pair]) -> tuple[Expr, ...] | None:
    """The conditions that are free of the outer row; None if one is tied otherwise than by an equality."""
    kept: list[Expr] = []
    for condition in [part for whole in conditions for part in conjuncts(whole)]:
        if not _is_tied(condition, outer):
            kept.append(condition)
            continue
        pair = _pair(condition, outer)
        if pair is None:
            return None
        pairs.append(pair)
    return tuple(kept)


def _pair(condition: Expr, outer: dict[int, Col]) -> Pair | None:
    if not (isinstance(condition, Call) and condition.operator and condition.name == "="):
        return None
    a, b = condition.args
    if _is_tied(a, outer):
        a, b = b, a
    same = a.type.oid == b.type.oid or {a.type.oid, b.type.oid} <= {20, 21, 23}
    if _is_tied(a, outer) or columns_of(b) or not columns_of(a) or not same or a.type.kind == "interval":
        return None
    return a, transform(b, lambda e: outer.get(e.index) if isinstance(e, Param) else None)


def _is_tied(part: Any, outer: dict[int, Col]) -> bool:
    """Whether an expression, or anything in an operator and below it, reads the outer row."""
    if isinstance(part, Expr):
        return any(isinstance(e, Param) and e.index in outer for e in walk(part))
    if isinstance(part, tuple):
        return any(_is_tied(item, outer) for item in part)
    if isinstance(part, lo.Logical | lo.SortItem):
        return any(_is_tied(getattr(part, field), outer) for field in part.__struct_fields__)
    return False
