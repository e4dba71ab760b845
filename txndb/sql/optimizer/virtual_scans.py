"""Plans the scans of virtual tables, which find rows by the oids and names that a filter asks for.

There are no statistics for these tables, and a plan outlives DDL. So a table that grows with the catalog is always
assumed to be large, which makes joins look up its rows by key. That costs little if it is small after all.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from txndb.sql.optimizer import costs
from txndb.sql.optimizer.conditions import strip_widening
from txndb.sql.optimizer.context import PlanContext, above, layout_fields
from txndb.sql.plan import logical as lo
from txndb.sql.plan import physical as ph
from txndb.sql.plan.expr import Call, Col, Expr, InList, Quantified, columns_of, conjuncts, is_volatile, walk
from txndb.sql.plan.routine_call import RoutineCall
from txndb.sql.types import sort_key
from txndb.sql.types.core import NAME, OID, REG_OIDS, TEXT, VARCHAR, SqlType, element_of

SMALL_ROWS: Final = 100.0
LARGE_ROWS: Final = 10_000.0
_ARRAY_ITEMS: Final = 4.0
_OIDS: Final = frozenset((OID.oid, *REG_OIDS))
_NAMES: Final = frozenset((NAME.oid, TEXT.oid, VARCHAR.oid))


def plan_virtual_scan(scan: lo.VirtualScan) -> ph.VirtualRows:
    rows = LARGE_ROWS if scan.table.rows_per_key else SMALL_ROWS
    needed = None
    if scan.needed is not None:
        needed = frozenset(at for at, column in enumerate(scan.columns) if column.id in scan.needed)
    return ph.VirtualRows(
        table=scan.table, needed=needed, rows=rows, cost=rows * costs.ROW, **layout_fields(scan.columns)
    )


def plan_virtual_filter(
    context: PlanContext, scan: lo.VirtualScan, conditions: tuple[Expr, ...]
) -> ph.Physical:
    """Return a filter over a scan that has a key for each of the suitable conditions."""
    below = plan_virtual_scan(scan)
    table = scan.table
    has_keys = table.scan is not None or table.stored_rows is not None
    keys = []
    others = []
    rows = below.rows
    for condition in conjuncts(*conditions):
        key = next(_keys(scan, condition), None) if has_keys else None
        if key is not None:
            keys.append(key)
        if key is not None and key.column in table.rows_per_key:
            count = max(1, len(key.values))
            if key.form == "array":
                count = round(context.estimator.array_sizes.get(key.values[0], _ARRAY_ITEMS))
            rows = min(rows, count * table.rows_per_key[key.column])
        else:
            others.append(condition)
    cost = below.cost if rows == below.rows else costs.SUBPLAN + rows * costs.ROW
    below = replace(below, keys=tuple(keys), rows=rows, cost=cost)
    rows = max(1.0, rows * context.estimator.of(others))
    return ph.FilterRows(conditions=conditions, **above(below, costs.of_exprs(conditions), rows=rows))


def _keys(scan: lo.VirtualScan, condition: Expr) -> Iterator[ph.VirtualKey]:
    match condition:
        case Call(operator=True, name="=", args=(left, right)):
            for side, value in ((left, right), (right, left)):
                if (column := _position(scan, side, value.type, value)) is not None:
                    yield ph.VirtualKey(column, "list", (value,))
        case Call(operator=True, name="~" | "ascii ~", args=(side, value)):
            if (column := _position(scan, side, value.type, value)) is not None:
                yield ph.VirtualKey(column, "pattern", (value,))
        case Call(name="pg_table_is_visible", args=(Col() as oid,), needs="session") if (
            scan.table.name == "pg_class"
        ):
            names = [column.name for column in scan.table.columns]
            if oid.id == scan.columns[names.index("oid")].id and not isinstance(condition.fn, RoutineCall):
                yield ph.VirtualKey(names.index("relnamespace"), "search path", ())
        case InList(arg=side, items=items):
            if (column := _position(scan, side, side.type, *items)) is not None:
                yield ph.VirtualKey(column, "list", items)
        case Quantified(name="=", all=False, left=side, array=array) if element := element_of(array.type):
            if (column := _position(scan, side, element, array)) is not None:
                yield ph.VirtualKey(column, "array", (array,))


def _position(scan: lo.VirtualScan, side: Expr, value_type: SqlType, *values: Expr) -> int | None:
    """Return the position of the column `side`, if it is an oid or a name that can be looked up by these values."""
    column = strip_widening(side)
    while isinstance(column, Call) and column.cast and {column.type.oid, column.args[0].type.oid} <= _OIDS:
        column = column.args[0]
    if not isinstance(column, Col) or not all(map(_is_known_before_scan, values)):
        return None
    types = (column.type, side.type, value_type)
    kinds = _NAMES if column.type.oid == NAME.oid else _OIDS
    if not all(type_.oid in kinds and sort_key(type_) is None for type_ in types):
        return None
    return next((at for at, scanned in enumerate(scan.columns) if scanned.id == column.id), None)


def _is_known_before_scan(value: Expr) -> bool:
    calls_routine = any(isinstance(part, Call) and isinstance(part.fn, RoutineCall) for part in walk(value))
    return not (columns_of(value) or is_volatile(value) or calls_routine)
