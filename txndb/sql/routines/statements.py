"""What the statements of PL/pgSQL do. The code that `control_flow` generates calls these methods.

They are synchronous Python: where SQL has to wait, it waits in place (`sql.bridge`).
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Any, Final, NoReturn, Protocol, cast

from msgspec.structs import replace

from txndb.exceptions import TxndbError, drop_tracebacks, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.catalog.visibility import signature_of
from txndb.sql.executor.executable import Executable
from txndb.sql.executor.routine_runtime import Checkpoint
from txndb.sql.parse import ast
from txndb.sql.parse.ast.routines import CallProcedure, Do
from txndb.sql.parse.plpgsql import tree as pl
from txndb.sql.parse.plpgsql.conditions import codes_of
from txndb.sql.routines.control_flow import Leaving, Part
from txndb.sql.routines.cursors import close_cursor, fetch_rows, open_cursor
from txndb.sql.routines.frame import Activation
from txndb.sql.routines.loops import numbers_of, rounds_of
from txndb.sql.routines.shared_rounds import SharedRounds, one_by_one
from txndb.sql.session.statement_kinds import PLANNED
from txndb.sql.types.core import BOOL, INT8, OID, TEXT, UNKNOWN, VOID
from txndb.sql.types.nested.records import class_of, field_types, record_class
from txndb.sql.types.representations import ValueKind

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


class Call:
    """The state of one call of a PL/pgSQL routine."""

    __slots__ = (
        "_call_stack",
        "_function",
        "_handled",
        "_row_count",
        "at",
        "frame",
        "numbers",
        "returned",
        "step",
    )

    numbers: range
    """The values of the counting loop that is about to begin."""

    def __init__(self, frame: Activation, routine: pl.Routine) -> None:
        self.frame = frame
        self._call_stack = frame.call_stack
        self.step = frame.call_stack.step
        self._function = frame.program.function
        self.at: pl.Step = routine.block
        self._row_count = 0
        self._handled: TxndbError | None = None
        self.returned = frame.new_result()

    def where(self) -> str:
        """Return this call's line of an error's CONTEXT, which names the function, line number and statement."""
        function = self._function
        context = self._call_stack.context.functions
        naming = replace(context, catalog=context.catalog.tracking(None))
        name = signature_of(naming, function) if function.id else function.name
        return f"PL/pgSQL function {name} line {self.at.line} at {self.at.title}"

    def run(self) -> Datum:
        """Run the function and return its result. For SETOF, that is a sequence of one-element tuples."""
        self.frame.set_found(False)
        assert self.frame.program.code is not None
        self.frame.program.code.main.run(self)
        if self._function.returns_set:
            return self.returned
        if self.returned:
            return self.returned[0][0]
        if self.frame.program.outputs:
            return self._outputs()
        if self._function.result.type_oid != VOID.oid:
            raise sql_error(
                SqlState.FUNCTION_EXECUTED_NO_RETURN_STATEMENT,
                "control reached end of function without RETURN",
            )
        return ""

    # --- blocks

    def declare(self, slot: int) -> None:
        frame = self.frame
        variable = frame.variable(slot)
        if variable.query is not None:
            frame.values[slot] = variable.name
            frame.open_cursor_slots -= {slot}
        else:
            frame.assign(
                pl.Place(slot), *(frame.evaluate(variable.default) if variable.default else (None, UNKNOWN))
            )

    def run_block(self, block: pl.Block, parts: Sequence[Part]) -> Leaving:
        """Run a block's body, which is the first of `parts`. The others are its handlers."""
        leaving = self._guarded(block, parts) if block.handlers else parts[0].run(self)
        return (
            None if isinstance(leaving, pl.Jump) and block.label and leaving.label == block.label else leaving
        )

    def _guarded(self, block: pl.Block, parts: Sequence[Part]) -> Leaving:
        outcome = self._call_stack.attempt(
            partial(parts[0].run, self), lambda e: _handler_number(block, e) > 0
        )
        if not isinstance(outcome, TxndbError):
            return outcome
        drop_tracebacks(outcome)
        outcome.context = outcome.context or self._call_stack.backtrace()
        self.frame.values[block.sqlstate : block.sqlstate + 2] = outcome.code, outcome.message
        self.frame.ready.clear()
        outer = self._handled
        self._handled = outcome
        try:
            return parts[_handler_number(block, outcome)].run(self)
        finally:
            self._handled = outer

    def set_operand(self, step: pl.If) -> None:
        assert step.operand is not None
        value, type_ = self.frame.evaluate(step.operand)
        self.frame.values[step.slot] = record_class((type_,))((value,))

    def case_not_found(self) -> NoReturn:
        raise sql_error(
            SqlState.CASE_NOT_FOUND, "case not found", hint="CASE statement is missing ELSE part."
        )

    # --- loops

    def count(self, step: pl.For, loop: Part) -> Leaving:
        """Run a FOR loop over integers that is one function, and set FOUND to whether its body has run."""
        assert isinstance(step.over, pl.Counting)
        numbers = self.numbers = numbers_of(self.frame, step.over)
        self.frame.ready.clear()
        leaving = loop.run(self)
        self.frame.set_found(bool(numbers))
        return leaving

    def iterate(self, step: pl.While | pl.For, one_round: Part, *, may_write: bool) -> Leaving:
        """Run a loop round by round. A FOR loop sets FOUND to whether its body has run."""
        frame = self.frame
        labels = ("", step.label)
        any_round = False

        def play(item: Any) -> Leaving:
            nonlocal any_round
            any_round = True
            self.at = step
            rounds.begin(item)
            frame.ready.clear()
            leaving = one_round.run(self)
            self.at = step
            is_next = type(leaving) is pl.Jump and not leaving.leaves and leaving.label in labels
            return None if is_next else leaving

        leaving: Leaving
        with rounds_of(frame, step) as rounds:
            if may_write and rounds.are_known:
                leaving = SharedRounds[Any, pl.Jump | pl.Return](
                    self._call_stack, play, self._checkpoint
                ).run(rounds.items)
            else:
                leaving = cast(Leaving, one_by_one(rounds.items, play))
        frame.ready.clear()
        if isinstance(step, pl.For):
            frame.set_found(any_round)
        return None if type(leaving) is pl.Jump and leaving.label in labels else leaving

    def _checkpoint(self) -> Checkpoint:
        frame = self.frame
        saved = frame.values.copy(), frame.open_cursor_slots, self._row_count, self.returned

        def restore() -> None:
            frame.values[:], frame.open_cursor_slots, self._row_count, self.returned = saved

        return restore

    def _holds(self, condition: pl.Sql) -> bool:
        return self.frame.value(condition, BOOL) is True

    # --- results

    def _outputs(self) -> Datum:
        program = self.frame.program
        values = [self.frame.values[slot] for slot in program.outputs]
        return (
            class_of(program.result.type.fields)(values)
            if len(values) > 1 or self._function.procedure
            else values[0]
        )

    def result(self, sql: pl.Sql) -> Datum:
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

    def _add_result_row(self, value: Datum) -> None:
        self.returned.append((value,))

    def return_next(self, step: pl.ReturnNext) -> None:
        if step.value:
            value = self.result(step.value)
            self._add_result_row(self.frame.null_result_row() if value is None else value)
        else:
            self._add_result_row(self._outputs() if self.frame.program.outputs else "")

    def return_query(self, step: pl.ReturnQuery) -> None:
        frame = self.frame
        rows, made = frame.rows(step.query)
        frame.must_fit(made.types, "structure of query does not match function result type")
        of_rows = frame.program.result.type.kind == ValueKind.RECORD
        for row in rows:
            self._call_stack.step()
            self._add_result_row(frame.result_of_row(row, made, is_one_column=not of_rows))
        self._counted(len(rows))

    # --- SQL

    def _counted(self, count: int) -> None:
        self._row_count = count
        self.frame.set_found(count > 0)

    def assign(self, step: pl.Assign) -> None:
        self.frame.assign(step.place, *self.frame.evaluate(step.value))

    def run_sql(self, step: pl.Run) -> None:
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

    def end_transaction(self, step: pl.EndTransaction) -> None:
        if not self._may_commit():
            raise sql_error(SqlState.INVALID_TRANSACTION_TERMINATION, "invalid transaction termination")
        self._call_stack.next_transaction(
            commit=step.commits, chain=step.chains, isolation=step.next_isolation
        )

    def open(self, step: pl.Open) -> None:
        open_cursor(self.frame, step)

    def close(self, step: pl.Close) -> None:
        close_cursor(self.frame, step.slot)

    def fetch(self, step: pl.Fetch) -> None:
        self._counted(fetch_rows(self.frame, step))

    # --- errors

    def raise_(self, step: pl.Raise) -> None:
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

    def assert_(self, step: pl.Assert) -> None:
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

    def diagnostics(self, step: pl.Diagnostics) -> None:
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


def _handler_number(block: pl.Block, error: TxndbError) -> int:
    """Return the number, from 1, of the first handler for an error, or 0."""
    for number, handler in enumerate(block.handlers, 1):
        if any(
            error.code.startswith(code) if code else error.code not in _NOT_OTHERS for code in handler.codes
        ):
            return number
    return 0
