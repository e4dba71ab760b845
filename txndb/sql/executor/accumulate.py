"""Generates the Python code that updates aggregate states with one input row. Gateways and leaseholders both run it.

In the generated code, the list `s` holds one state per aggregate of the current group. For an aggregate with DISTINCT
or ORDER BY, the entry is a three-item list, called a cell: the state, the set of values seen, and the values that await
sorting.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from operator import itemgetter
from typing import Any

from txndb.datum import Datum
from txndb.sql.binder.functions import GATHER
from txndb.sql.executor.codegen import Codegen
from txndb.sql.plan.expr import Aggregate, Expr
from txndb.sql.types import group_key, sort_key
from txndb.sql.types.ordering import Reversed

_LISTING = ("array_agg", "string_agg", GATHER)


def keeps_values(call: Aggregate) -> bool:
    """Whether the state of a group keeps input values, and so grows with the number of its rows."""
    return _has_cell(call) or call.name in _LISTING


def _has_cell(call: Aggregate) -> bool:
    return call.distinct or bool(call.order_by)


def _order_of(call: Aggregate) -> Sequence[tuple[Expr, bool, bool]]:
    """Return the order in which values are aggregated. As in PostgreSQL, DISTINCT sorts them."""
    order = call.order_by
    if call.distinct and (order or call.name in _LISTING):
        given = [item[0] for item in order]
        order = (*order, *((arg, False, False) for arg in call.args if arg not in given))
    return order


def initial_source(gen: Codegen, calls: Sequence[Aggregate]) -> str:
    """Return a Python expression that creates the list of initial aggregate states for a new group."""
    parts = []
    for call in calls:
        state = call.spec.init()
        source = repr(state) if state is None or type(state) is int else f"{gen.bind(call.spec.init)}()"
        parts.append(f"[{source}, set(), []]" if _has_cell(call) else source)
    return f"[{', '.join(parts)}]"


def step_lines(gen: Codegen, call: Aggregate, at: int) -> list[str]:
    """Return the statements that add a row to `s[at]`. The arguments are not evaluated if FILTER drops the row."""
    condition = None if call.filter is None else gen.truth(call.filter)
    with gen.guarded(condition is not None):
        names = [f"a{number}" for number in range(len(call.args))]
        lines = [f"{name} = {gen.value(arg)}" for name, arg in zip(names, call.args, strict=True)]
        step = _cell_lines(gen, call, at, names) if _has_cell(call) else _step(gen, call, f"s[{at}]", names)
    tests = [f"{n} is not None" for n, arg in zip(names, call.args, strict=True) if gen.nullable(arg)]
    lines += _under(" and ".join(tests), step) if tests and call.spec.strict else step
    return lines if condition is None else _under(condition, lines)


def _under(condition: str, lines: list[str]) -> list[str]:
    return [f"if {condition}:", *(f"    {line}" for line in lines)]


def _step(gen: Codegen, call: Aggregate, state: str, names: list[str]) -> list[str]:
    """Return the source of one transition step. The most common aggregates are inlined, which saves two calls a row."""
    if call.name == "count":
        return [f"{state} += 1"]
    kind = call.args[0].type.kind if call.args else ""
    if call.name in ("sum", "avg") and call.spec.combine is not None and kind in ("int", "decimal"):
        added = "{} + a0" if kind == "int" else "numeric_add({}, a0)"
        if call.name == "sum":
            return [f"{state} = a0 if (old := {state}) is None else {added.format('old')}"]
        return [f"old = {state}", "old[0] += 1", f"old[1] = {added.format('old[1]')}"]
    if call.name in ("min", "max") and sort_key(call.args[0].type) is None:
        return [f"if (old := {state}) is None or a0 {'<' if call.name == 'min' else '>'} old: {state} = a0"]
    return [f"{state} = {gen.bind(call.spec.step, 'step')}({', '.join([state, *names])})"]


def _cell_lines(gen: Codegen, call: Aggregate, at: int, names: list[str]) -> list[str]:
    if order := _order_of(call):
        lines = [f"cell[2].append(({_order_key(gen, order)}, {', '.join(names)}))"]
    else:
        lines = _step(gen, call, "cell[0]", names)
    if call.distinct:
        keys = [
            name
            if (key := group_key(arg.type)) is None
            else f"(None if {name} is None else {gen.bind(key)}({name}))"
            for name, arg in zip(names, call.args, strict=True)
        ]
        lines = _under(f"(seen := ({', '.join(keys)})) not in cell[1]", ["cell[1].add(seen)", *lines])
    return [f"cell = s[{at}]", *lines]


def _order_key(gen: Codegen, order: Sequence[tuple[Expr, bool, bool]]) -> str:
    parts = []
    for expr, descending, nulls_first in order:
        name = gen.temp()
        key = sort_key(expr.type)
        value = f"{gen.bind(key, 'key')}({name})" if key is not None else name
        if descending:
            value = f"{gen.bind(Reversed, 'rev')}({value})"
        null = "0" if nulls_first else "2"
        parts.append(f"({null}, 0) if ({name} := {gen.value(expr)}) is None else (1, {value})")
    return f"({', '.join(parts)},)"


def finisher(call: Aggregate) -> Callable[[Any], Datum]:
    """Return the function that computes an aggregate's final value from its entry in a group's list of states."""
    return partial(_finish_cell, call) if _has_cell(call) else call.spec.final


def _finish_cell(call: Aggregate, cell: list[Any]) -> Datum:
    state = cell[0]
    step = call.spec.step
    for _, *values in sorted(cell[2], key=itemgetter(0)):
        state = step(state, *values)
    return call.spec.final(state)
