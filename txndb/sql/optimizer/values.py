"""The parameter values that a plan is optimized for.

Every estimate that reads a parameter is recorded as a `ParameterEstimate`, so that it can be recomputed for other
values. Executions for which all estimates give results of the same order of magnitude share a plan. Estimates do not
affect whether a plan is correct. A `Decision` does, so executions share a plan only if all decisions are equal.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from math import log2
from typing import Final

import msgspec

from txndb.exceptions import InternalError, TxndbError
from txndb.primitives.datum import Datum
from txndb.sql.large_values import paced
from txndb.sql.plan.canonical import late_constants, late_value, with_values
from txndb.sql.plan.expr import OUTER_PARAM, Call, Const, Expr, MakeArray, Param, walk
from txndb.sql.plan.routine_call import RoutineCall
from txndb.sql.types import EvalContext
from txndb.sql.types.representations import ValueKind

Evaluate = Callable[[Sequence[Datum], EvalContext], Datum]

_ANSWERS_MAX: Final = 32
_VALUES_CHARS_MAX: Final = 256
"""A `Decision` remembers this many answers, for values whose text is at most this long."""

_CHEAP_FUNCTIONS: Final = frozenset(
    {"lower", "upper", "date_trunc", "like_escape", "like_prefix", "prefix_end", "earliest", "latest"}
)


def evaluator(expr: Expr) -> Evaluate | None:
    """Return a function of the parameters that computes the expression, if that is cheap and has no effect."""
    match expr:
        case Const(value=value):
            return lambda params, env: value
        case Param(index=index) if index < OUTER_PARAM:
            return lambda params, env: params[index]
        case MakeArray() if expr.type.kind == ValueKind.ARRAY and all(
            item.type.kind != ValueKind.ARRAY for item in expr.items
        ):
            items = all_evaluators(expr.items)
            return None if items is None else lambda params, env: [item(params, env) for item in items]
        case Call() if is_cheap(expr):
            args = all_evaluators(expr.args)
            return (
                None
                if args is None
                else lambda params, env: call(expr, [arg(params, env) for arg in args], env)
            )
    return None


def all_evaluators(exprs: Sequence[Expr]) -> list[Evaluate] | None:
    """Return the `evaluator` of each expression, or None if one has none."""
    evaluators = [evaluate for expr in paced(exprs) if (evaluate := evaluator(expr))]
    return evaluators if len(evaluators) == len(exprs) else None


def is_cheap(expr: Call) -> bool:
    """Whether the planner may call the function to make an estimate."""
    if expr.volatility == "v" or isinstance(expr.fn, RoutineCall):
        return False
    if expr.needs == "session" and expr.type.category != "D":  # times need only the session's zone
        return False
    return expr.cast or expr.operator or not expr.args or expr.name in _CHEAP_FUNCTIONS


def call(expr: Call, args: list[Datum], env: EvalContext) -> Datum:
    """Apply the function of a call to values."""
    if expr.strict and any(arg is None for arg in args):
        return None
    return expr.fn(env, *args) if expr.needs else expr.fn(*args)


class ParameterEstimate(msgspec.Struct, frozen=True):
    """An estimate as a function of a statement's parameters. Multiplied by `scale`, it is a number of rows."""

    inputs: list[Evaluate]
    estimate: Callable[..., float]
    default: float
    scale: float

    def value(self, params: Sequence[Datum], env: EvalContext) -> float:
        """Return the estimate, or the default if an input raises an error. Execution reports that error, if any."""
        try:
            return self.estimate(*[evaluate(params, env) for evaluate in self.inputs])
        except InternalError:
            raise
        except TxndbError:
            return self.default

    def magnitude(self, params: Sequence[Datum], env: EvalContext) -> int:
        """Return the size class of the estimate. Estimates below 16 rows share one class, and each further power of 4
        has its own. Estimates in one class share a plan.
        """
        return int(log2(max(4.0, self.value(params, env) * self.scale))) // 2


class Decision:
    """A question about late constants (`plan.canonical`), such as whether a parameter selects a partial index.

    `question` identifies it, and `exprs` contain the constants. `answer` gets a function that puts in their values. It
    returns 0 for the choice that assumes nothing.
    """

    def __init__(
        self, question: object, exprs: Sequence[Expr], answer: Callable[[Callable[[Expr], Expr]], int]
    ) -> None:
        self.question = question
        self._constants = [constant for expr in exprs for constant in late_constants(expr)]
        self._answer = answer
        self._answers: dict[str, int] = {}

    def result(self, params: Sequence[Datum], env: EvalContext) -> int:
        """Return the answer for one execution, or 0 if a constant raises an error."""
        try:
            values = repr([late_value(constant, params, env) for constant in self._constants])
            if (answer := self._answers.get(values)) is None:
                answer = int(self._answer(lambda expr: with_values(expr, params, env)))
        except InternalError:
            raise
        except TxndbError:
            return 0
        if len(self._answers) < _ANSWERS_MAX and len(values) <= _VALUES_CHARS_MAX:
            self._answers[values] = answer
        return answer


class Values:
    """The parameter values for one run of the planner (None for a generic plan), and the estimates made from them."""

    def __init__(
        self, params: Sequence[Datum] | None, env: EvalContext, decisions: list[Decision] | None = None
    ) -> None:
        """A custom plan passes the `decisions` that the first plan has recorded."""
        self.params = params
        self.env = env
        self.estimates: list[ParameterEstimate] = []
        self.is_deciding = decisions is not None
        self.decisions = [] if decisions is None else decisions

    def decide(self, decision: Decision) -> int:
        """Return the answer for a custom plan's values. The first plan records the question instead, and gets 0.

        A question that it has not recorded also gets 0, because executions are not told apart by its answer.
        """
        recorded = next((known for known in self.decisions if known.question == decision.question), None)
        if not self.is_deciding:
            if recorded is None:
                self.decisions.append(decision)
            return 0
        return 0 if recorded is None else recorded.result(self.params or (), self.env)

    def estimate(
        self, exprs: Sequence[Expr], of: Callable[..., float], default: float, scale: float
    ) -> float:
        """Return `of(*values)` for the values of the expressions, or the default if they are not known."""
        inputs = all_evaluators(exprs)
        if inputs is None:
            return default
        recorded = ParameterEstimate(inputs, of, default, scale)
        if any(isinstance(node, Param) for expr in exprs for node in walk(expr)):
            self.estimates.append(recorded)
            if self.params is None:
                return default
        return recorded.value(self.params or (), self.env)
