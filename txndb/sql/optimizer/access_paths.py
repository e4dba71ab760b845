"""Access paths: which index a scan goes through, and which part of it.

Every index is scored on its own: leading columns with an equality (then perhaps one IN list), then a range on the next
column. Without statistics the score rests on fixed guesses of selectivity; what matters is that a point beats a
prefix, a prefix beats a range, and an index that gives the wanted order beats a sort.
"""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from txndb.sql.catalog.descriptors import IndexDesc, TableDesc
from txndb.sql.plan.expr import (
    OUTER_PARAM,
    Call,
    Col,
    Const,
    Expr,
    InList,
    IsTest,
    Param,
    Quantified,
    columns_of,
    conjuncts,
    is_volatile,
)
from txndb.sql.plan.logical import Scan
from txndb.sql.plan.physical import Bounds, IndexScan, InvertedSearch, KeyPart
from txndb.sql.types import gin_keys
from txndb.sql.types.core import NAME, TEXT, TEXT_OIDS, VARCHAR, type_by_oid

TABLE_ROWS = 10_000.0
EQUAL_SELECTIVITY = 0.005
RANGE_SELECTIVITY = 0.25
FILTER_SELECTIVITY = 0.3
LOOKUP_COST = 3.0
SORT_COST = 2.0
LIMIT_ROWS = 10.0
ARRAY_ITEMS = 10

COMMUTED = {"=": "=", "<": ">", "<=": ">=", ">": "<", ">=": "<="}

Wanted = tuple[tuple[int, bool], ...]


class _Constraint(msgspec.Struct, frozen=True):
    """`column op value`, where the value refers to no column of the table."""

    op: str
    value: Expr
    source: Expr
    items: tuple[Expr, ...] = ()


def comparable_as_stored(column: Col, other: Expr) -> bool:
    """Whether comparing the values is the same as comparing their keys: same representation and same order."""
    a, b = column.type, other.type
    if a.oid == b.oid:
        return True
    integers, texts = (20, 21, 23), (25, 1043, 19)
    return any(a.oid in group and b.oid in group for group in (integers, texts))


def strip_widening(expr: Expr) -> Expr:
    """Remove casts that change the type but not a value's key (int4 to int8, varchar to text)."""
    while isinstance(expr, Call) and expr.cast and len(expr.args) == 1:
        inner = expr.args[0]
        integers = (21, 23, 20)
        if inner.type.oid in integers and expr.type.oid in integers:
            if integers.index(inner.type.oid) > integers.index(expr.type.oid):
                break
        elif not (
            inner.type.oid in (VARCHAR.oid, TEXT.oid, NAME.oid)
            and expr.type.oid in TEXT_OIDS
            and expr.type.typmod < 0
        ):
            break
        expr = inner
    return expr


def _constraints(scan: Scan) -> dict[int, list[_Constraint]]:
    """Return the conditions that can bound an index, by column id."""
    own = {c.id for c in scan.columns}
    indexed_exprs = scan.expressions
    found: dict[int, list[_Constraint]] = {}
    for condition in conjuncts(*scan.filters):
        if isinstance(condition, InList):
            column = _as_column(condition.arg, indexed_exprs)
            free = not any(columns_of(i).keys() & own for i in condition.items)
            if isinstance(column, Col) and column.id in own and free:
                if all(comparable_as_stored(column, i) for i in condition.items):
                    entry = _Constraint("in", condition.items[0], condition, condition.items)
                    found.setdefault(column.id, []).append(entry)
            continue
        if isinstance(condition, Quantified) and condition.name == "=" and not condition.all:
            column, array = _as_column(condition.left, indexed_exprs), condition.array
            free = not (columns_of(array).keys() & own or is_volatile(array))
            if isinstance(column, Col) and column.id in own and free:
                if comparable_as_stored(column, Const(type_by_oid(array.type.element), None)):
                    found.setdefault(column.id, []).append(_Constraint("any", array, condition, (array,)))
        for column, op, value in _sides(condition, indexed_exprs):
            if column.id in own and not (columns_of(value).keys() & own) and not is_volatile(value):
                if comparable_as_stored(column, value):
                    found.setdefault(column.id, []).append(_Constraint(op, value, condition))
                    break
    for column, expr in indexed_exprs:  # each index has its own column for an expression
        first = next(other for other, same in indexed_exprs if same == expr)
        found[column.id] = found.get(first.id, [])
    return found


