"""Generates the Python code that updates aggregate states with one input row. Gateways and leaseholders both run it.

In the generated code, the list `s` holds one state per aggregate of the current group. An aggregate that keeps its
input values until the group ends, as for DISTINCT, ORDER BY or `array_agg`, has a *cell* there instead. That is a list
with an entry for each row or, with DISTINCT, a dict of the entries by their keys. An entry is a tuple of the sort key,
if there is one, and the arguments. A single argument is its own entry.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import reduce
from operator import itemgetter
from typing import Any

from txndb.primitives.datum import Datum
from txndb.sql.binder.scalar.functions import GATHER
from txndb.sql.bridge import yield_point
from txndb.sql.executor.codegen import Codegen
from txndb.sql.functions.definition import collect
from txndb.sql.plan.expr import Aggregate, Expr
from txndb.sql.types import group_key, sort_key
from txndb.sql.types.ordering import Reversed
from txndb.sql.types.representations import ValueKind

_LISTING = ("array_agg", "string_agg", GATHER)


def keeps_values(call: Aggregate) -> bool:
    """Whether the state of a group keeps input values, and so grows with the number of its rows."""
    return call.distinct or bool(call.order_by) or builds_value(call.name, call.spec)


def builds_value(name: str, spec: Any) -> bool:
    """Whether an aggregate's result is made of all its input values, as that of `array_agg` is."""
    return name in _LISTING or spec.step is collect


def _only_counts(call: Aggregate) -> bool:
    return call.name == "count" and not call.order_by


def _depends_on_order(call: Aggregate) -> bool:
    """Whether the order of the values can show in the result, as in a list or in the rounding of a sum of floats."""
    is_of_floats = any(arg.type.kind == ValueKind.FLOAT for arg in call.args)
    return builds_value(call.name, call.spec) or (is_of_floats and call.name not in ("count", "min", "max"))


def _order_of(call: Aggregate) -> Sequence[tuple[Expr, bool, bool]]:
    """Return the order in which values are aggregated. As in PostgreSQL, DISTINCT sorts them."""
    order = call.order_by
    if call.distinct and (order or _depends_on_order(call)):
        given = [item[0] for item in order]
        order = (*order, *((arg, False, False) for arg in call.args if arg not in given))
    return order


def initial_source(gen: Codegen, calls: Sequence[Aggregate]) -> str:
    """Return a Python expression that creates the list of initial aggregate states for a new group."""
    parts = []
    for call in calls:
        state = call.spec.init()
        source = repr(state) if state is None or type(state) is int else f"{gen.bind(call.spec.init)}()"
        if keeps_values(call):
            source = "{}" if call.distinct else "[]"
        parts.append(source)
    return f"[{', '.join(parts)}]"


def step_lines(gen: Codegen, call: Aggregate, at: int) -> list[str]:
    """Return the statements that add a row to `s[at]`. The arguments are not evaluated if FILTER drops the row."""
    condition = None if call.filter is None else gen.truth(call.filter)
    with gen.guarded(condition is not None):
        names = [f"a{number}" for number in range(len(call.args))]
        lines = [f"{name} = {gen.value(arg)}" for name, arg in zip(names, call.args, strict=True)]
        step = (
            _cell_lines(gen, call, at, names) if keeps_values(call) else _step(gen, call, f"s[{at}]", names)
        )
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
    order = _order_of(call)
    compared = list(zip(names, call.args, strict=True))
    entry = f"({_order_key(gen, order, compared)}, {', '.join(names)})" if order else f"({', '.join(names)})"
    if not call.distinct:
        return [f"s[{at}].append({entry})"]
    lines = []
    if call.distinct_by_order:
        compared = [(gen.temp(), expr) for expr, _, _ in call.order_by]
        lines = [f"{name} = {gen.value(expr)}" for name, expr in compared]
    keys = [
        name
        if (key := group_key(arg.type)) is None
        else f"(None if {name} is None else {gen.bind(key)}({name}))"
        for name, arg in compared
    ]
    if _only_counts(call):
        return [f"s[{at}][{', '.join(keys)}] = None"]
    return [*lines, f"if (seen := ({', '.join(keys)})) not in s[{at}]: s[{at}][seen] = {entry}"]


def _order_key(
    gen: Codegen, order: Sequence[tuple[Expr, bool, bool]], arguments: list[tuple[str, Expr]]
) -> str:
    """Return the source of a row's sort key. A key that is one of the named `arguments` is not evaluated again."""
    parts = []
    for expr, descending, nulls_first in order:
        source = next((name for name, argument in arguments if argument == expr), None) or gen.value(expr)
        name = gen.temp()
        key = sort_key(expr.type)
        value = f"{gen.bind(key, 'key')}({name})" if key is not None else name
        if descending:
            value = f"{gen.bind(Reversed, 'rev')}({value})"
        null = "0" if nulls_first else "2"
        parts.append(f"({null}, 0) if ({name} := {source}) is None else (1, {value})")
    return f"({', '.join(parts)},)"


class CellAggregate:
    """Computes an aggregate that keeps its input values from the entries of a cell, which is `s[position]`."""

    def __init__(self, call: Aggregate, position: int) -> None:
        self.spec = call.spec
        self.position = position
        self.is_distinct = call.distinct
        self.is_ordered = bool(_order_of(call))
        self.only_counts = _only_counts(call)
        self.builds_value = builds_value(call.name, call.spec)
        self._has_one_argument = len(call.args) == 1

    def values_of(self, entries: list[Any]) -> list[Any]:
        """Return the entries without their sort keys."""
        if not self.is_ordered:
            return entries
        return list(map(itemgetter(1 if self._has_one_argument else slice(1, None)), entries))

    def advance(self, state: Any, entries: list[Any]) -> Any:
        """Add entries, which are in their final order, to a state, and return the new state."""
        step = self.spec.step
        if self._has_one_argument:
            return reduce(step, self.values_of(entries), state)
        for arguments in self.values_of(entries):
            state = step(state, *arguments)
        return state

    def finish(self, cell: Any) -> Datum:
        """Return the aggregate's final value."""
        if self.only_counts:
            return len(cell)
        yield_point(len(cell) // 4)
        entries = list(cell.values()) if self.is_distinct else cell
        if self.is_ordered:
            entries.sort(key=itemgetter(0))
        return self.spec.final(self.advance(self.spec.init(), entries))
