"""Runs the query of a stable SQL function once for the calls of many rows, as a correlated subquery would run.

    SELECT author_name(author) FROM posts        -- one request for the names of a whole batch of posts

An expression is first evaluated for its batch in a dry run, in which such a call only notes its arguments. The query
then runs for all of them, with the function's role and settings (`executor.runs`). When the expression is evaluated
for real, each call finds its result. One that does not, for example after an error, is made in the ordinary way.

A result may decide whether another call is made, as in `coalesce(f(a), g(b))`, and a needless query could wait for a
lock. So with several calls, the dry run of each row stops at the first unknown result, and is repeated later.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from msgspec.structs import replace

from txndb.primitives.datum import Datum
from txndb.sql.binder.query.queries import QueryBinder
from txndb.sql.binder.scalar.inline_subqueries import InlineQuery
from txndb.sql.binder.scope import BindContext, Scope
from txndb.sql.bridge import wait, yield_point
from txndb.sql.executor.codegen import SHARED_CALLS_MIN, Row
from txndb.sql.executor.operators.apply import RUNS_AT_ONCE
from txndb.sql.executor.routine_runtime import NeedsRealRunError
from txndb.sql.executor.spill.sizes import BATCH_BYTES, rows_bytes, value_bytes
from txndb.sql.parse import ast
from txndb.sql.parse.plpgsql import tree as pl
from txndb.sql.parse.walk import nodes_in
from txndb.sql.plan.expr import OUTER_PARAM, Const, Param
from txndb.sql.plan.logical import ApplyKind, Limit
from txndb.sql.plan.routine_call import RoutineCall
from txndb.sql.routines.call_stack import CallStack
from txndb.sql.routines.frame import Activation
from txndb.sql.routines.subqueries import BuiltSubqueries
from txndb.sql.types.core import INT8
from txndb.sql.types.representations import ValueKind

Results = dict[Any, Datum]
"""The results of a function, by the `memo_key` of their arguments."""


class _UnknownResultError(Exception):
    """The dry run of a row has reached a call whose result is not known yet."""


class SharedCalls:
    """The calls that one expression makes for a batch of rows. `unshared` has the functions that cannot share."""

    def __init__(
        self,
        call_stack: CallStack,
        unshared: set[object],
        call_for_all: Callable[[RoutineCall, dict[Any, Row]], Results],
    ) -> None:
        self.depth = len(call_stack.places)
        """Tells these calls from those inside routines."""
        self.is_noting = False
        self.results: dict[RoutineCall, Results] = {}
        self._call_stack = call_stack
        self._unshared = unshared
        self._call_for_all = call_for_all
        self._has_several = False
        self._noted: set[tuple[RoutineCall, Any]] = set()
        self._waiting: dict[RoutineCall, dict[Any, Row]] = {}
        """The arguments that the latest dry run has been the first to note."""
        self._bytes = 0

    def prepare(
        self, evaluate: Callable[[Sequence[Row]], object], rows: Sequence[Row], *, has_several: bool
    ) -> None:
        """Fill `results` with those of the calls that `evaluate` is going to make."""
        self._has_several = has_several
        parts: list[Sequence[Row]] = [[row] for row in rows] if has_several else [rows]
        while parts:
            parts = self._dry_run(evaluate, parts)
            if not self._run_waiting():
                return

    def note(self, call: RoutineCall, key: Any, values: Row) -> None:
        """Note a call whose result is unknown. End the row's dry run if another call might depend on that result."""
        if (call, key) not in self._noted and self._bytes < BATCH_BYTES:
            self._noted.add((call, key))
            self._waiting.setdefault(call, {})[key] = values
            self._bytes += value_bytes(values)
        if self._has_several:
            raise _UnknownResultError

    def _dry_run(
        self, evaluate: Callable[[Sequence[Row]], object], parts: list[Sequence[Row]]
    ) -> list[Sequence[Row]]:
        """Evaluate each part of a batch, and return those that have stopped at a call."""
        stopped = []

        def evaluate_parts() -> None:
            for part in parts:
                yield_point()
                try:
                    evaluate(part)
                except _UnknownResultError:
                    stopped.append(part)

        self.is_noting = True
        with suppress(NeedsRealRunError):
            self._call_stack.without_effects(evaluate_parts)
        self.is_noting = False
        return stopped

    def _run_waiting(self) -> bool:
        """Run the query of each function for its noted arguments. Return whether there are new results."""
        waiting, self._waiting = self._waiting, {}
        has_gained = False
        for call, arguments in waiting.items():
            if call in self._unshared or not (self._has_several or len(arguments) >= SHARED_CALLS_MIN):
                continue
            results: Results = {}
            with suppress(NeedsRealRunError):
                results = self._call_stack.as_dry_run(None, partial(self._call_for_all, call, arguments))
            if results:
                self.results.setdefault(call, {}).update(results)
                has_gained = True
            else:
                self._unshared.add(call)
        return has_gained