def _as_column(expr: Expr, indexed_exprs: tuple[tuple[Col, Expr], ...]) -> Expr:
    """Replace an indexed expression by its hidden column."""
    stripped = strip_widening(expr)
    if indexed_exprs and not isinstance(stripped, Col):
        for column, known in indexed_exprs:
            if known in (expr, stripped):
                return column
    return stripped


def _is_implied(scan: Scan, index: IndexDesc, constraints: dict[int, list[_Constraint]]) -> bool:
    """Whether the scan's filters imply the index's predicate. This is always true for an index without one."""
    if index.where < 0:
        return True
    column = next(
        col for c, col in zip(scan.table.columns, scan.columns, strict=True) if c.position == index.where
    )
    wanted = next((expr for indexed_exprs, expr in scan.expressions if indexed_exprs.id == column.id), None)
    if wanted is None:
        return False
    filters = conjuncts(*scan.filters)
    for part in conjuncts(wanted):
        tested = part.arg if isinstance(part, IsTest) and part.test == "NULL" and part.negated else None
        if part not in filters and not (isinstance(tested, Col) and constraints.get(tested.id)):
            return False
    return True


def _sides(
    condition: Expr, indexed_exprs: tuple[tuple[Col, Expr], ...] = ()
) -> Iterator[tuple[Col, str, Expr]]:
    if not (isinstance(condition, Call) and condition.operator and condition.name in COMMUTED):
        return
    left, right = (_as_column(a, indexed_exprs) for a in condition.args)
    if isinstance(left, Col):
        yield left, condition.name, right
    if isinstance(right, Col):
        yield right, COMMUTED[condition.name], left


class _Path(msgspec.Struct):
    index: IndexDesc
    bounds: Bounds
    rows: float
    cost: float
    point: bool
    covering: bool
    reverse: bool
    ordered: bool
    used: list[Expr]


def stored_positions(table: TableDesc, index: IndexDesc) -> tuple[int, ...]:
    """The columns held by an entry of a secondary index, in order: its own, then the primary key's others."""
    own = (*index.columns, *index.include)
    return (*own, *(p for p in table.primary.columns if p not in own))


def choose_path(
    scan: Scan, wanted: Wanted = (), *, limited: bool = False, whole_row: bool = False
) -> IndexScan:
    """The cheapest path for the scan; `wanted` is the order the consumer would like, `limited` if under a LIMIT."""
    constraints = _constraints(scan)
    paths = [
        _path(scan, index, constraints, wanted, limited=limited, whole_row=whole_row)
        for index in (scan.table.primary, *scan.table.indexes)
        if index.finds_by_key and _is_implied(scan, index, constraints)
    ]
    best = min(paths, key=lambda p: (p.cost, p.index.id != scan.table.primary.id))
    made = _build(scan, best)
    if not best.bounds.prefix and (search := next(_searches(scan, constraints), None)) is not None:
        whole = _build(scan, _path(scan, scan.table.primary, {}, (), limited=False, whole_row=True))
        made = msgspec.structs.replace(whole, search=search, ordering=(), rows=TABLE_ROWS * EQUAL_SELECTIVITY)
    if scan.expressions and _wants_constants(scan):
        return msgspec.structs.replace(made, wants_constants=True)
    return made


