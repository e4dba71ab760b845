"""Rewrites a condition on `ctid` as one on the primary key of the row that it names, so that it can use the index.

DELETE FROM t WHERE ctid = $1
=> DELETE FROM t WHERE id = ctid_key($1, …)
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import Any

from msgspec.structs import replace

from txndb.primitives.datum import Datum
from txndb.sql.binder.query.system_columns import ChildCtid, Ctid
from txndb.sql.optimizer.conditions import equality
from txndb.sql.plan import logical as lo
from txndb.sql.plan.expr import (
    Call,
    Const,
    Expr,
    InList,
    MakeArray,
    Quantified,
    columns_of,
    conjuncts,
    is_volatile,
)
from txndb.sql.types.context import EvalContext
from txndb.sql.types.core import BOOL, INT4, OID, TID, array_of
from txndb.sql.types.ordering import elements
from txndb.sql.types.representations import ValueKind
from txndb.sql.types.tid import usual_ctid


def ctid_lookups(plan: lo.Logical) -> lo.Logical:
    """Replace conditions on `ctid` in filters and joins by conditions on the primary key."""

    def visit(node: lo.Logical) -> lo.Logical:
        if isinstance(node, lo.Filter | lo.Join):
            original = conjuncts(*node.conditions)
            rewritten = [part for condition in original for part in _key_conditions(condition)]
            if len(rewritten) != len(original) or any(
                a is not b for a, b in zip(rewritten, original, strict=True)
            ):
                return replace(node, conditions=tuple(rewritten))
        return node

    return lo.transform_up(plan, visit)


def _key_conditions(condition: Expr) -> Iterable[Expr]:
    match condition:
        case Call(name="=", operator=True, args=(left, right)) if left.type == TID:
            for ctid, value in ((left, right), (right, left)):
                if isinstance(ctid, Call) and _maps_to_key(ctid) and not is_volatile(value):
                    return _equalities(ctid, value)
        case Call(name="<" | "<=" | ">" | ">=", args=(Call(fn=Ctid() | ChildCtid()) as ctid, bound)):
            if not columns_of(bound):  # a scan of a whole table must not make the session remember every row
                usual = Call(TID, "usual ctid", ctid.args, partial(_usual_ctid, ctid.fn), volatility="s")
                return (condition.with_children((usual, bound)),)
        case InList(arg=Call() as ctid, items=items) if _maps_to_key(ctid):
            return _in_array(ctid, MakeArray(array_of(TID), items), condition)
        case Quantified(name="=", all=False, left=Call() as ctid, array=array) if _maps_to_key(ctid):
            return _in_array(ctid, array, condition)
    return (condition,)


def _usual_ctid(ctid: Any, *arguments: Any) -> int:
    return usual_ctid(*ctid.locate(*arguments))


def _maps_to_key(call: Call) -> bool:
    return isinstance(call.fn, Ctid) and all(
        arg.type.kind not in (ValueKind.RECORD, ValueKind.ARRAY) for arg in call.args
    )


def _equalities(ctid: Call, value: Expr) -> list[Expr]:
    if isinstance(value, Call) and value.fn == ctid.fn:
        return [equality(a, b) for a, b in zip(ctid.args, value.args, strict=True)]
    return [equality(column, _key_column(ctid, position, value)) for position, column in enumerate(ctid.args)]


def _in_array(ctid: Call, array: Expr, condition: Expr) -> list[Expr]:
    """Rewrite `ctid = ANY (array)` as a condition on the first primary key column. Restricting several columns would
    scan the cross product of their values.
    """
    if is_volatile(array):
        return [condition]
    first = ctid.args[0]
    key_condition = Quantified(
        BOOL, first, _key_column(ctid, 0, array), equality(first, first).fn, "=", all=False
    )
    return [key_condition, condition] if ctid.args[1:] else [key_condition]


def _key_column(ctid: Call, position: int, tids: Expr) -> Call:
    """Return an expression that converts a ctid to one column of its row's primary key, or an array of ctids to an
    array.
    """
    assert isinstance(ctid.fn, Ctid)
    table_id = ctid.fn.space.table_id
    type_ = ctid.args[position].type.base
    width = len(ctid.args)

    def key_value(env: EvalContext, tid: int, *_: int) -> Datum:
        key = env.ctids.key_of(env.txn_time_us, table_id, tid)
        fits = (
            key is not None
            and len(key) == width
            and (type_.kind == ValueKind.INT or type(key[position]) is not int)
        )
        return key[position] if key is not None and fits else None

    def key_values(env: EvalContext, array: list[Datum], *_: int) -> list[Datum]:
        return [key_value(env, tid) for tid in elements(array) if tid is not None]

    result, fn = (array_of(type_), key_values) if tids.type.element else (type_, key_value)
    args = tids, Const(OID, table_id), Const(INT4, position + 1)  # Calls with equal arguments count as equal.
    return Call(result, "ctid_key", args, fn, volatility="s", needs="session")
