"""Counts the values that the rows at hand will draw, so that an ordered sequence's source is asked once for them all.

Only calls that are certain to happen are counted, so a statement that succeeds leaves no gaps.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any, NamedTuple, TypeVar

from txndb.exceptions import SqlError
from txndb.primitives.datum import Datum
from txndb.sql.catalog.descriptors import ROWID
from txndb.sql.catalog.virtual import SequenceDemand, session_of
from txndb.sql.plan.expr import OUTER_PARAM, Call, Const, Expr, Let, Param, walk
from txndb.sql.types import EvalContext

T = TypeVar("T")
Compiled = Callable[[Any, Sequence[Datum], EvalContext], T]


class CallSite(NamedTuple):
    """A call of `nextval` whose sequence is the same for all rows."""

    argument: Const | Param
    look_up: Callable[..., Datum] | None
    """The cast to `regclass`, if the argument is a name."""


def draws_of(exprs: Iterable[Expr]) -> list[CallSite]:
    """Return the calls of `nextval` that always happen. Return none beside other effects, such as `setval`."""
    exprs = list(exprs)
    sites = list(filter(None, map(_certain_call, exprs)))
    return [] if sites and any(is_other_effect(node) for expr in exprs for node in walk(expr)) else sites


def _certain_call(expr: Expr) -> CallSite | None:
    """Find a call that an expression always makes, looking through casts and similar functions."""
    match expr:
        case Call(name="nextval", needs="session", args=(argument,)):
            look_up = None
            if isinstance(argument, Call) and argument.cast and argument.needs == "session":
                look_up = argument.fn
                argument = argument.args[0]
            if isinstance(argument, Const) or (isinstance(argument, Param) and argument.index < OUTER_PARAM):
                return CallSite(argument, look_up)
        case Call(args=args):
            varying = [arg for arg in args if not isinstance(arg, Const) or arg.value is None]
            return _certain_call(varying[0]) if len(varying) == 1 else None
        case Let(value=value):
            return _certain_call(value)
    return None


def is_other_effect(expr: Expr) -> bool:
    """Whether a node calls a function with effects, other than drawing the next value of a sequence."""
    return (
        isinstance(expr, Call)
        and expr.volatility == "v"
        and expr.needs == "session"
        and expr.name not in ("nextval", ROWID)
    )


def demand_for(
    env: EvalContext, rows: Iterable[tuple[Sequence[CallSite], Sequence[Datum]]], times: int = 1
) -> SequenceDemand:
    """Return the demand of rows that are each computed `times` times, given their calls and parameters."""
    demand = SequenceDemand({}, {})
    if session_of(env).sequences.ordered is None:
        return demand
    calls = Counter(
        (look_up, argument.value if isinstance(argument, Const) else params[argument.index])
        for sites, params in rows
        for argument, look_up in sites
    )
    for (look_up, value), count in calls.items():
        if value is not None:
            with suppress(SqlError):  # The call itself reports a wrong name.
                sequence_id = value if look_up is None else look_up(env, value)
                demand.counts[sequence_id] = demand.counts.get(sequence_id, 0) + count * times
    return demand


@contextmanager
def announced(env: EvalContext, demand: SequenceDemand) -> Iterator[None]:
    """Tell the session's `nextval` about a demand, unless it is part of a larger one."""
    sequences = session_of(env).sequences
    outer = sequences.demand
    if outer is None and demand.counts:
        sequences.demand = demand
    try:
        yield
    finally:
        sequences.demand = outer
        # Values are left over if the statement has to start again, and the run that replaces it needs them.
        for storage_id, unused in demand.fetched.items():
            sequences.record_unused(storage_id, unused)


def announcing(make: Compiled[T], exprs: Iterable[Expr], *, per_row: bool = True) -> Compiled[T]:
    """Make a compiled function announce its demand. It evaluates `exprs` for each input row, or else once."""
    draws = draws_of(exprs)
    if not draws:
        return make

    def make_announced(rows: Any, params: Sequence[Datum], env: EvalContext) -> T:
        if session_of(env).sequences.ordered is None:
            return make(rows, params, env)
        with announced(env, demand_for(env, [(draws, params)], len(rows) if per_row else 1)):
            return make(rows, params, env)

    return make_announced
