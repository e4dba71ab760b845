"""Translates the control flow of a PL/pgSQL body to Python.

Each loop, each block with a label or a handler, and each part of a very long or deep body is one generated function,
which is compiled when it is first reached. It returns None, or the EXIT, CONTINUE or RETURN that leaves it. So the
source never meets Python's limits on nesting. It contains only numbers and fixed names, and none of the user's text.

    IF n > 0 THEN total := total + n; END IF;

    call.at = c0
    if (e((), v, env)[0] if (e := ready.get(0) or frame.load(0)) else frame.value_at(0)):
        call.at = c1
        v[2] = (e((), v, env)[0] if (e := ready.get(1) or frame.load(1)) else frame.value_at(1))

`v` has the variables' values. `ready` has the generated code of those expressions that need no further check.
Everything else that a statement does is a method of `statements.Call`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

from txndb.encoding.generated import define
from txndb.sql.optimizer.routine_bodies import DeclaredType
from txndb.sql.parse.plpgsql import tree as pl
from txndb.sql.types.core import BOOL
from txndb.sql.types.representations import ValueKind

Leaving = pl.Jump | pl.Return | None
STEPS_MAX: Final = 100
"""The most statements in one list, or branches of one IF, that a generated function has."""
FEW_STEPS: Final = 4
"""A branch with at most this many statements is not counted as work of its own."""
DEPTH_MAX: Final = 8

_METHODS: Final[dict[type, str]] = {
    pl.Assign: "assign",
    pl.ReturnNext: "return_next",
    pl.ReturnQuery: "return_query",
    pl.Raise: "raise_",
    pl.Assert: "assert_",
    pl.Run: "run_sql",
    pl.Diagnostics: "diagnostics",
    pl.Open: "open",
    pl.Fetch: "fetch",
    pl.Close: "close",
    pl.EndTransaction: "end_transaction",
}
_IN_DRY_RUNS: Final = (pl.Assign, pl.Raise, pl.Assert, pl.Run, pl.Diagnostics)
"""Those of these statements whose only effects are on variables, or go through the call stack."""


class Site(NamedTuple):
    """An expression whose value is converted to a scalar type."""

    sql: pl.Sql
    target: DeclaredType


class Part:
    """A part of a body that is one function. `run` takes the `statements.Call`."""

    def __init__(self, program: Program, write: Callable[[_Writer], None]) -> None:
        self._program = program
        self._write = write
        self.run: Callable[[Any], Leaving] = self._compile_and_run

    def _compile_and_run(self, call: Any) -> Leaving:
        writer = _Writer(self._program)
        self._write(writer)
        self.run = writer.function()
        return self.run(call)


class Program:
    """The generated code of one routine. `result` is its result type if RETURN gives a scalar, and otherwise None."""

    def __init__(
        self, routine: pl.Routine, declared: Sequence[DeclaredType], result: DeclaredType | None
    ) -> None:
        self.variables = routine.variables
        self.declared = declared
        self.result = result
        self.sites: list[Site] = []
        self.main = self.part((routine.block,))

    def part(self, steps: pl.Steps) -> Part:
        return Part(self, lambda writer: writer.steps(steps))


class _Writer:
    """Writes the source of one function."""

    def __init__(self, program: Program) -> None:
        self._program = program
        self._scope: dict[str, Any] = {"Jump": pl.Jump}
        self._lines: list[str] = []
        self._depth = 1
        self._loop: pl.While | pl.For | None = None
        """The loop that this function is."""

    def function(self) -> Any:
        head = "def f(call):\n frame = call.frame; v = frame.values; ready = frame.ready; env = frame.env\n"
        return define(head + "\n".join(self._lines), self._scope, "f")

    def _line(self, text: str) -> None:
        self._lines.append(" " * self._depth + text)

    def _name(self, value: object) -> str:
        name = f"c{len(self._scope)}"
        self._scope[name] = value
        return name

    def _value(self, sql: pl.Sql, target: DeclaredType) -> str:
        sites = self._program.sites
        number = len(sites)
        sites.append(Site(sql, target))
        loaded = f"ready.get({number}) or frame.load({number})"
        return f"(e((), v, env)[0] if (e := {loaded}) else frame.value_at({number}))"

    def _condition(self, sql: pl.Sql | None) -> str:
        return "True" if sql is None else self._value(sql, DeclaredType(BOOL))

    def _indented(self, steps: pl.Steps) -> None:
        self._depth += 1
        if self._depth > DEPTH_MAX:
            self._leave_with(f"{self._name(self._program.part(steps))}.run(call)")
        else:
            self.steps(steps)
        self._depth -= 1

    def _leave_with(self, source: str) -> None:
        """Write a call that may return an EXIT, a CONTINUE or a RETURN."""
        self._line(f"if (leaving := {source}) is not None:")
        if self._loop is not None:
            self._line(
                f" if type(leaving) is Jump and leaving.label in {self._name(('', self._loop.label))}:"
            )
            self._line("  if leaving.leaves: break")
            self._line("  continue")
        self._line(" return leaving")

    def steps(self, steps: pl.Steps) -> None:
        if len(steps) > STEPS_MAX:
            size = max(STEPS_MAX, -(-len(steps) // STEPS_MAX))
            for at in range(0, len(steps), size):
                part = self._program.part(steps[at : at + size])
                self._leave_with(f"{self._name(part)}.run(call)")
            return
        is_long = self._depth == 1 or len(steps) > FEW_STEPS
        self._line(f"call.step({len(steps) + 1})" if is_long else "pass")
        for step in steps:
            self._line(f"call.at = {self._name(step)}")
            self._step(step)

    def _step(self, step: pl.Step) -> None:
        match step:
            case pl.Assign() if self._is_plain(step.place):
                self._assign(step.place.slot, step.value)
            case pl.If():
                self._if(step)
            case pl.Jump():
                self._jump(step)
            case pl.Return():
                self._return(step)
            case pl.Block():
                self._block(step)
            case pl.While() | pl.For():
                self._leave_with(self._loop_call(step))
            case _:
                if not isinstance(step, _IN_DRY_RUNS):
                    self._line("frame.call_stack.require_real_run()")
                self._line(f"call.{_METHODS[type(step)]}({self._name(step)})")
                self._line("ready.clear()")

    def _loop_call(self, step: pl.While | pl.For) -> str:
        """Return the source that runs a loop. One that only counts or tests, and cannot write, is a Python loop."""
        name = self._name(step)
        may_write = any(isinstance(part, pl.Run) for part in pl.parts_of(step.body))
        if may_write or not (isinstance(step, pl.While) or isinstance(step.over, pl.Counting)):
            one_round = Part(self._program, lambda writer: writer.one_round(step))
            return f"call.iterate({name}, {self._name(one_round)}, may_write={may_write})"
        whole = self._name(Part(self._program, lambda writer: writer.loop(step)))
        return f"call.count({name}, {whole})" if isinstance(step, pl.For) else f"{whole}.run(call)"

    def _is_plain(self, place: pl.Place) -> bool:
        is_row = self._program.declared[place.slot].type.kind == ValueKind.RECORD
        return not (place.field or is_row or self._program.variables[place.slot].not_null)

    def _assign(self, slot: int, value: pl.Sql) -> None:
        self._line(f"v[{slot}] = {self._value(value, self._program.declared[slot])}")

    def _if(self, step: pl.If) -> None:
        if step.operand is not None:
            self._line(f"call.set_operand({self._name(step)})")
            self._line("ready.clear()")
        for at, (condition, body) in enumerate(step.branches[:STEPS_MAX]):
            self._line(f"{'elif' if at else 'if'} {self._condition(condition)}:")
            self._indented(body)
        otherwise = step.otherwise
        if further := step.branches[STEPS_MAX:]:
            rest = self._program.part((pl.If(further, otherwise, line=step.line, title=step.title),))
            self._line("else:")
            self._depth += 1
            self._leave_with(f"{self._name(rest)}.run(call)")
            self._depth -= 1
        elif otherwise is None:
            self._line("else: call.case_not_found()")
        elif otherwise:
            self._line("else:")
            self._indented(otherwise)

    def _jump(self, step: pl.Jump) -> None:
        if self._loop is not None and step.label in ("", self._loop.label):
            action = "break" if step.leaves else "continue"
        else:
            action = f"return {self._name(step)}"
        self._line(f"if {self._condition(step.condition)}: {action}")

    def _return(self, step: pl.Return) -> None:
        result = self._program.result
        if step.value is not None and result is not None:
            self._line(f"call.returned = [({self._value(step.value, result)},)]")
        elif step.value is not None:
            self._line(f"call.returned = [(call.result({self._name(step.value)}),)]")
        self._line(f"return {self._name(step)}")

    def _block(self, block: pl.Block) -> None:
        program = self._program
        for slot in block.declared:
            variable = program.variables[slot]
            is_plain = variable.query is None and self._is_plain(pl.Place(slot))
            if is_plain and variable.default is not None:
                self._assign(slot, variable.default)
            elif is_plain and not program.declared[slot].domain_id:
                self._line(f"v[{slot}] = None")
            else:
                self._line(f"call.declare({slot})")
                self._line("ready.clear()")
        if block.handlers or block.label:
            parts = [program.part(block.body), *(program.part(handler.body) for handler in block.handlers)]
            self._leave_with(f"call.run_block({self._name(block)}, {self._name(parts)})")
        else:
            self._line("if True:")
            self._indented(block.body)

    def loop(self, step: pl.While | pl.For) -> None:
        """Write a whole loop. `Call.count` provides the numbers of a FOR loop."""
        self._loop = step
        if isinstance(step, pl.While):
            self._line("while True:")
            self._line(f" call.at = {self._name(step)}")
            self._line(f" if not {self._condition(step.condition)}: break")
        else:
            self._line(f"for v[{step.places[0].slot}] in call.numbers:")
        self._line(f" call.step({len(step.body) + 1})")
        self._indented(step.body)

    def one_round(self, step: pl.While | pl.For) -> None:
        """Write one round of a loop, for `Call.iterate`."""
        if isinstance(step, pl.While):
            leave = pl.Jump(leaves=True, label="", condition=None)
            self._line(f"if not {self._condition(step.condition)}: return {self._name(leave)}")
        self.steps(step.body)
