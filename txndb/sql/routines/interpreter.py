"""A tree-walking interpreter for PL/pgSQL.

Each statement has a method, which returns None or the EXIT, CONTINUE or RETURN that is propagating. The code is
synchronous Python: where SQL has to wait, it waits in place (`sql.bridge`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from functools import partial
from typing import Any, Final, Protocol, cast

from msgspec.structs import replace

from txndb.exceptions import TxndbError, drop_tracebacks, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.catalog.visibility import signature_of
from txndb.sql.executor.executable import Executable
from txndb.sql.parse import ast
from txndb.sql.parse.ast.routines import CallProcedure, Do
from txndb.sql.parse.plpgsql import tree as pl
from txndb.sql.parse.plpgsql.conditions import codes_of
from txndb.sql.routines.cursors import close_cursor, fetch_rows, open_cursor
from txndb.sql.routines.frame import Activation
from txndb.sql.routines.loops import rounds_of
from txndb.sql.session.statement_kinds import PLANNED
from txndb.sql.types.core import BOOL, INT8, OID, RECORD, TEXT, UNKNOWN, VOID
from txndb.sql.types.nested.records import class_of, field_types, record_class
from txndb.sql.types.representations import ValueKind

Leaving = pl.Jump | pl.Return | None

_STACKED: Final = {
    "returned_sqlstate": "code",
    "message_text": "message",
    "pg_exception_detail": "detail",
    "pg_exception_hint": "hint",
    "pg_exception_context": "context",
    "column_name": "column",
    "constraint_name": "constraint",
    "pg_datatype_name": "datatype",
    "table_name": "table",
    "schema_name": "schema",
}
_NOT_OTHERS: Final = (SqlState.QUERY_CANCELED, SqlState.ASSERT_FAILURE)


class _Procedures(Protocol):
    """The part of `runtime.Routines` that runs DO and CALL."""

    def do(self, node: Do, *, may_commit: bool) -> None: ...
    def call_procedure(self, found: Executable, params: Sequence[Datum], *, may_commit: bool) -> Datum: ...


class Interpreter:
    """The interpreter state of one call."""

    def __init__(self, frame: Activation, routine: pl.Routine) -> None:
        self.frame = frame
        self._call_stack = frame.call_stack
        self._function = frame.program.function
        self._routine = routine
        self._at: pl.Step = routine.block
        self._row_count = 0
        self._handled: TxndbError | None = None
        self._returned = frame.new_result()

    def where(self) -> str:
        """Return this call's line of an error's CONTEXT, which names the function, line number and statement."""
        function = self._function
        context = self._call_stack.context.functions
        naming = replace(context, catalog=context.catalog.tracking(None))
        name = signature_of(naming, function) if function.id else function.name
        return f"PL/pgSQL function {name} line {self._at.line} at {self._at.title}"

    def run(self) -> Datum:
        """Run the function and return its result. For SETOF, that is a sequence of one-element tuples."""
        self.frame.set_found(False)
        self._block(self._routine.block)
        if self._function.returns_set:
            return self._returned
        if self._returned:
            return self._returned[0][0]
        if self.frame.program.outputs:
            return self._outputs()
        if self._function.result.type_oid != VOID.oid:
            raise sql_error(
                SqlState.FUNCTION_EXECUTED_NO_RETURN_STATEMENT,
                "control reached end of function without RETURN",
            )
        return ""

    def _steps(self, steps: pl.Steps) -> Leaving:
        self._call_stack.step(len(steps) + 1)
        for step in steps:
            self._at = step
            leaving = _HANDLERS[type(step)](self, step)
            if leaving is not None:
                return leaving
        return None

    # --- blocks

    def _block(self, block: pl.Block) -> Leaving:
        frame = self.frame
        for slot in block.declared:
            variable = frame.variable(slot)
            if variable.query is not None:
                frame.values[slot] = variable.name
                frame.open_cursor_slots -= {slot}
            else:
                frame.assign(
                    pl.Place(slot),
                    *(frame.evaluate(variable.default) if variable.default else (None, UNKNOWN)),
                )
        leaving = self._guarded(block) if block.handlers else self._steps(block.body)
        return (
            None if isinstance(leaving, pl.Jump) and block.label and leaving.label == block.label else leaving
        )

    def _guarded(self, block: pl.Block) -> Leaving:
        outcome = self._call_stack.attempt(
            partial(self._steps, block.body), lambda e: _handler(block, e) is not None
        )
        if not isinstance(outcome, TxndbError):
            return outcome
        drop_tracebacks(outcome)
        outcome.context = outcome.context or self._call_stack.backtrace()
        self.frame.values[block.sqlstate : block.sqlstate + 2] = outcome.code, outcome.message
        outer = self._handled
        self._handled = outcome
        try:
            return self._steps(_handler(block, outcome) or ())
        finally:
            self._handled = outer

    def _if(self, step: pl.If) -> Leaving:
        if step.operand is not None:
            value, type_ = self.frame.evaluate(step.operand)
            self.frame.values[step.slot] = record_class((type_,))((value,))
        for condition, body in step.branches:
            if self.frame.value(condition, BOOL):
                return self._steps(body)
        if step.otherwise is None:
            raise sql_error(
                SqlState.CASE_NOT_FOUND, "case not found", hint="CASE statement is missing ELSE part."
            )
        return self._steps(step.otherwise)

    # --- loops

    def _loop(self, step: pl.While | pl.For, rounds: Iterator[object]) -> tuple[Leaving, bool]:
        """Run a loop's body once for each item of `rounds`.

        Return the RETURN, or the EXIT or CONTINUE for an outer label, that ended the loop, if any, and whether the body
        ran.
        """
        any_round = False
        for _ in rounds:
            any_round = True
            leaving = self._steps(step.body)
            if leaving is not None:
                if isinstance(leaving, pl.Return) or leaving.label not in ("", step.label):
                    return leaving, True
                if leaving.leaves:
                    break
            self._at = step
        return None, any_round

    def _while(self, step: pl.While) -> Leaving:
        return self._loop(step, iter(partial(self._holds, step.condition), False))[0]

    def _for(self, step: pl.For) -> Leaving:
        with closing(rounds_of(self.frame, step)) as rounds:
            leaving, any_round = self._loop(step, rounds)
        self.frame.set_found(any_round)
        return leaving

    def _holds(self, condition: pl.Sql | None) -> bool:
        return condition is None or self.frame.value(condition, BOOL) is True

    def _jump(self, step: pl.Jump) -> Leaving:
        return step if self._holds(step.condition) else None

    # --- results

    def _outputs(self) -> Datum:
        program = self.frame.program
        values = [self.frame.values[slot] for slot in program.outputs]
        return (
            class_of(program.result.type.fields)(values)
            if len(values) > 1 or self._function.procedure
            else values[0]
        )

    def _result(self, sql: pl.Sql) -> Datum:
        frame = self.frame
        value, type_ = frame.evaluate(sql)
        wanted = frame.program.result.type
        if value is not None and wanted.kind == ValueKind.RECORD and type_ != wanted:
            if type_.kind != ValueKind.RECORD:
                raise sql_error(
                    SqlState.DATATYPE_MISMATCH,
                    "cannot return non-composite value from function returning composite type",
                )
            frame.must_fit(field_types(value), "returned record type does not match expected record type")
        return frame.result(value, type_)

    def _return(self, step: pl.Return) -> Leaving:
        if step.value is not None:
            self._returned = [(self._result(step.value),)]
        return step

    def _add_result_row(self, value: Datum) -> None:
        self._returned.append((value,))

    def _return_next(self, step: pl.ReturnNext) -> None:
        if step.value:
            value = self._result(step.value)
            self._add_result_row(self.frame.null_result_row() if value is None else value)
        else:
            self._add_result_row(self._outputs() if self.frame.program.outputs else "")

    def _return_query(self, step: pl.ReturnQuery) -> None:
        frame = self.frame
        rows, made = frame.rows(step.query)
        frame.must_fit(made.types, "structure of query does not match function result type")
        of_rows = frame.program.result.type.kind == ValueKind.RECORD
        for row in rows:
            self._call_stack.step()
            self._add_result_row(
                frame.result(made(row), RECORD) if of_rows else frame.result(row[0], made.types[0])
            )
        self._counted(len(rows))

    # --- SQL

    def _counted(self, count: int) -> None:
        self._row_count = count
        self.frame.set_found(count > 0)

    def _assign(self, step: pl.Assign) -> None:
        self.frame.assign(step.place, *self.frame.evaluate(step.value))

    def _run(self, step: pl.Run) -> None:
        frame = self.frame
        query = step.query
        node = query.node if isinstance(query, pl.Sql) else None
        if isinstance(query, pl.Sql) and isinstance(node, CallProcedure):
            return self._call(query, node.call)
        if isinstance(node, Do) and self._may_commit():
            cast(_Procedures, frame.env.routines).do(node, may_commit=True)
            return None
        self._row_count, rows, made, *_ = frame.query(query, 1 + step.strict if step.into else 0)
        if isinstance(node, PLANNED):
            frame.set_found(self._row_count > 0)
        if not step.into:
            if made is not None and not step.discards:
                raise sql_error(
                    SqlState.SYNTAX_ERROR,
                    "query has no destination for result data",
                    hint="PERFORM discards results.",
                )
            return None
        if made is None:
            raise sql_error(SqlState.SYNTAX_ERROR, "INTO used with a command that cannot return data")
        if not rows and step.strict:
            raise sql_error(SqlState.NO_DATA_FOUND, "query returned no rows")
        if len(rows) > 1 and (
            step.strict or isinstance(node, ast.Insert | ast.Update | ast.Delete | ast.Merge)
        ):
            raise sql_error(SqlState.TOO_MANY_ROWS, "query returned more than one row")
        return frame.assign_row(step.into, rows[0] if rows else None, made)

    def _call(self, sql: pl.Sql, call: ast.FunctionCall) -> None:
        frame = self.frame
        found = frame.planned(sql).found
        assert found.plan.procedure is not None
        places = [
            self._written(sql, call.args[at] if at >= 0 else None) for at in found.plan.procedure.written
        ]
        row = cast(_Procedures, frame.env.routines).call_procedure(
            found, frame.values, may_commit=self._may_commit()
        )
        for at, place in enumerate(places):
            frame.assign(place, row[at], row.types[at])

    def _written(self, sql: pl.Sql, argument: ast.Expr | None) -> pl.Place:
        """Return the variable that receives a procedure's output argument."""
        node = argument.value if isinstance(argument, ast.NamedArg) else argument
        parts = (
            node.parts
            if isinstance(node, ast.ColumnRef)
            else (f"${node.index}",)
            if isinstance(node, ast.Param)
            else ()
        )
        if parts not in sql.slots and parts[:-1] not in sql.slots:
            raise sql_error(SqlState.SYNTAX_ERROR, "the argument for an output parameter is not writable")
        place = (
            pl.Place(sql.slots[parts]) if parts in sql.slots else pl.Place(sql.slots[parts[:-1]], parts[-1])
        )
        if self.frame.variable(place.slot).constant:
            raise sql_error(SqlState.ERROR_IN_ASSIGNMENT, f'variable "{parts[-1]}" is declared CONSTANT')
        return place

    def _may_commit(self) -> bool:
        return self.frame.may_commit and not self._call_stack.block.savepoints

    def _end_transaction(self, step: pl.EndTransaction) -> None:
        if not self._may_commit():
            raise sql_error(SqlState.INVALID_TRANSACTION_TERMINATION, "invalid transaction termination")
        self._call_stack.next_transaction(
            commit=step.commits, chain=step.chains, isolation=step.next_isolation
        )

    def _fetch(self, step: pl.Fetch) -> None:
        self._counted(fetch_rows(self.frame, step))

    # --- errors

    def _raise(self, step: pl.Raise) -> None:
        if not step.level:
            raise self._being_handled("RAISE without parameters")
        given = {"errcode": step.condition} if step.condition else {}
        if step.pieces:
            texts = ["<NULL>" if text is None else text for text in map(self.frame.text, step.values)]
            given["message"] = "".join(a + b for a, b in zip(step.pieces, [*texts, ""], strict=True))
        for name, sql in step.options:
            text = self.frame.text(sql)
            if text is None:
                raise sql_error(SqlState.NULL_VALUE_NOT_ALLOWED, "RAISE statement option cannot be null")
            if name in given:
                raise sql_error(SqlState.SYNTAX_ERROR, f"RAISE option already specified: {name.upper()}")
            given[name] = text
        condition = given.pop(
            "errcode",
            {"EXCEPTION": SqlState.RAISE_EXCEPTION, "WARNING": SqlState.WARNING}.get(
                step.level, SqlState.SUCCESSFUL_COMPLETION
            ),
        )
        error = sql_error(codes_of(condition)[0], given.pop("message", condition), position=0, **given)
        if step.level == "EXCEPTION":
            raise error
        self._call_stack.notice(step.level, error)

    def _assert(self, step: pl.Assert) -> None:
        if self._call_stack.context.settings.get("plpgsql.check_asserts") == "on" and not self._holds(
            step.condition
        ):
            message = None if step.message is None else self.frame.text(step.message)
            raise sql_error(SqlState.ASSERT_FAILURE, message or "assertion failed")

    def _being_handled(self, what: str) -> TxndbError:
        if self._handled is None:
            raise sql_error(
                SqlState.STACKED_DIAGNOSTICS_ACCESSED_WITHOUT_ACTIVE_HANDLER,
                f"{what} cannot be used outside an exception handler",
            )
        return self._handled

    def _diagnostics(self, step: pl.Diagnostics) -> None:
        error = self._being_handled("GET STACKED DIAGNOSTICS") if step.stacked else None
        for place, item in step.items:
            if item == "row_count":
                self.frame.assign(place, self._row_count, INT8)
            elif item == "pg_routine_oid":
                self.frame.assign(place, self.frame.program.function.id, OID)
            else:
                text = (
                    self._call_stack.backtrace() if item == "pg_context" else getattr(error, _STACKED[item])
                )
                self.frame.assign(place, text, TEXT)


def _handler(block: pl.Block, error: TxndbError) -> pl.Steps | None:
    for handler in block.handlers:
        if any(
            error.code.startswith(code) if code else error.code not in _NOT_OTHERS for code in handler.codes
        ):
            return handler.body
    return None


_HANDLERS: Final[dict[type, Callable[[Interpreter, Any], Leaving]]] = {
    pl.Block: Interpreter._block,
    pl.Assign: Interpreter._assign,
    pl.If: Interpreter._if,
    pl.While: Interpreter._while,
    pl.For: Interpreter._for,
    pl.Jump: Interpreter._jump,
    pl.Return: Interpreter._return,
    pl.ReturnNext: Interpreter._return_next,
    pl.ReturnQuery: Interpreter._return_query,
    pl.Raise: Interpreter._raise,
    pl.Assert: Interpreter._assert,
    pl.Run: Interpreter._run,
    pl.Diagnostics: Interpreter._diagnostics,
    pl.Open: lambda self, step: open_cursor(self.frame, step),
    pl.Fetch: Interpreter._fetch,
    pl.Close: lambda self, step: close_cursor(self.frame, step.slot),
    pl.EndTransaction: Interpreter._end_transaction,
}
