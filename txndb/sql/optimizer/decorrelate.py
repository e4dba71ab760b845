"""Decorrelation: a subquery that is correlated only by equalities runs once without them and is probed by key.

`EXISTS (SELECT … FROM b WHERE b.k = a.k AND …)` asks for each row of a whether b has its key. Without the equality the
subquery does not depend on that row, so its result, hashed by `b.k`, serves all rows. The same goes for `x IN (SELECT y
…)`, whose values are grouped by key.

Only EXISTS and IN are rewritten: they do not care for order, duplicates, or how often the subquery runs.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec

from txndb.sql.plan import logical as lo
from txndb.sql.plan.expr import Call, Col, Expr, Param, columns_of, conjuncts, transform, walk
from txndb.sql.types.core import INTEGER_OIDS

Pair = tuple[Expr, Expr]
"""An expression over the subquery's rows, and the expression over the outer row that it must equal."""


def decorrelate(node: lo.Apply) -> tuple[lo.Logical, tuple[Pair, ...]] | None:
    """Return the subplan without its correlated equalities, and those equalities. The new subplan also outputs the
    columns of their inner sides. Return None if it is uncorrelated, or correlated in any other way."""
    outer = {index: column for column, index in node.outer}
    pairs: list[Pair] = []
    plan = _pull_up_equalities(node.subplan, outer, pairs)
    return None if plan is None or not pairs else (plan, tuple(pairs))


def _pull_up_equalities(node: lo.Logical, outer: dict[int, Col], pairs: list[Pair]) -> lo.Logical | None:
    match node:
        case lo.Sort() | lo.Distinct(on=()):
            return _pull_up_equalities(node.inputs()[0], outer, pairs)
        case lo.Filter():
            kept = _split(node.conditions, outer, pairs)
            below = _pull_up_equalities(node.input, outer, pairs)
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
            left, right = (
                _pull_up_equalities(node.left, outer, pairs),
                _pull_up_equalities(node.right, outer, pairs),
            )
            if kept is None or left is None or right is None:
                return None
            return lo.Join((*left.columns, *right.columns), "INNER", left, right, kept)
        case lo.Project() if not any(_is_correlated(e, outer) for e in node.exprs):
            below = _pull_up_equalities(node.input, outer, pairs)
            if below is None:
                return None
            given = {c.id for c in node.columns}
            keys = {i: c for inner, _ in pairs for i, c in columns_of(inner).items() if i not in given}
            extra = tuple(c for c in below.columns if c.id in keys)
            return lo.Project((*node.columns, *extra), below, (*node.exprs, *extra))
    return None if _is_correlated(node, outer) else node


def _split(conditions: Sequence[Expr], outer: dict[int, Col], pairs: list[Pair]) -> tuple[Expr, ...] | None:
    """Move correlated equalities to `pairs` and return the other conditions, or None if one of those is correlated."""
    kept: list[Expr] = []
    for condition in conjuncts(*conditions):
        if not _is_correlated(condition, outer):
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
    if _is_correlated(a, outer):
        a, b = b, a
    same = a.type.oid == b.type.oid or {a.type.oid, b.type.oid} <= INTEGER_OIDS
    if (
        _is_correlated(a, outer)
        or columns_of(b)
        or not columns_of(a)
        or not same
        or a.type.kind == "interval"
    ):
        return None
    return a, transform(b, lambda e: outer.get(e.index) if isinstance(e, Param) else None)


def _is_correlated(part: Any, outer: dict[int, Col]) -> bool:
    """Whether an expression, or anything in an operator and below it, reads the outer row."""
    if isinstance(part, Expr):
        return any(isinstance(e, Param) and e.index in outer for e in walk(part))
    if isinstance(part, tuple):
        return any(_is_correlated(item, outer) for item in part)
    if isinstance(part, lo.Logical | lo.SortItem):
        return any(_is_correlated(getattr(part, field), outer) for field in part.__struct_fields__)
    return False