def _searches(scan: Scan, constraints: dict[int, list[_Constraint]]) -> Iterator[InvertedSearch]:
    """The conditions that an inverted index answers."""
    for index in scan.table.indexes:
        if not (index.opclasses and index.valid and _is_implied(scan, index, constraints)):
            continue
        positions = {col.id: c.position for c, col in zip(scan.table.columns, scan.columns, strict=True)}
        own = tuple(pair for pair in scan.expressions if positions[pair[0].id] in index.columns)
        for side, operator, value in _operator_forms(scan.filters):
            column = _as_column(side, own)
            if isinstance(column, Col) and positions.get(column.id) in index.columns:
                place = index.columns.index(positions[column.id])
                known = not columns_of(value) and not is_volatile(value)
                if known and operator in gin_keys.OPERATORS[index.opclasses[place]]:
                    yield InvertedSearch(index, place, operator, value)


def _operator_forms(filters: tuple[Expr, ...]) -> Iterator[tuple[Expr, str, Expr]]:
    """Yield each binary operator among the filters as (left, operator, right), and also commuted if possible."""
    for one in conjuncts(*filters):
        if isinstance(one, Call) and one.operator and len(one.args) == 2:
            yield one.args[0], one.name, one.args[1]
            if one.name in ("<@", "&&", "@@"):
                yield one.args[1], "@>" if one.name == "<@" else one.name, one.args[0]


def _wants_constants(scan: Scan) -> bool:
    """Whether an index might be used if parameters were the constants of its expression or condition."""
    filters = conjuncts(*scan.filters)
    sides = [arg for condition in filters for arg in condition.children()]
    known = [part for _, expr in scan.expressions for part in (expr, *conjuncts(expr))]
    return any(
        part != expr and _matches_with_params(part, expr) for part in known for expr in (*filters, *sides)
    )


def _matches_with_params(known: Expr, expr: Expr) -> bool:
    """Whether `expr` equals `known`, except that it may have parameters where `known` has constants."""
    if isinstance(known, Const):
        return known == expr or (isinstance(expr, Param) and expr.index < OUTER_PARAM)
    own, others = known.children(), expr.children()
    return (
        type(known) is type(expr)
        and len(own) == len(others)
        and (known == expr if not own else expr.with_children(own) == known)
        and all(map(_matches_with_params, own, others))
    )


def _path(
    scan: Scan,
    index: IndexDesc,
    constraints: dict[int, list[_Constraint]],
    wanted: Wanted,
    *,
    limited: bool,
    whole_row: bool,
) -> _Path:
    ids = {c.position: col for c, col in zip(scan.table.columns, scan.columns, strict=True)}
    primary = index.id == scan.table.primary.id
    equal: list[Expr] = []
    used: list[Expr] = []
    in_list: tuple[Expr, ...] | None = None
    depth, spread, count = 0, False, 1
    for position in index.columns:
        column = ids[position]
        options = constraints.get(column.id, [])
        match = next((o for o in options if o.op == "="), None)
        if match is not None:
            equal.append(match.value)
            used.append(match.source)
            depth += 1
            continue
        several = next((o for o in options if o.op in ("in", "any")), None)
        if several is not None:
            in_list, spread = several.items, several.op == "any"
            count = ARRAY_ITEMS if spread else len(in_list)
            used.append(several.source)
            depth += 1
        break
    several_parts = [] if in_list is None else [KeyPart("array" if spread else "list", in_list)]
    bounds = Bounds((*(KeyPart("equal", (value,)) for value in equal), *several_parts))
    rows = TABLE_ROWS
    point = index.unique and depth == len(index.columns)
    if point:
        rows = float(count)
    else:
        rows = max(1.0, rows * EQUAL_SELECTIVITY**depth * count)
        bounds, share, sources = _range(bounds, index, ids, constraints, depth)
        rows *= share
        used += sources
    needed = scan.needed if not whole_row else None
    covering = primary or _covers(scan, index, ids, needed)
    ordered, reverse = _provided_order(index, ids, len(equal), in_list is not None, wanted)
    scanned = rows
    if limited and (ordered or not wanted) and len(used) >= len(conjuncts(*scan.filters)):
        scanned = min(rows, LIMIT_ROWS)
    cost = scanned * (1.0 if covering else LOOKUP_COST)
    if point and primary:
        cost *= 0.5
    if wanted and not ordered:
        cost += rows * SORT_COST
    return _Path(index, bounds, rows, cost, point, covering, reverse, ordered, used)


