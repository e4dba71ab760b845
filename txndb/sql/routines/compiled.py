"""A function compiled for the argument types of a call. Its statements are planned on first use and cached."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cached_property, partial
from typing import Any

from txndb.primitives.datum import Datum
from txndb.sql.binder.scalar.coerce import coerce_explicitly
from txndb.sql.binder.scalar.expressions import ExprBinder, no_rows
from txndb.sql.binder.scalar.fields import all_fields, unless_null
from txndb.sql.binder.scalar.inline_subqueries import InlineQuery
from txndb.sql.binder.scope import BindContext, Scope
from txndb.sql.catalog.descriptors import FunctionDesc
from txndb.sql.catalog.rowtypes import fields_of
from txndb.sql.catalog.virtual import SessionInfo
from txndb.sql.executor.codegen import Codegen, Row, row_tuple
from txndb.sql.executor.executable import Executable
from txndb.sql.executor.routine_runtime import routines_of
from txndb.sql.optimizer.routine_bodies import BoundBody, DeclaredType
from txndb.sql.parse import ast
from txndb.sql.parse.plpgsql import tree as pl
from txndb.sql.parse.walk import nodes_in
from txndb.sql.plan.expr import Call, Const, Expr, MakeArray, Param, walk
from txndb.sql.plan.physical import ConstantRows, OutputColumn, Plan, ProjectRows
from txndb.sql.plan.routine_call import RoutineCall
from txndb.sql.routines.control_flow import Program
from txndb.sql.types import EvalContext
from txndb.sql.types.core import UNKNOWN, SqlType
from txndb.sql.types.nested.records import Record, class_of
from txndb.sql.types.representations import ValueKind

Evaluator = Callable[[Row, Sequence[Datum], EvalContext], Row]
Convert = Callable[[Datum, EvalContext], Datum]
"""A conversion: (value, evaluation context) -> value."""


class PlannedStatement:
    """The plan of one statement in a function, valid for one role, search path and set of row variable types."""

    __slots__ = ("evaluate", "found", "is_volatile", "made", "privileges_key", "search_path")

    def __init__(self, found: Executable, info: SessionInfo) -> None:
        self.found = found
        self.is_volatile = found.plan.calls_volatile or found.plan.has_effects or found.plan.may_write
        self.search_path = info.search_path
        self.privileges_key = info.privileges_key
        self.made = None if found.output is None else _row_class(found.output)
        """The class of the result rows, or None if there is no result."""
        self.evaluate = _evaluator(found.plan)
        """A compiled function that replaces running the plan, if the statement is one expression that reads no table.

        It is called as `evaluate((), variables, env)` and returns `(value,)`. For other statements this is None.
        """


def _row_class(output: Sequence[OutputColumn]) -> type[Record]:
    return class_of([(c.name, c.type) for c in output], [c.domain_id for c in output])


def _evaluator(plan: Plan) -> Evaluator | None:
    match plan.root:
        case ProjectRows(input=ConstantRows(exprs=((),)), exprs=(expr,)) | ConstantRows(exprs=((expr,),)):
            subqueries = any(isinstance(e, Call) and isinstance(e.fn, InlineQuery) for e in walk(expr))
            if plan.changes or subqueries:
                return None
            evaluate: Evaluator = row_tuple(Codegen({}, len(plan.param_types)), (expr,))
            needs_real_run = plan.needs_own_transaction or _calls_volatile_built_in(expr)
            return partial(_in_real_run, evaluate) if needs_real_run else evaluate
    return None


def _calls_volatile_built_in(expr: Expr) -> bool:
    """A routine does not count, because its own statements end a dry run if they have to."""
    return any(
        isinstance(part, Call) and part.volatility == "v" and not isinstance(part.fn, RoutineCall)
        for part in walk(expr)
    )


def _in_real_run(evaluate: Evaluator, row: Row, values: Sequence[Datum], env: EvalContext) -> Row:
    routines_of(env).call_stack.require_real_run()
    return evaluate(row, values, env)


class CompiledRoutine:
    """A function or procedure with its body parsed and bound, and the cached plans of its statements.

    A node's sessions share it until the function, or a type that it declares, changes.
    """

    def __init__(self, function: FunctionDesc, body: BoundBody, result: SqlType) -> None:
        self.function = function
        self.body = body
        self.result = DeclaredType(result, function.result.domain_id)
        arguments = function.inputs if function.language == "sql" else function.arguments
        self.inputs = [at for at, a in enumerate(arguments) if a.mode in "ibv"]
        self.outputs = [at for at, a in enumerate(function.arguments) if a.mode in "obt"]
        self.plans: dict[Any, PlannedStatement] = {}
        self._rows: dict[pl.Sql, list[int]] = {}
        self.row_slots = [slot for slot, one in enumerate(body.declared) if one.type.kind == ValueKind.RECORD]
        self.code: Program | None = None
        """The control flow of a PL/pgSQL body."""
        if isinstance(body.code, pl.Routine):
            self.code = Program(
                body.code, body.declared, None if result.kind == ValueKind.RECORD else self.result
            )

    @cached_property
    def reads_row_counts(self) -> bool:
        """Whether the routine may learn how many rows one of its statements has changed."""
        if not isinstance(self.body.code, pl.Routine):
            return False
        found_slot = self.body.given.numbered
        return any(
            isinstance(part, pl.Diagnostics) or (isinstance(part, pl.Sql) and _names_slot(part, found_slot))
            for part in pl.parts_of(self.body.code)
        )

    def rows_in(self, sql: pl.Sql) -> list[int]:
        """Return the indexes of the row-typed variables that a statement can see.

        The statement's plan depends on which fields their current values have.
        """
        found = self._rows.get(sql)
        if found is None:
            slots = sorted(set(sql.slots.values()))
            found = self._rows[sql] = [
                slot for slot in slots if self.body.declared[slot].type.kind == ValueKind.RECORD
            ]
        return found


def _names_slot(sql: pl.Sql, slot: int) -> bool:
    return any(
        isinstance(node, ast.ColumnRef) and sql.slots.get(node.parts) == slot for node in nodes_in(sql.node)
    )


def converter(
    st: BindContext, source: SqlType, target: DeclaredType, field_domain_ids: Sequence[int]
) -> Convert:
    """Build an assignment conversion. Rows convert by field: missing fields are NULL and extra ones are dropped."""
    value: Expr = Param(source, 0)
    if source.fields and (wanted := fields_of(st.catalog, target.type)):

        def reshaped(row: Expr) -> Expr:
            given = [field for _, field in all_fields(st, row)] + [Const(UNKNOWN, None)] * len(wanted)
            items = tuple(
                coerce_explicitly(st, field, type_) for field, (_, type_) in zip(given, wanted, strict=False)
            )
            return MakeArray(target.type, items, tuple(name for name, _ in wanted))

        value = unless_null(value, reshaped)
        fields = zip(field_domain_ids, source.fields, wanted, strict=False)
        field_domain_ids = [id_ if old.oid == new.oid else 0 for id_, (_, old), (_, new) in fields]
    elif source.oid != UNKNOWN.oid:
        value = coerce_explicitly(st, value, target.type)
    else:
        value = Const(target.type, None)
    tested = ExprBinder(st, Scope(), no_rows).in_domain(value, target.domain_id, field_domain_ids)
    make: Evaluator = row_tuple(Codegen({}, 1), (tested,))
    if _calls_volatile_built_in(tested):
        make = partial(_in_real_run, make)
    return lambda given, env: make((), (given,), env)[0]
