"""Binds window functions, and places their operators above the grouping.

    SELECT rank() OVER (PARTITION BY a ORDER BY b) FROM t
    => Project(Window(Scan(t), rank() as r), r)

A call holds its arguments, partition keys, order and frame. Calls with the same partitioning and order share one
operator and its sort.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

import msgspec
from msgspec.structs import replace

from txndb.exceptions import FeatureNotSupportedError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.binder.scalar import functions as fns
from txndb.sql.binder.scalar.coerce import coerce, type_display, unify
from txndb.sql.binder.scalar.inline_subqueries import inlined
from txndb.sql.binder.scalar.srf import transform_all
from txndb.sql.binder.scope import BindContext, BindsExprs
from txndb.sql.functions.registry import WINDOW_FUNCTIONS
from txndb.sql.parse import ast
from txndb.sql.plan.expr import Aggregate, Call, Expr, Frame, WindowCall, columns_of, walk
from txndb.sql.plan.logical import Logical, Window
from txndb.sql.types.casts import Coercion
from txndb.sql.types.core import (
    DATE,
    FLOAT4,
    FLOAT8,
    INT8,
    INTEGER_OIDS,
    INTERVAL,
    NUMERIC,
    TIME,
    TIMESTAMP,
    TIMESTAMPTZ,
    UNKNOWN,
    SqlType,
)
from txndb.sql.types.datetime import calendar, interval
from txndb.sql.types.representations import ValueKind

Windows = dict[str, ast.WindowSpec]
"""The named windows of a SELECT, each merged with the window that it builds on."""


def named_windows(items: Sequence[ast.NamedWindow]) -> Windows:
    """Resolve the windows of a WINDOW clause."""
    windows: Windows = {}
    for item in items:
        if item.name in windows:
            raise sql_error(
                SqlState.WINDOWING_ERROR, f'window "{item.name}" is already defined', position=item.spec.pos
            )
        windows[item.name] = _whole(windows, item.spec)
    return windows


def _whole(windows: Windows, spec: ast.WindowSpec) -> ast.WindowSpec:
    """Merge a window specification with the window that it builds on."""
    if spec.base is None:
        return spec
    base = windows.get(spec.base)
    if base is None:
        raise sql_error(SqlState.UNDEFINED_OBJECT, f'window "{spec.base}" does not exist', position=spec.pos)
    if spec.named:
        return base
    for given, clause in ((spec.partition_by, "PARTITION BY"), (spec.order_by and base.order_by, "ORDER BY")):
        if given:
            raise sql_error(
                SqlState.WINDOWING_ERROR,
                f'cannot override {clause} clause of window "{spec.base}"',
                position=spec.pos,
            )
    if base.frame is not None:
        bare = not spec.order_by and spec.frame is None
        raise sql_error(
            SqlState.WINDOWING_ERROR,
            f'cannot copy window "{spec.base}" because it has a frame clause',
            hint="Omit the parentheses in this OVER clause." if bare else "",
            position=spec.pos,
        )
    return msgspec.structs.replace(
        spec, base=None, partition_by=base.partition_by, order_by=spec.order_by or base.order_by
    )


def bind_call(binder: BindsExprs, node: ast.FunctionCall, windows: Windows) -> Expr:
    """Bind a call with an OVER clause."""
    assert node.over is not None
    name = node.name[-1]
    aggregate = fns.is_aggregate(name) and name not in WINDOW_FUNCTIONS
    if not aggregate and name not in WINDOW_FUNCTIONS:
        message = f"OVER specified, but {name} is not a window function nor an aggregate function"
        raise sql_error(SqlState.WRONG_OBJECT_TYPE, message, position=node.pos)
    if node.distinct or node.order_by:
        what = "DISTINCT is not implemented for window functions"
        if not node.distinct:
            what = "aggregate ORDER BY is not implemented for window functions"
        raise FeatureNotSupportedError(what, position=node.pos)
    if node.filter is not None and not aggregate:
        message = "FILTER is not implemented for non-aggregate window functions"
        raise FeatureNotSupportedError(message, position=node.pos)
    args = binder.under_filter(node, lambda: [binder.bind(arg) for arg in node.args])
    condition = binder.bind_condition(node.filter, "FILTER") if node.filter is not None else None
    spec = _whole(windows, node.over)
    partition = tuple(binder.bind_known(key) for key in spec.partition_by)
    fns.refuse_incomparable_keys(partition, spec.partition_by)
    order = binder.sort_keys(spec.order_by)
    if len(order) > 1 and _has_range_offset(spec) and all(key[0] == order[0][0] for key in order):
        order = order[:1]
    frame = _frame(binder, spec, order)
    if aggregate:
        made = fns.make_aggregate(binder.st, node, args, condition, ())
        assert isinstance(made, Aggregate)
        return WindowCall(made.type, name, made.args, made.spec, condition, partition, order, frame)
    result, args = _signature(binder.st, name, args, node.pos)
    return WindowCall(result, name, tuple(args), None, None, partition, order, frame)


def _has_range_offset(spec: ast.WindowSpec) -> bool:
    frame = spec.frame
    if frame is None or frame.mode != "RANGE":
        return False
    return any(bound is not None and bound.offset is not None for bound in (frame.start, frame.end))


def _signature(st: BindContext, name: str, args: list[Expr], position: int) -> tuple[SqlType, list[Expr]]:
    """Return a window function's result type and its coerced arguments."""
    found = next((one for one in WINDOW_FUNCTIONS[name] if len(one.args) == len(args)), None)
    if found is None:
        names = ", ".join(type_display(arg.type) for arg in args)
        raise sql_error(
            SqlState.UNDEFINED_FUNCTION, f"function {name}({names}) does not exist", position=position
        )
    if len(args) == 3:  # the value and its default
        args[0], args[2] = unify(st, [args[0], args[2]], name)
    elif found.result.category == "P" and args[0].type.oid == UNKNOWN.oid:
        raise sql_error(
            SqlState.DATATYPE_MISMATCH, "could not determine polymorphic type because input has type unknown"
        )
    pairs = zip(args, found.arg_types, strict=True)
    args = [
        arg if type_.category == "P" else coerce(st, arg, type_, Coercion.IMPLICIT) for arg, type_ in pairs
    ]
    return args[0].type if found.result.category == "P" else found.result, args


