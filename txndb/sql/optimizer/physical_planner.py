"""Physical planning: access paths, join methods and join order, and removal of sorts that an index provides.

`choose` passes the consumer's required order and limit down. An operator states the order it provides in `ordering`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec
from msgspec.structs import replace

from txndb.errors import InternalError
from txndb.sql.binder.calls import has_side_effects
from txndb.sql.bridge import yield_point
from txndb.sql.optimizer.access_paths import (
    LOOKUP_COST,
    TABLE_ROWS,
    Wanted,
    choose_path,
    comparable_as_stored,
    strip_widening,
)
from txndb.sql.optimizer.append import plan_append
from txndb.sql.optimizer.decorrelate import decorrelate
from txndb.sql.optimizer.leakproof import is_leakproof
from txndb.sql.plan import logical as lo
from txndb.sql.plan.expr import Call, Col, Const, Expr, Param, columns_of, is_volatile, transform, walk
from txndb.sql.plan.physical import (
    AppendRows,
    ApplyRows,
    ClaimedRows,
    ConstantRows,
    DistinctRows,
    FilterRows,
    FunctionRows,
    HashAggregate,
    HashedSubPlan,
    HashJoin,
    IndexScan,
    LimitRows,
    LookupJoin,
    LoopJoin,
    Physical,
    ProjectRows,
    RecursiveRows,
    SetOperation,
    SharedRows,
    SortRows,
    VirtualRows,
    WindowRows,
    WorkingTable,
)
from txndb.sql.types.core import BPCHAR, INT8, INTEGER_OIDS

GROUP_SHARE = 0.1
APPEND_LOOKUPS_MAX = 100
"""A join probes a partitioned or inherited table row by row only if at most this many outer rows are expected."""


class RequiredProps(msgspec.Struct, frozen=True):
    """The properties that the consumer of a plan asks for: an order, and whether it stops early."""

    order: Wanted = ()
    limited: bool = False


NO_PROPS = RequiredProps()


def slots(columns: Sequence[Col]) -> dict[int, int]:
    """Return the layout of rows that hold exactly these columns, in order."""
    return {c.id: i for i, c in enumerate(columns)}


def _holding(columns: Sequence[Col]) -> dict[str, Any]:
    """Return the fields of an operator whose rows hold exactly these columns."""
    return {"layout": slots(columns), "width": len(columns)}


def _above(below: Physical, **changed: Any) -> dict[str, Any]:
    """Return the fields of an operator over `below`, whose rows have the same properties except those `changed`."""
    return {name: getattr(below, name) for name in Physical.__struct_fields__} | {"input": below} | changed


def choose(node: lo.Logical, want: RequiredProps = NO_PROPS) -> Physical:
    """Choose the physical plan for a logical plan."""
    yield_point(5)
    match node:
        case lo.Scan():
            return (choose_path if node.members is None else plan_append)(
                node, want.order, limited=want.limited
            )
        case lo.VirtualScan():
            return VirtualRows(rows=100.0, table=node.table, **_holding(node.columns))
        case lo.FunctionScan():
            return FunctionRows(
                rows=1000.0,
                name=node.name,
                args=node.args,
                ordinality=node.ordinality,
                lockstep=node.lockstep,
                **_holding(node.columns),
            )
        case lo.ValuesRows():
            return ConstantRows(rows=float(len(node.rows)), exprs=node.rows, **_holding(node.columns))
        case lo.Filter():
            return _filter(choose(node.input, want), node.conditions)
        case lo.Project():
            return _project(node, want)
        case lo.Join():
            return _join(node, want)
        case lo.Aggregation():
            return _aggregation(node)
        case lo.Window():
            return _window(node)
        case lo.Sort():
            return _sort(node, want)
        case lo.Limit():
            return _limit(node, want)
        case lo.Distinct():
            return _distinct(node, want)
        case lo.SetOp():
            return _set_op(node)
        case lo.Apply():
            return _apply(node, want)
    return _cte_or_lock_rows(node, want)


def _cte_or_lock_rows(node: lo.Logical, want: RequiredProps) -> Physical:
    match node:
        case lo.ClaimRows():
            rows = choose(node.input, RequiredProps(want.order) if _may_skip(node.targets) else want)
            return ClaimedRows(targets=node.targets, **_above(rows))
        case lo.Recursive():
            base, step = _compacted(node.base), _compacted(node.step)
            return RecursiveRows(
                rows=10.0 * base.rows,
                base=base,
                step=step,
                number=node.number,
                all=node.all,
                types=tuple(c.type for c in node.columns),
                **_holding(node.columns),
            )
        case lo.WorkingRows():
            columns = node.columns
            return WorkingTable(rows=10.0, number=node.number, **_holding(columns))
        case lo.Shared():
            below = _compacted(node.input)
            return SharedRows(
                layout=slots(node.columns),
                width=below.width,
                rows=below.rows,
                input=below,
                number=node.number,
            )
    raise InternalError(f"no physical operator for {type(node).__name__}")


def _filter(below: Physical, conditions: tuple[Expr, ...]) -> Physical:
    if not conditions:
        return below
    return FilterRows(conditions=conditions, **_above(below, rows=max(1.0, below.rows * 0.3)))


def _project(node: lo.Project, want: RequiredProps) -> Physical:
    passed = {
        c.id for c, e in zip(node.columns, node.exprs, strict=True) if isinstance(e, Col) and e.id == c.id
    }
    inner = want
    if any(c not in passed for c, _ in want.order):
        inner = RequiredProps((), want.limited and not want.order)
    below = choose(node.input, inner)
    if all(isinstance(e, Col) and e.id == c.id for c, e in zip(node.columns, node.exprs, strict=True)) and (
        below.layout == slots(node.columns) and below.width == len(node.columns)
    ):
        return below
    exprs = node.exprs
    if (
        isinstance(below, ProjectRows)
        and all(isinstance(e, Col) for e in exprs)
        and not any(map(is_volatile, below.exprs))
    ):
        # merge the two projections, since the lower one has nothing that must be evaluated only once
        exprs = tuple(below.exprs[below.layout[e.id]] for e in exprs if isinstance(e, Col))
        below = below.input
    keep = 0
    for column, _ in below.ordering:
        if column not in passed and column not in below.fixed:
            break
        keep += 1
    return ProjectRows(
        nonnull=below.nonnull & passed,
        rows=below.rows,
        ordering=below.ordering[:keep],
        fixed=below.fixed & passed,
        input=below,
        exprs=exprs,
        **_holding(node.columns),
    )


# --- sorting and limits


def satisfies(below: Physical, wanted: Wanted) -> bool:
    """Whether the rows come in the wanted order."""
    given = [(c, d) for c, d in below.ordering if c not in below.fixed]
    items = [(c, d) for c, d in wanted if c not in below.fixed]
    return given[: len(items)] == items


def _wanted(items: Sequence[lo.SortItem]) -> Wanted | None:
    """The items as an index order, None if no index can give it."""
    wanted: list[tuple[int, bool]] = []
    for item in items:
        if (
            not isinstance(item.expr, Col)
            or item.nulls_first != item.descending
            or item.expr.type.oid == BPCHAR.oid
        ):
            return None
        wanted.append((item.expr.id, item.descending))
    return tuple(wanted)


def _sort(node: lo.Sort, want: RequiredProps) -> Physical:
    wanted = _wanted(node.items)
    if wanted is not None:
        below = choose(node.input, RequiredProps(wanted, want.limited))
        if satisfies(below, wanted):
            return below
    if wanted is None or not want.limited or not _children_satisfy(below, wanted):
        below = choose(node.input)
    return SortRows(items=node.items, **_above(below, ordering=wanted or ()))


def _children_satisfy(below: Physical, wanted: Wanted) -> bool:
    """Whether the rows come from an Append whose children each provide the wanted order."""
    if isinstance(below, ProjectRows):
        return _children_satisfy(below.input, wanted)
    return isinstance(below, AppendRows) and all(satisfies(member, wanted) for member in below.members)


def _limit(node: lo.Limit, want: RequiredProps) -> Physical:
    below = choose(node.input, RequiredProps(want.order, limited=node.limit is not None))
    bounds = tuple(b for b in (node.limit, node.offset) if b is not None)
    if node.limit is not None and not any(map(is_volatile, bounds)):  # each operator evaluates them again
        below = push_limit(below, bounds)
    # Project only the rows that are returned, unless side effects must also happen for those that OFFSET skips.
    if isinstance(below, ProjectRows) and (node.offset is None or not has_side_effects(below.exprs)):
        return replace(below, input=_limit_rows(below.input, node), rows=min(below.rows, 10.0))
    return _limit_rows(below, node)


def _limit_rows(below: Physical, node: lo.Limit) -> Physical:
    return LimitRows(limit=node.limit, offset=node.offset, **_above(below, rows=min(below.rows, 10.0)))


def _may_skip(targets: tuple[lo.LockTarget, ...]) -> bool:
    """Whether locked rows are left out, so that a limit says nothing about how many rows have to be read."""
    return not all(target.nowait for target in targets)


def push_limit(node: Physical, bounds: tuple[Expr, ...]) -> Physical:
    """Push a limit, the sum of `bounds`, down into scans and sorts."""
    match node:
        case SortRows() if node.ordering and _children_satisfy(node.input, node.ordering):
            return replace(node, limit=bounds, input=push_limit(node.input, bounds))
        case AppendRows():
            return replace(node, members=tuple(push_limit(m, bounds) for m in node.members))
        case ClaimedRows() if not _may_skip(node.targets):
            return replace(node, limit=bounds, input=push_limit(node.input, bounds))
        case IndexScan() | SortRows() | ClaimedRows():
            return replace(node, limit=bounds)
        case ProjectRows():
            return replace(node, input=push_limit(node.input, bounds))
    return node


def _distinct(node: lo.Distinct, want: RequiredProps) -> Physical:
    below = choose(node.input, RequiredProps(want.order))
    keys: tuple[Expr, ...] = node.on or node.columns
    return DistinctRows(keys=keys, **_above(below, rows=max(1.0, below.rows * 0.5)))


def _aggregation(node: lo.Aggregation) -> Physical:
    wanted: Wanted = ()
    if node.keys and all(isinstance(k, Col) for k in node.keys):
        wanted = tuple((k.id, False) for k in node.keys if isinstance(k, Col))
    below = choose(node.input, RequiredProps(wanted) if _cheap_order(node.input) else NO_PROPS)
    ordered = bool(wanted) and _is_grouped(below, wanted)
    nonnull = frozenset(
        c.id
        for c, k in zip(node.columns, node.keys, strict=False)
        if isinstance(k, Col) and k.id in below.nonnull
    )
    return HashAggregate(
        nonnull=nonnull,
        rows=1.0 if not node.keys else max(1.0, below.rows * GROUP_SHARE),
        ordering=below.ordering[: len(wanted)] if ordered else (),
        input=below,
        keys=node.keys,
        aggregates=node.aggregates,
        ordered=ordered,
        **_holding(node.columns),
    )


def _window(node: lo.Window) -> Physical:
    partition, order = node.calls[0].partition, node.calls[0].order
    items = (*(lo.SortItem(key) for key in partition), *(lo.SortItem(*key) for key in order))
    below = choose(lo.Sort(node.input.columns, node.input, items) if items else node.input)
    made = node.columns[len(node.input.columns) :]
    return WindowRows(
        calls=node.calls,
        **_above(
            below,
            layout=below.layout | {column.id: below.width + i for i, column in enumerate(made)},
            width=below.width + len(made),
        ),
    )


def _cheap_order(node: lo.Logical) -> bool:
    return isinstance(node, lo.Scan) and node.members is None


def _is_grouped(below: Physical, wanted: Wanted) -> bool:
    """Whether equal keys come together: the leading columns of the order are the keys, in any sequence."""
    keys = {c for c, _ in wanted} - below.fixed
    leading = {c for c, _ in below.ordering[: len(keys)]}
    return leading == keys


def _set_op(node: lo.SetOp) -> Physical:
    left, right = _compacted(node.left), _compacted(node.right)
    return SetOperation(
        rows=left.rows + right.rows,
        op=node.op,
        all=node.all,
        left=left,
        right=right,
        types=tuple(c.type for c in node.columns),
        **_holding(node.columns),
    )


def _compacted(node: lo.Logical) -> Physical:
    return compact(choose(node), node.columns)


def compact(below: Physical, columns: Sequence[Col]) -> Physical:
    """Project the rows to exactly these columns, in order."""
    if below.layout == slots(columns) and below.width == len(columns):
        return below
    return ProjectRows(exprs=tuple(columns), **_above(below, layout=slots(columns), width=len(columns)))


def _apply(node: lo.Apply, want: RequiredProps) -> Physical:
    below = choose(
        node.input, RequiredProps(want.order, want.limited and not node.kind.startswith("lateral"))
    )
    limited = node.kind == "exists"
    subplan = choose(node.subplan, RequiredProps((), limited))
    if limited:
        subplan = push_limit(subplan, (Const(INT8, 1),))
    subplan = compact(subplan, node.subplan.columns)
    layout = dict(below.layout)
    nonnull = below.nonnull
    if node.kind.startswith("lateral"):
        for i, column in enumerate(node.subplan.columns):
            layout[column.id] = below.width + i
        width = below.width + len(node.subplan.columns)
    else:
        made = node.columns[-1]
        layout[made.id] = below.width
        width = below.width + 1
        if node.kind in ("exists", "array", "set"):
            nonnull = nonnull | {made.id}
    return ApplyRows(
        subplan=subplan,
        kind=node.kind,
        outer=node.outer,
        may_fail=node.may_fail,
        reruns=bool(node.outer) and lo.is_volatile_plan(node.subplan),
        first=node.param if node.first else None,
        keyed=_hashed_subplan(node, subplan) if node.kind in ("exists", "set") and node.outer else None,
        **_above(
            below,
            layout=layout,
            width=width,
            nonnull=nonnull,
            ordering=() if node.kind.startswith("lateral") else below.ordering,
        ),
    )


def _hashed_subplan(node: lo.Apply, single: Physical) -> HashedSubPlan | None:
    """Return a hashed subplan that serves all outer rows, if possible. `single` is the plan for one outer row."""
    if lo.is_volatile_plan(node.subplan) or _has_locks(node.subplan):
        return None
    found = decorrelate(node)
    if found is None:
        return None
    plan, pairs = found
    columns = {c.id: c for c in node.subplan.columns} if node.kind == "set" else {}
    for inner, _ in pairs:
        columns |= columns_of(inner)
    subplan = compact(choose(plan), tuple(columns.values()))
    own = {index for _, index in node.outer}
    return HashedSubPlan(subplan, tuple(a for a, _ in pairs), tuple(b for _, b in pairs), _seeks(single, own))


def _seeks(node: Physical, own: set[int]) -> bool:
    """Whether any of the parameters `own` bounds an index scan in the plan."""
    if isinstance(node, IndexScan):
        ends = node.bounds.exprs()
        return any(isinstance(e, Param) and e.index in own for end in ends for e in walk(end))
    return any(_seeks(child, own) for child in node.inputs())


# --- joins


def _join(node: lo.Join, want: RequiredProps) -> Physical:
    if node.kind == "RIGHT":
        return _join(_swapped(node, "LEFT"), want)
    left_ids = {c.id for c in node.left.columns}
    inner_want = want if want.order and all(c in left_ids for c, _ in want.order) else NO_PROPS
    left = choose(node.left, RequiredProps(inner_want.order, False))
    right = choose(node.right)
    pairs, rest = _equalities(node)
    if node.kind in ("INNER", "LEFT"):
        lookup = _lookup(node, left, right) if pairs else None
        if lookup is None and pairs and node.kind == "INNER" and not _has_locks(node.left):
            lookup = _lookup(_swapped(node, "INNER"), right, left)
        if lookup is not None:
            return lookup
    layout, width = _joined_layout(left, right)
    rows = max(left.rows, right.rows) if pairs else left.rows * right.rows
    shared: dict[str, Any] = {
        "layout": layout,
        "width": width,
        "nonnull": _joined_nonnull(node.kind, left, right),
        "rows": max(1.0, rows),
        "ordering": left.ordering if node.kind != "FULL" else (),
        "fixed": left.fixed if node.kind != "FULL" else frozenset(),
    }
    if not pairs:
        return LoopJoin(kind=node.kind, left=left, right=right, conditions=node.conditions, **shared)
    return HashJoin(
        kind=node.kind,
        left=left,
        right=right,
        left_keys=tuple(a for a, _ in pairs),
        right_keys=tuple(b for _, b in pairs),
        conditions=tuple(rest),
        **shared,
    )


def _has_locks(node: lo.Logical) -> bool:
    """Whether the plan locks rows. The target table of DML does, and has to stay leftmost."""
    if isinstance(node, lo.Scan):
        return bool(node.lock)
    return any(_has_locks(child) for child in node.inputs())


def _joined_layout(left: Physical, right: Physical) -> tuple[dict[int, int], int]:
    layout = dict(left.layout)
    for column, slot in right.layout.items():
        layout[column] = left.width + slot
    return layout, left.width + right.width


def _joined_nonnull(kind: str, left: Physical, right: Physical) -> frozenset[int]:
    if kind == "INNER":
        return left.nonnull | right.nonnull
    return left.nonnull if kind == "LEFT" else frozenset()


def _equalities(node: lo.Join) -> tuple[list[tuple[Expr, Expr]], list[Expr]]:
    """Split the join conditions into equalities between a left and a right expression, and the rest."""
    left_ids = {c.id for c in node.left.columns}
    right_ids = {c.id for c in node.right.columns}
    pairs: list[tuple[Expr, Expr]] = []
    rest: list[Expr] = []
    for condition in node.conditions:
        pair = None
        if isinstance(condition, Call) and condition.operator and condition.name == "=":
            a, b = condition.args
            used_a, used_b = columns_of(a).keys(), columns_of(b).keys()
            same = a.type.oid == b.type.oid or (a.type.oid in INTEGER_OIDS and b.type.oid in INTEGER_OIDS)
            if same and used_a and used_b and a.type.kind != "interval":
                if used_a <= left_ids and used_b <= right_ids:
                    pair = (a, b)
                elif used_b <= left_ids and used_a <= right_ids:
                    pair = (b, a)
        if pair is None:
            rest.append(condition)
        else:
            pairs.append(pair)
    return pairs, rest


def _swapped(node: lo.Join, kind: lo.JoinKind) -> lo.Join:
    return lo.Join((*node.right.columns, *node.left.columns), kind, node.right, node.left, node.conditions)


def _lookup(node: lo.Join, left: Physical, right: Physical) -> Physical | None:
    """Plan a lookup join if the right side is a table with an index on join columns and a full read costs more."""
    if not isinstance(node.right, lo.Scan):
        return None
    scan = node.right
    if scan.guarded and scan.members is not None and not all(map(is_leakproof, node.conditions)):
        return None  # they would be among the scan's filters, which have no order
    if scan.members is not None:
        return _lookup_in_append(node, scan) if left.rows <= APPEND_LOOKUPS_MAX else None
    by_id = {c.id: c for c in scan.columns}
    usable = [c for c in node.conditions if _is_pair(c, by_id)]
    if not usable:
        return None
    probe = replace(scan, filters=(*scan.filters, *usable))
    inner = choose_path(probe)
    parts = inner.bounds.prefix
    if any(part.kind != "equal" for part in parts) or not any(
        columns_of(part.values[0]).keys() - by_id.keys() for part in parts
    ):
        return None
    per_row = 1.0 if inner.point else max(1.0, inner.rows)
    if left.rows * per_row * LOOKUP_COST >= max(
        right.rows, TABLE_ROWS / 4 if isinstance(right, IndexScan) else 0
    ):
        return None
    inner = replace(inner, limit=(), filters=())
    layout, width = _joined_layout(left, inner)
    return LookupJoin(
        layout=layout,
        width=width,
        nonnull=_joined_nonnull(node.kind, left, inner),
        rows=max(1.0, left.rows * per_row),
        ordering=left.ordering,
        fixed=left.fixed,
        kind=node.kind,
        left=left,
        inner=inner,
        conditions=(*scan.filters, *node.conditions),
    )


def _lookup_in_append(node: lo.Join, scan: lo.Scan) -> Physical | None:
    """Plan the join as a lateral one if every child table has an index for it. Partitions are pruned for each row."""
    given = [col for col in node.left.columns if any(col.id in columns_of(c) for c in node.conditions)]
    if len(given) > len(scan.probes) or any(map(is_volatile, node.conditions)):
        return None
    outer = dict(zip(given, scan.probes, strict=False))

    def as_param(expr: Expr) -> Expr | None:
        return Param(expr.type, outer[expr]) if isinstance(expr, Col) and expr in outer else None

    probe = replace(scan, filters=(*scan.filters, *(transform(c, as_param) for c in node.conditions)))
    if not all(_seeks(member, set(scan.probes)) for member in choose(probe).inputs()):
        return None
    kind: lo.ApplyKind = "lateral" if node.kind == "INNER" else "lateral-left"
    return _apply(lo.Apply(node.columns, node.left, probe, kind, tuple(outer.items())), NO_PROPS)


def _is_pair(condition: Expr, own: dict[int, Col]) -> bool:
    if not (isinstance(condition, Call) and condition.operator and condition.name == "="):
        return False
    a, b = (strip_widening(x) for x in condition.args)
    for column, other in ((a, b), (b, a)):
        if isinstance(column, Col) and column.id in own and not (columns_of(other).keys() & own.keys()):
            return comparable_as_stored(column, other)
    return False