def run_together(frame: Activation, arguments: dict[Any, Row]) -> Results:
    """Return the results of many calls of the frame's function. Return none if most have to run alone."""
    call_stack = frame.call_stack
    statements = frame.program.body.code
    if not isinstance(statements, list) or len(statements) != 1 or not _may_share(frame, statements[0]):
        return {}
    (sql,) = statements
    planned = frame.planned(sql)
    assert planned.made is not None
    query, outer_count = call_stack.cached((frame.program, "shared"), lambda st: _as_subquery(st, frame, sql))
    x = call_stack.execution(planned.found, frame.values).exec_context.with_params(())
    subqueries = call_stack.context.services.shared(BuiltSubqueries)
    operator = subqueries.operator_for(query, x, outer_count=outer_count)
    results: Results = {}
    size = 0
    calls = list(arguments.items())
    for first in range(0, len(calls), RUNS_AT_ONCE):
        group = dict(calls[first : first + RUNS_AT_ONCE])
        with x.holding() as account:
            found = wait(operator.run_together(x, account, group))
        size += rows_bytes(list(found.values()))
        if size > BATCH_BYTES or 2 * len(found) < len(group):
            return {}
        results |= {key: frame.result(value, planned.made.types[0]) for key, value in found.items()}
    return results


def _may_share(frame: Activation, sql: pl.Sql) -> bool:
    """Whether a function is one query for a scalar, which leaves no trace, and reads its caller's snapshot as is."""
    call_stack = frame.call_stack
    result = frame.program.result
    # A CTE would be computed only for the first call. Grouping sets would take equal arguments for one key.
    has_obstacle = any(isinstance(node, ast.CommonTable | ast.GroupingSet) for node in nodes_in(sql.node))
    if has_obstacle or not isinstance(sql.node, ast.Query) or result.domain_id or result.type.category == "P":
        return False
    planned = frame.planned(sql)
    found = planned.found
    if planned.is_volatile or found.calls or not found.read_only or found.reads_catalog:
        return False
    if [column.type.oid for column in found.output or ()] != [result.type.oid]:
        return False
    catalog = call_stack.block.catalog_use.bound()
    return (
        result.type.kind != ValueKind.RECORD
        and catalog is not None
        and not call_stack.block.catalog_use.own_ddl
        and call_stack.snapshot is not None
        and call_stack.snapshot.adapt(catalog) is catalog
    )


def _as_subquery(st: BindContext, frame: Activation, sql: pl.Sql) -> tuple[InlineQuery, int]:
    """Bind a function's query as a scalar subquery whose outer columns are the arguments. Count all outer columns."""
    outer = [Param(declared.type, OUTER_PARAM + at) for at, declared in enumerate(frame.declared)]
    st.variables = replace(frame.program.body.given, slots=sql.slots, values=outer)
    st.outer_count = len(outer)
    st.inlining = ()
    st.query_binder = QueryBinder
    st.is_top = False
    query = st.variables.prepared(st, sql.node)
    assert isinstance(query, ast.Query)
    plan, _ = QueryBinder(st).bind_query(query, Scope())
    st.required_privileges.check_all()
    first_row = Limit(plan.columns, plan, Const(INT8, 1), None)
    return InlineQuery(first_row, ApplyKind.SCALAR, [param.index for param in outer], st), st.outer_count