def _frame(binder: BindsExprs, spec: ast.WindowSpec, order: tuple[tuple[Expr, bool, bool], ...]) -> Frame:
    frame = spec.frame
    position = spec.pos
    if frame is None:
        return Frame()
    start = frame.start
    end = frame.end or ast.FrameBound("CURRENT", pos=frame.pos)
    if problem := _misplaced(start, end):
        raise sql_error(
            SqlState.WINDOWING_ERROR, problem, position=start.pos if "cannot be" in problem else end.pos
        )
    if frame.mode == "GROUPS" and not order:
        raise sql_error(
            SqlState.WINDOWING_ERROR, "GROUPS mode requires an ORDER BY clause", position=position
        )
    bounds = [
        _offset(binder, frame.mode, bound, order, position, first=bound is start) for bound in (start, end)
    ]
    value = None
    if frame.mode == "RANGE" and any(bound.kind == "OFFSET" for bound in (start, end)):
        value = _measured(binder.st, order[0][0])
    (first, low), (last, high) = bounds
    kinds = (_kind(start), _kind(end))
    return Frame(frame.mode, *kinds, first, last, frame.exclude or "", value, low, high)


def _kind(bound: ast.FrameBound) -> str:
    if bound.kind == "CURRENT":
        return "current"
    side = "preceding" if bound.preceding else "following"
    return side if bound.kind == "OFFSET" else f"unbounded {side}"


def _misplaced(start: ast.FrameBound, end: ast.FrameBound) -> str:
    """Return the error message for a frame that ends before it begins, or "" for a valid one."""
    if start.kind == "UNBOUNDED" and not start.preceding:
        return "frame start cannot be UNBOUNDED FOLLOWING"
    if end.kind == "UNBOUNDED" and end.preceding:
        return "frame end cannot be UNBOUNDED PRECEDING"
    if start.kind == "CURRENT" and end.kind == "OFFSET" and end.preceding:
        return "frame starting from current row cannot have preceding rows"
    if start.kind == "OFFSET" and not start.preceding:
        if end.kind == "CURRENT" or (end.kind == "OFFSET" and end.preceding):
            return "frame starting from following row cannot have preceding rows"
    return ""


