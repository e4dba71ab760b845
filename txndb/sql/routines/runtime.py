"""The entry point through which compiled expressions and DML call user-defined functions and triggers.

Each session has one `Routines` object, available as `env.routines`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Coroutine, Sequence
from functools import partial
from typing import Any, Final, TypeVar, cast

from txndb.encoding.values import with_bounds
from txndb.exceptions import FeatureNotSupportedError, TxndbError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.binder.definitions.restorer import restore_as_statement
from txndb.sql.binder.scalar.inline_subqueries import InlineQuery
from txndb.sql.binder.scope import BindContext
from txndb.sql.bridge import bridged, is_bridged, on_new_stack, wait
from txndb.sql.catalog.acl.lists import EXECUTE
from txndb.sql.catalog.descriptors import ArgumentDesc, FunctionDesc, TableDesc, TriggerDesc
from txndb.sql.catalog.rowtypes import row_type_of, use_type
from txndb.sql.executor.codegen import Codegen, Row, row_condition
from txndb.sql.executor.context import ExecContext, WriteWatcher
from txndb.sql.executor.executable import Executable
from txndb.sql.executor.operators.apply import memo_key
from txndb.sql.executor.routine_runtime import Checkpoint
from txndb.sql.executor.trigger_events import TriggerEvent
from txndb.sql.optimizer.routine_bodies import bind_body, bind_when, check_language, located_in
from txndb.sql.parse import ast
from txndb.sql.parse.ast.routines import Do
from txndb.sql.plan.expr import columns_of
from txndb.sql.plan.routine_call import RoutineCall
from txndb.sql.routines.built_in_triggers import fire_built_in
from txndb.sql.routines.call_stack import STEPS_OF_SQL, CallStack, RunningStatement
from txndb.sql.routines.compiled import CompiledRoutine
from txndb.sql.routines.frame import Activation, run_sql_function
from txndb.sql.routines.shared_calls import Results, SharedCalls, run_together
from txndb.sql.routines.shared_rounds import SharedRounds
from txndb.sql.routines.shared_snapshot import SharedSnapshot
from txndb.sql.routines.statements import Call
from txndb.sql.routines.subqueries import BuiltSubqueries
from txndb.sql.session.blocks.block import Block
from txndb.sql.session.planning.source import Source
from txndb.sql.session.session import Session
from txndb.sql.types import EvalContext
from txndb.sql.types.core import TRIGGER, VOID, SqlType
from txndb.sql.types.corrections import ALL_CORRECTIONS

T = TypeVar("T")

DEPTH_MAX: Final = 1000
"""The maximum depth of nested function calls."""
CALLS_A_STACK: Final = 4
"""After this many nested calls, execution moves to a new stack, to stay below Python's recursion limit."""
ROUTINE_WEIGHT_MIN: Final = 500
"""The weight that a compiled routine has in the cache in addition to its text."""


