"""Predicate pushdown: every condition moves as close to the rows as its columns allow.

A condition moves through projections (by substitution, if nothing volatile is involved), to the sides of joins, below
subqueries that it does not use or that have one value for all rows, and below grouping if it uses only the keys. It
ends in a scan, where it selects the access path or is evaluated at the leaseholder. It never moves below LIMIT or
DISTINCT ON, or to the nullable side of an outer join. Only leakproof conditions move below a security barrier.

    SELECT * FROM (SELECT id, dept + 1 AS n FROM emp) x WHERE n > 3 AND id = 4

    Project
      Output: id, (dept + 1)
      -> Point Get on emp
           Bounds: id = 4
           Filter: ((dept + 1) > 3)
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from txndb.sql.optimizer.leakproof import computed_bound, is_leakproof
from txndb.sql.plan.expr import Call, Col, Const, Expr, Param, columns_of, conjuncts, is_volatile, transform
from txndb.sql.plan.logical import (
    Aggregation,
    Apply,
    Barrier,
    Distinct,
    Filter,
    Join,
    Logical,
    Project,
    Scan,
    Sort,
    Window,
    is_volatile_plan,
    transform_up,
)
from txndb.sql.types.core import BOOL


def push_filters(plan: Logical) -> Logical:
    """Push all conditions down, and then remove the security barriers."""
    return transform_up(transform_up(plan, _visit), _without_barrier)


def _without_barrier(node: Logical) -> Logical:
    if not isinstance(node, Barrier):
        return node
    return msgspec.structs.replace(node.input, guarded=True) if isinstance(node.input, Scan) else node.input


def _barrier(node: Barrier, conditions: list[Expr]) -> Logical:
    first, down, stay = [], [], []
    for condition in conditions:
        if not columns_of(condition) and not is_volatile(condition):
            first.append(condition)
        elif is_leakproof(condition):
            down.append(condition)
        elif (bound := computed_bound(condition)) is not None:
            first.append(Call(BOOL, "computed", (bound,), lambda _: True, strict=False, volatility="s"))
            down.append(condition)
        else:
            stay.append(condition)
    return _filter(_filter(node.with_inputs((push(node.input, down),)), first), stay)


def _visit(node: Logical) -> Logical:
    if isinstance(node, Filter):
        return push(node.input, conjuncts(*node.conditions))
    if isinstance(node, Join):
        return _join(node, [])
    return node


def _filter(node: Logical, conditions: list[Expr]) -> Logical:
    conditions = [c for c in conditions if not (isinstance(c, Const) and c.value is True)]
    return Filter(node.columns, node, tuple(conditions)) if conditions else node


def _split(conditions: list[Expr], test: Callable[[Expr], bool]) -> tuple[list[Expr], list[Expr]]:
    """Return the conditions that pass the test, and the others."""
    passed: list[Expr] = []
    others: list[Expr] = []
    for condition in conditions:
        (passed if test(condition) else others).append(condition)
    return passed, others


def push(node: Logical, conditions: list[Expr]) -> Logical:
    """Apply the conditions to an operator, as deep in its tree as possible."""
    if not conditions:
        return node
    match node:
        case Scan():
            down, stay = _split(conditions, lambda c: bool(columns_of(c)) and not is_volatile(c))
            return _filter(msgspec.structs.replace(node, filters=(*node.filters, *down)), stay)
        case Filter():
            return push(node.input, [*conjuncts(*node.conditions), *conditions])
        case Barrier():
            return _barrier(node, conditions)
        case Project():
            return _project(node, conditions)
        case Join():
            return _join(node, conditions)
        case Apply():
            return _apply(node, conditions)
        case Aggregation():
            return _aggregation(node, conditions)
        case Window():
            return _window(node, conditions)
        case Sort():
            return node.with_inputs((push(node.input, conditions),))
        case Distinct(on=()):
            stay, down = _split(conditions, is_volatile)
            return _filter(node.with_inputs((push(node.input, down),)), stay)
    return _filter(node, conditions)


def _project(node: Project, conditions: list[Expr]) -> Logical:
    made = {c.id: e for c, e in zip(node.columns, node.exprs, strict=True)}
    down, stay = [], []
    for condition in conditions:
        used = [made[i] for i in columns_of(condition) if i in made]
        if any(is_volatile(e) for e in used):
            stay.append(condition)
            continue
        down.append(transform(condition, lambda n: made.get(n.id) if isinstance(n, Col) else None))
    return _filter(node.with_inputs((push(node.input, down),)), stay)


def _apply(node: Apply, conditions: list[Expr]) -> Logical:
    below = {c.id for c in node.input.columns}
    down, stay = _split(conditions, lambda c: columns_of(c).keys() <= below and not is_volatile(c))
    if node.param is not None and not is_volatile_plan(node.subplan):
        made = node.columns[-1]
        value = Param(made.type, node.param)
        early, stay = _split(stay, lambda c: _compares(c, made, below))
        if early:
            down += [
                transform(c, lambda e: value if isinstance(e, Col) and e.id == made.id else None)
                for c in early
            ]
            node = msgspec.structs.replace(node, first=True)
    return _filter(node.with_inputs((push(node.input, down), node.subplan)), stay)


def _compares(condition: Expr, made: Col, below: set[int]) -> bool:
    """Whether a condition relates the subquery's value to columns of the input."""
    used = columns_of(condition).keys()
    return made.id in used and len(used) > 1 and used <= {made.id, *below} and not is_volatile(condition)