def _offset(
    binder: BindsExprs,
    mode: str,
    bound: ast.FrameBound,
    order: tuple[tuple[Expr, bool, bool], ...],
    position: int,
    *,
    first: bool,
) -> tuple[Expr | None, Expr | None]:
    """Bind the offset of a frame bound such as `5 PRECEDING`, or return (None, None) if it has none.

    Return the offset and, in RANGE mode, the sort key value at which the frame starts or ends, such as `key - 5`.
    """
    if bound.offset is None:
        return None, None
    known = len(binder.applies)
    offset = inlined(binder.st, binder.applies, binder.bind(bound.offset), known)
    if columns_of(offset):
        raise sql_error(
            SqlState.INVALID_COLUMN_REFERENCE,
            f"argument of {mode} must not contain variables",
            position=bound.offset.pos,
        )
    if mode != "RANGE":
        return coerce(binder.st, offset, INT8, Coercion.ASSIGNMENT, position=bound.offset.pos), None
    if len(order) != 1:
        message = "RANGE with offset PRECEDING/FOLLOWING requires exactly one ORDER BY column"
        raise sql_error(SqlState.WINDOWING_ERROR, message, position=position)
    key, descending, _ = order[0]
    value = _measured(binder.st, key)
    if value is None:
        raise FeatureNotSupportedError(
            f"RANGE with offset PRECEDING/FOLLOWING is not supported for column type {type_display(key.type)}",
            position=bound.offset.pos,
        )
    distance = INTERVAL if key.type.category in "DT" else value.type
    offset = coerce(binder.st, offset, distance, Coercion.IMPLICIT, position=bound.offset.pos)
    limit = binder.operator("-" if bound.preceding != descending else "+", value, offset, bound.offset.pos)
    if key.type.kind in (ValueKind.FLOAT, ValueKind.DECIMAL):
        end = "-inf" if first != descending else "inf"
        limit = Call(limit.type, f"at most {end}", (limit, value), partial(_defined_limit, end))
    elif distance == INTERVAL and isinstance(limit, Call):
        is_subtracted = bound.preceding != descending
        lowest, highest = _INFINITIES[limit.type.category]
        cancelled = highest if is_subtracted else lowest
        widest = lowest if first != descending else highest
        fn = partial(_temporal_limit, limit.fn, cancelled, widest)
        limit = replace(limit, name=f"{limit.name} at most {widest}", fn=fn, source=None, operator=False)
    return offset, limit


_INFINITIES: Final[dict[str, tuple[Datum, Datum]]] = {
    "D": (calendar.MINUS_INFINITY, calendar.INFINITY),
    "T": (interval.MINUS_INFINITY, interval.INFINITY),
}
"""The lowest and highest timestamp and interval, by the category of their types."""


def _temporal_limit(shift: Callable[..., Datum], cancelled: Datum, widest: Datum, *args: Datum) -> Datum:
    """Return the boundary of a RANGE frame. It is `widest` for an infinite offset from the infinite key `cancelled`."""
    key, offset = args[-2:]
    if offset == interval.MINUS_INFINITY:
        return key  # The executor refuses a negative offset.
    return widest if offset == interval.INFINITY and key == cancelled else shift(*args)


def _defined_limit(end: str, limit: Datum, value: Datum) -> Datum:
    """Return the boundary value of a RANGE frame, or the infinity `end` if its computation gave NaN.

    An infinite offset from an infinite sort key gives NaN, but the frame must then cover all numbers. If the row's own
    key `value` is NaN, the boundary stays NaN.
    """
    return type(limit)(end) if limit != limit and value == value else limit


def _measured(st: BindContext, key: Expr) -> Expr | None:
    """Cast the sort key of a RANGE frame to a wider type for adding offsets, such as integer to numeric.

    This avoids overflow. Return None if the key's type does not support offsets.
    """
    if key.type.oid in INTEGER_OIDS:
        return coerce(st, key, NUMERIC, Coercion.IMPLICIT)
    if key.type.oid == DATE.oid:
        return coerce(st, key, TIMESTAMP, Coercion.IMPLICIT)
    if key.type.oid == TIME.oid:  # a frame does not wrap around midnight
        return coerce(st, key, INTERVAL, Coercion.EXPLICIT)
    if key.type.oid == FLOAT4.oid:
        return coerce(st, key, FLOAT8, Coercion.IMPLICIT)
    return (
        key
        if key.type.oid in (FLOAT8.oid, NUMERIC.oid, TIMESTAMP.oid, TIMESTAMPTZ.oid, INTERVAL.oid)
        else None
    )


def add_windows(st: BindContext, plan: Logical, exprs: list[Expr]) -> tuple[Logical, list[Expr]]:
    """Add operators for the window functions in `exprs`. Return the plan and the rewritten `exprs`."""
    calls = dict.fromkeys(node for expr in exprs for node in walk(expr) if isinstance(node, WindowCall))
    if not calls:
        return plan, exprs
    made = {call: st.new_col(call.type, call.name) for call in calls}
    groups: dict[object, list[WindowCall]] = {}
    for call in calls:
        groups.setdefault((call.partition, call.order), []).append(call)
    # Sort by the longest keys first, so that later windows may find their rows already in order.
    for group in sorted(groups.values(), key=lambda g: -len(g[0].partition) - len(g[0].order)):
        columns = (*plan.columns, *(made[call] for call in group))
        plan = Window(columns, plan, tuple(group))
    return plan, transform_all(exprs, lambda e: made[e] if isinstance(e, WindowCall) else None)