class Routines:
    """Runs the functions and triggers of one session."""

    def __init__(self, session: Session) -> None:
        self.call_stack = CallStack(session)
        self.watchers: list[WriteWatcher] = []
        """The snapshots of running statements. Each is told of rows that are written, so that it can hide
        those writes.
        """
        self._session = session
        self._context = session.context
        self._subqueries = session.context.services.shared(BuiltSubqueries)
        self.trigger_depth = 0
        self._shared: SharedCalls | None = None

    # --- statements

    async def entered(
        self,
        x: ExecContext,
        work: Callable[[], Coroutine[Any, Any, T]],
        relations: Collection[int] | None = (),
    ) -> T:
        """Run `work`, which is a statement or part of one, with the call stack set up so that it may call functions.

        `relations` are the ids of the relations that it reads or modifies, or None if it is DDL.
        """
        call_stack = self.call_stack
        transactions = self._session.transactions
        outer = call_stack.block if call_stack.running else None  # a cursor WITH HOLD has another
        block = call_stack.block = self._context.info.running = cast(Block, x.work.block)
        alone = transactions.current is None and block.txn is not None
        if alone:  # Called functions must see an implicit transaction as the session's current one.
            transactions.current = block
        snapshot = call_stack.snapshot
        if snapshot is None or snapshot.view is not x.view:
            call_stack.snapshot = SharedSnapshot(x.view, block, may_restart=x.work.may_restart)
        x.work.watchers = self.watchers
        call_stack.running.append(RunningStatement(x, relations, {}, set()))
        try:
            return await bridged(work())
        finally:
            call_stack.running.pop()
            if not call_stack.running:
                call_stack.forget_checks()
            if outer is not None:
                call_stack.block = self._context.info.running = outer
            call_stack.snapshot = snapshot
            if alone:
                transactions.detach_autocommit()

    def subquery(self, query: InlineQuery, params: Sequence[Datum], outer: tuple[Datum, ...]) -> Datum:
        """Run a subquery that is inlined in an expression, and return its value."""
        self.call_stack.require_real_run()
        x, _, known, _ = self._running()
        count = len(query.param_types)
        operator = self._subqueries.operator_for(query, x, outer_count=len(params) - count)
        key = (query, repr(params[count:]))
        if outer or key not in known:
            self.call_stack.step(STEPS_OF_SQL)
            known[key] = wait(operator.run_once(x.with_params(params), outer))
        return known[key]

    def _running(self) -> RunningStatement:
        if not self.call_stack.running or not is_bridged():
            raise FeatureNotSupportedError("user-defined functions cannot be called here")
        return self.call_stack.running[-1]

    # --- functions and procedures

    def _program(self, call: RoutineCall, trigger: TriggerDesc | None = None) -> CompiledRoutine:
        def make(st: BindContext) -> CompiledRoutine:
            function = _function(st, call.function_id)
            body = bind_body(st, function, call, trigger)
            for type_ in (call.result, *call.types):  # A trigger's result type stands for its table.
                use_type(st.catalog.tracking(None), type_.oid)
            return CompiledRoutine(function, body, call.result)

        def weigh(routine: CompiledRoutine) -> int:
            return ROUTINE_WEIGHT_MIN + len(routine.function.body) + sum(map(len, path))

        path = self._context.info.search_path
        return self.call_stack.cached((call, trigger and trigger.id, path), make, weigh)

    def call(
        self,
        call: RoutineCall,
        values: Sequence[Datum],
        firing: TriggerEvent | None = None,
        *,
        may_commit: bool = False,
    ) -> Datum:
        """Call a function with these argument values, and return its result."""
        call_stack = self.call_stack
        self._running()
        if call.is_lookup and (shared := self._shared) is not None and shared.depth == len(call_stack.places):
            key = memo_key(tuple(values), forms=True)
            if key in (results := shared.results.get(call, {})):
                return results[key]
            if shared.is_noting:
                shared.note(call, key, tuple(values))
                return None
        checked = call_stack.checked()
        key = call, firing and firing.trigger.id
        if (program := checked.get(key)) is not None:
            return self._call(program, values, firing, may_commit=may_commit)
        function = self._permitted_function(call, firing)
        if function.security == "invoker" and not function.settings:
            program = checked[key] = self._program(call, firing and firing.trigger)
            return self._call(program, values, firing, may_commit=may_commit)
        with call_stack.within(function):
            return self._call(
                self._program(call, firing and firing.trigger), values, firing, may_commit=False
            )

    def _permitted_function(self, call: RoutineCall, firing: TriggerEvent | None) -> FunctionDesc:
        function = self.call_stack.cached(
            ("function", call.function_id), lambda st: _function(st, call.function_id)
        )
        if firing is None and function.result.type_oid == TRIGGER.oid:
            raise FeatureNotSupportedError("trigger functions can only be called as triggers")
        if firing is None:
            self._context.functions.must_have(function, EXECUTE)
        return function

    def _call(
        self,
        program: CompiledRoutine,
        values: Sequence[Datum],
        firing: TriggerEvent | None,
        *,
        may_commit: bool,
    ) -> Datum:
        frame = Activation(self.call_stack, program, may_commit=may_commit)
        if firing is not None:
            frame.values[1 : 1 + len(values)] = values
        else:
            for slot, value in zip(program.inputs, values, strict=True):
                frame.values[slot] = value
        return self._run(frame)

    def sharing_calls(
        self, evaluate: Callable[[Sequence[Row]], T], rows: Sequence[Row], *, has_several: bool
    ) -> T:
        """Evaluate an expression that has one call, or several, for a batch of rows. See `shared_calls`."""
        call_stack = self.call_stack
        if not (call_stack.running and call_stack.may_share):
            return evaluate(rows)
        outer = self._shared
        shared = self._shared = SharedCalls(call_stack, self._running().unshared_calls, self._call_for_all)
        try:
            shared.prepare(evaluate, rows, has_several=has_several)
            return evaluate(rows)
        finally:
            self._shared = outer

    def _call_for_all(self, call: RoutineCall, arguments: dict[Any, Row]) -> Results:
        with self.call_stack.within(function := self._permitted_function(call, None)):
            frame = Activation(self.call_stack, self._program(call))
            work = partial(run_together, frame, arguments)
            return self._nested(work, lambda: f'SQL function "{function.name}"', steady=True)

    def query(self, sql: str) -> tuple[Sequence[SqlType], Sequence[Row]]:
        """Run a query for a stable built-in function. Return the types of its columns, and its rows."""
        self._running()
        return self._nested(partial(self._query, sql), lambda: f'SQL statement "{sql}"', steady=True)

    def _query(self, sql: str) -> tuple[Sequence[SqlType], Sequence[Row]]:
        result: tuple[Sequence[SqlType], Sequence[Row]] = (), ()
        for node in self._context.services.parsed(sql):
            source = Source(sql[node.pos - 1 : node.end], node, params_absent=True, kinds=("absent",))
            found = self.call_stack.plan(source).found if isinstance(node, ast.Query) else None
            if found is None or found.plan.locks:
                raise FeatureNotSupportedError(
                    "only a query without locks is allowed in a non-volatile function"
                )
            result = [column.type for column in found.output or ()], self.call_stack.run(found, ())[1]
        return result

    def _run(self, frame: Activation) -> Datum:
        function = frame.program.function
        code = frame.program.body.code
        steady = function.effective_volatility != "v"
        if isinstance(code, list):
            work = partial(run_sql_function, frame, code)
            return self._nested(work, lambda: f'SQL function "{function.name}"', steady=steady)
        call = Call(frame, code)
        return self._nested(call.run, call.where, steady=steady)

    def _nested(self, work: Callable[[], T], place: Callable[[], str], *, steady: bool) -> T:
        """Run `work` one level deeper in the call stack. `place` returns its line of an error's CONTEXT."""
        call_stack = self.call_stack
        if len(call_stack.places) >= DEPTH_MAX:
            raise sql_error(SqlState.STATEMENT_TOO_COMPLEX, "stack depth limit exceeded")
        call_stack.step()
        call_stack.places.append(place)
        snapshot = call_stack.snapshot
        call_stack.steady += steady
        if not steady:
            call_stack.snapshot = None
        try:
            return work() if len(call_stack.places) % CALLS_A_STACK else on_new_stack(partial(work))
        except RecursionError:
            raise sql_error(SqlState.STATEMENT_TOO_COMPLEX, "stack depth limit exceeded") from None
        except TxndbError as error:
            # The position and row refer to a statement in the function, not to the client's statement.
            error.position = 0
            error.row = None
            error.context = error.context or call_stack.backtrace()
            raise
        finally:
            call_stack.places.pop()
            call_stack.steady -= steady
            call_stack.snapshot = snapshot

    def call_procedure(self, found: Executable, params: Sequence[Datum], *, may_commit: bool) -> Datum:
        """Run CALL with the arguments that its plan computes, and return the row of output parameters."""
        _, (arguments,) = self.call_stack.run(found, params)
        assert found.plan.procedure is not None
        return self.call(found.plan.procedure, arguments, may_commit=may_commit)

    def do(self, node: Do, *, may_commit: bool) -> None:
        """Run the anonymous code block of a DO statement."""
        check_language(node.language)
        if node.language != "plpgsql":
            raise FeatureNotSupportedError(
                f'language "{node.language}" does not support inline code execution'
            )
        result = ArgumentDesc("", VOID.oid)
        function = FunctionDesc(
            0,
            0,
            0,
            "inline_code_block",
            (),
            result,
            language="plpgsql",
            body=node.body.text,
            last_correction=ALL_CORRECTIONS,
        )
        with located_in(node.body):
            body = self.call_stack.cached(None, lambda st: bind_body(st, function, RoutineCall(0, (), VOID)))
        self._run(Activation(self.call_stack, CompiledRoutine(function, body, VOID), may_commit=may_commit))

    # --- triggers

    def fire(self, firing: TriggerEvent) -> Datum:
        """Call a trigger's function, and return the row that it returns."""
        trigger = firing.trigger
        table = firing.table
        if trigger.built_in:
            return fire_built_in(firing, self._context.env)
        call, constants = self.call_stack.cached(
            ("trigger", trigger.id), lambda st: _of_trigger(st, trigger, table)
        )
        level = "ROW" if trigger.for_each_row else "STATEMENT"
        timing = trigger.timing.replace("INSTEAD", "INSTEAD OF")
        capture = firing.capture
        transition_tables = ((), ()) if capture is None else (capture.new_rows, capture.old_rows)
        rows = (firing.new, firing.old, *transition_tables)
        self.trigger_depth += 1
        try:
            return self.call(call, (*rows, trigger.name, timing, level, firing.event, *constants), firing)
        finally:
            self.trigger_depth -= 1

    def run_rounds(
        self, items: Sequence[T], play: Callable[[T], None], save: Callable[[], Checkpoint]
    ) -> None:
        """Call `play`, which fires triggers, for each item. See `shared_rounds`."""
        SharedRounds[T, None](self.call_stack, play, save).run(items)

    def holds(self, firing: TriggerEvent) -> bool:
        """Whether a trigger's WHEN condition is true for this event."""

        def make(st: BindContext) -> Callable[[Row, Sequence[Datum], EvalContext], bool]:
            assert firing.trigger.when is not None
            use_type(st.catalog, row_type_of(firing.table).oid)
            condition = bind_when(
                st, firing.table, restore_as_statement(st.catalog, firing.trigger.when, firing.table)
            )
            return row_condition(Codegen({at: at for at in columns_of(condition)}, 0), (condition,))

        test = self.call_stack.cached(("when", firing.trigger.id), make)
        new = firing.new or firing.old or ()
        old = firing.old or firing.new or ()
        return test((*new, *old), (), self._context.env)


def _function(st: BindContext, function_id: int) -> FunctionDesc:
    found = st.catalog.by_id(function_id)
    if not isinstance(found, FunctionDesc):
        raise sql_error(SqlState.UNDEFINED_FUNCTION, f"function with OID {function_id} does not exist")
    return found


def _of_trigger(
    st: BindContext, trigger: TriggerDesc, table: TableDesc
) -> tuple[RoutineCall, tuple[Datum, ...]]:
    """Return the call of a trigger's function, and the values of the variables TG_RELID to TG_ARGV."""
    st.catalog.note((table.id,))
    schema = st.catalog.by_id(table.schema_id)
    arguments = with_bounds(list(trigger.arguments), (0,)) if trigger.arguments else None
    constants = (table.id, table.name, table.name, schema and schema.name, len(trigger.arguments), arguments)
    return RoutineCall(trigger.function_id, (), row_type_of(table)), constants