def _aggregation(node: Aggregation, conditions: list[Expr]) -> Logical:
    keys = {c.id: e for c, e in zip(node.columns, node.keys, strict=False)}
    down, stay = [], []
    for condition in conditions:
        used = columns_of(condition).keys()
        if node.keys and used and used <= keys.keys() and not is_volatile(condition):
            down.append(transform(condition, lambda n: keys.get(n.id) if isinstance(n, Col) else None))
        else:
            stay.append(condition)
    return _filter(node.with_inputs((push(node.input, down),)), stay)


def _window(node: Window, conditions: list[Expr]) -> Logical:
    """Push down the conditions on PARTITION BY columns, which remove whole partitions."""
    keys = {key.id for key in node.calls[0].partition if isinstance(key, Col)}
    down, stay = _split(conditions, lambda c: set() < columns_of(c).keys() <= keys and not is_volatile(c))
    return _filter(node.with_inputs((push(node.input, down),)), stay)


def _join(node: Join, above: list[Expr]) -> Logical:
    """Push the conditions from above, and the join's own, to the sides that the kind of join allows."""
    left_ids = {c.id for c in node.left.columns}
    right_ids = {c.id for c in node.right.columns}
    to_left: list[Expr] = []
    to_right: list[Expr] = []
    own: list[Expr] = []
    stay: list[Expr] = []
    for condition in above:
        used = columns_of(condition).keys()
        if is_volatile(condition):
            stay.append(condition)
        elif used <= left_ids and used and node.kind in ("INNER", "LEFT"):
            to_left.append(condition)
        elif used <= right_ids and used and node.kind in ("INNER", "RIGHT"):
            to_right.append(condition)
        elif node.kind == "INNER" and used:
            own.append(condition)
        else:
            stay.append(condition)
    for condition in conjuncts(*node.conditions):
        used = columns_of(condition).keys()
        if used and used <= left_ids and node.kind in ("INNER", "RIGHT"):
            to_left.append(condition)
        elif used and used <= right_ids and node.kind in ("INNER", "LEFT"):
            to_right.append(condition)
        else:
            own.append(condition)
    left, right = push(node.left, to_left), push(node.right, to_right)
    return _filter(Join(node.columns, node.kind, left, right, tuple(own)), stay)