def _range(
    bounds: Bounds,
    index: IndexDesc,
    ids: dict[int, Col],
    constraints: dict[int, list[_Constraint]],
    depth: int,
) -> tuple[Bounds, float, list[Expr]]:
    if depth >= len(index.columns):
        return bounds, 1.0, []
    options = constraints.get(ids[index.columns[depth]].id, [])
    low = next((o for o in options if o.op in (">", ">=")), None)
    high = next((o for o in options if o.op in ("<", "<=")), None)
    share = (RANGE_SELECTIVITY if low else 1.0) * (RANGE_SELECTIVITY if high else 1.0)
    made = Bounds(
        bounds.prefix,
        (low.value,) if low else (),
        low is None or low.op == ">=",
        (high.value,) if high else (),
        high is None or high.op == "<=",
    )
    return made, share, [o.source for o in (low, high) if o is not None]


def _covers(scan: Scan, index: IndexDesc, ids: dict[int, Col], needed: frozenset[int] | None) -> bool:
    if needed is None or scan.lock:
        return False
    stored = {ids[p].id for p in stored_positions(scan.table, index)}
    wanted = set(needed)
    for condition in scan.filters:
        wanted |= columns_of(condition).keys() & {c.id for c in scan.columns}
    return wanted <= stored


def _provided_order(
    index: IndexDesc, ids: dict[int, Col], equal_count: int, has_in_list: bool, wanted: Wanted
) -> tuple[bool, bool]:
    """Return whether the index provides the wanted order, and whether it must be read backwards for that."""
    if not wanted:
        return False, False
    if has_in_list:
        return False, False
    fixed = {ids[p].id for p in index.columns[:equal_count]}
    rest = [
        (ids[p].id, d)
        for p, d in zip(index.columns[equal_count:], index.descending[equal_count:], strict=True)
    ]
    items = [(c, d) for c, d in wanted if c not in fixed]
    if not items:
        return True, False
    unique_end = index.unique and len(items) > len(rest)
    items = items[: len(rest)] if unique_end else items
    if [c for c, _ in items] != [c for c, _ in rest[: len(items)]]:
        return False, False
    flips = {d != r for (_, d), (_, r) in zip(items, rest, strict=False)}
    if len(flips) > 1:
        return False, False
    return True, flips == {True}


def _build(scan: Scan, path: _Path) -> IndexScan:
    table, index = scan.table, path.index
    ids = {c.position: col for c, col in zip(table.columns, scan.columns, strict=True)}
    primary = index.id == table.primary.id
    if path.covering and not primary:
        stored = stored_positions(table, index)
        layout = {ids[p].id: slot for slot, p in enumerate(stored)}
        width = len(stored)
    else:
        layout = {col.id: position for position, col in ids.items()}
        width = table.next_position
    count = sum(part.kind == "equal" for part in path.bounds.prefix)
    fixed = frozenset(ids[p].id for p in index.columns[:count])
    ordering: Wanted = ()
    if count == len(path.bounds.prefix):
        ordering = tuple(
            (ids[p].id, d != path.reverse)
            for p, d in zip(index.columns[count:], index.descending[count:], strict=True)
        )
    filters = tuple(f for f in conjuncts(*scan.filters) if not any(f is u for u in path.used))
    rows = path.rows * FILTER_SELECTIVITY ** min(len(filters), 2)
    return IndexScan(
        layout=layout,
        width=width,
        nonnull=frozenset(col.id for c, col in zip(table.columns, scan.columns, strict=True) if c.not_null),
        rows=max(1.0, rows) if not path.point else path.rows,
        ordering=ordering,
        fixed=fixed,
        table=table,
        index=index,
        alias=scan.alias,
        bounds=path.bounds,
        filters=filters,
        columns=scan.columns,
        used=None if scan.needed is None else scan.needed.union(*map(columns_of, filters)),
        point=path.point,
        covering=path.covering,
        reverse=path.reverse,
        lock=scan.lock,
        wait_policy=scan.wait_policy,
    )
