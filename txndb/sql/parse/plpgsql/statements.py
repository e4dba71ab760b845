"""A recursive-descent parser for PL/pgSQL's blocks, branches, loops, EXIT, CONTINUE and RETURN.

Reference: PostgreSQL 15 documentation, chapter 43.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from txndb.exceptions.sqlstate import SqlState
from txndb.sql.parse import ast
from txndb.sql.parse.plpgsql import tree as pl
from txndb.sql.parse.plpgsql.conditions import codes_of
from txndb.sql.parse.plpgsql.declarations import read_declarations, read_open, read_query
from txndb.sql.parse.plpgsql.reader import TokenStream
from txndb.sql.parse.plpgsql.simple import SIMPLE_STATEMENTS, read_assignment, read_condition, read_sql
from txndb.sql.parse.tokens import capped_integer

_ENDS: Final = ("end", "else", "elsif", "elseif", "when", "exception")
_OPERAND: Final = " case"
_RECORD: Final = ast.TypeName(("pg_catalog", "record"))


class Returns(NamedTuple):
    """The forms of RETURN that a routine allows.

    `is_set` is true for a set-returning function, which may use RETURN NEXT and RETURN QUERY. `value` says whether
    RETURN (in a set-returning function, RETURN NEXT) must have an expression.
    """

    is_set: bool
    value: bool


def parse_body(
    text: str, given: Sequence[str], slots: Mapping[tuple[str, ...], int], returns: Returns
) -> pl.Routine:
    """Parse the body of a PL/pgSQL routine.

    `given` names the variables that exist before the body starts, such as the parameters. `slots` maps each name by
    which the body may refer to one of them to its index in `given`.
    """
    r = TokenStream(text, given, slots)
    conflict = "error"
    while r.take("#"):
        if r.take("variable_conflict"):
            conflict = r.take("error", "use_variable", "use_column")
        elif r.take("print_strict_params", "option"):
            r.name()
    statements = _Statements(r, returns)
    block = statements.block(statements.label())
    r.take(";")
    if r.word():
        raise r.error()
    return pl.Routine(block, tuple(r.variables), conflict)


def _note_isolation_levels(steps: Sequence[pl.Step]) -> None:
    """Give each COMMIT or ROLLBACK the isolation level that the SET statements directly after it choose."""
    end = None
    for step in steps:
        node = step.query.node if isinstance(step, pl.Run) and isinstance(step.query, pl.Sql) else None
        if not isinstance(node, ast.SetTransaction | ast.SetParameter):
            end = step if isinstance(step, pl.EndTransaction) else None
        elif end is not None and isinstance(node, ast.SetTransaction) and not node.session:
            end.next_isolation = end.next_isolation or node.modes.isolation


class _Statements:
    def __init__(self, reader: TokenStream, returns: Returns) -> None:
        self.r = reader
        self._returns = returns
        self._enclosing: list[tuple[str, bool]] = []
        """The labels of the enclosing blocks and loops, and whether each is a loop."""

    def _steps(self) -> pl.Steps:
        r = self.r
        steps = []
        while r.word() not in _ENDS:
            if not r.take("null"):
                label = self.label()
                line = r.line()
                title = r.word().upper()
                step = self._step(label)
                step.line = line
                step.title = step.title or title
                steps.append(step)
            r.expect(";")
        _note_isolation_levels(steps)
        return tuple(steps)

    def _step(self, label: str) -> pl.Step:
        r = self.r
        if r.word() in ("declare", "begin"):
            return self.block(label)
        if word := r.take("loop", "while", "for", "foreach"):
            with r.scope():
                return self._loop(word, label)
        if label:
            raise r.error()
        if r.word(1) in (":=", "=", "[", "."):
            return read_assignment(r)
        match r.take("if", "case", "exit", "continue", "return", *SIMPLE_STATEMENTS):
            case "if":
                return self._if()
            case "case":
                return self._case()
            case "exit" | "continue":
                return self._jump()
            case "return":
                return self._return()
            case "":
                return read_sql(r)
            case word:
                return SIMPLE_STATEMENTS[word](r)

    def label(self) -> str:
        if not self.r.take("<<"):
            return ""
        label = self.r.name()
        self.r.expect(">>")
        return label

    def _end(self, label: str, *words: str) -> None:
        r = self.r
        self._enclosing.pop()
        r.expect("end", *words)
        if r.word() not in (";", "", "if", "loop", "case") and (found := r.name()) != label:
            raise r.error(f'end label "{found}" differs from block\'s label "{label}"', ahead=-1)

    def block(self, label: str) -> pl.Block:
        r = self.r
        self._enclosing.append((label, False))
        with r.scope():
            declared = read_declarations(r, label) if r.take("declare") else ()
            line = r.line()
            r.expect("begin")
            made = pl.Block(label, declared, self._steps(), line=line, title="statement block")
            if r.take("exception"):
                text = ast.TypeName(("pg_catalog", "text"))
                made.sqlstate, _ = (
                    r.declare(pl.Variable(n, text, constant=True), label) for n in ("sqlstate", "sqlerrm")
                )
                r.expect("when")
                made.handlers = r.read_list(self._handler, "when")
        self._end(label)
        return made

    def _handler(self) -> pl.Handler:
        names = self.r.read_list(lambda: read_condition(self.r), "or")
        self.r.expect("then")
        codes = [code for name in names for code in ([""] if name == "others" else codes_of(name))]
        return pl.Handler(tuple(code.removesuffix("000") for code in codes), self._steps())

    # --- branches

    def _branch(self, operand: int | None = None) -> tuple[pl.Sql, pl.Steps]:
        r = self.r
        if operand is None:
            condition = r.expression("then")
        else:
            first = r.skip_to("then")
            condition = r.parse_sql(first, f'SELECT "{_OPERAND}".f1 IN (', r.text_from(first) + ")")
            condition = replace(condition, slots={**condition.slots, (_OPERAND,): operand})
        r.expect("then")
        return condition, self._steps()

    def _if(self) -> pl.Step:
        branches = [self._branch()]
        while self.r.take("elsif", "elseif"):
            branches.append(self._branch())
        otherwise = self._steps() if self.r.take("else") else ()
        self.r.expect("end", "if")
        return pl.If(tuple(branches), otherwise)

    def _case(self) -> pl.Step:
        r = self.r
        operand = None if r.word() == "when" else r.expression("when")
        slot = None if operand is None else r.declare(pl.Variable(_OPERAND, _RECORD))
        r.expect("when")
        branches = r.read_list(lambda: self._branch(slot), "when")
        otherwise = self._steps() if r.take("else") else None
        r.expect("end", "case")
        return pl.If(branches, otherwise, operand, slot or 0)

    # --- loops

    def _loop(self, word: str, label: str) -> pl.Step:
        r = self.r
        made: pl.While | pl.For
        if word == "for":
            made = self._for(label)
        elif word == "foreach":
            places = r.read_list(r.place)
            dimensions = capped_integer(r.value("INTEGER")) if r.take("slice") else 0
            r.expect("in", "array")
            made = pl.For(label, places, pl.Elements(r.expression("loop"), dimensions), ())
        else:
            made = pl.While(label, r.expression("loop") if word == "while" else None, ())
        if word != "loop":
            r.expect("loop")
        self._enclosing.append((label, True))
        made.body = self._steps()
        self._end(label, "loop")
        return made

    def _for(self, label: str) -> pl.For:
        """Parse a FOR loop. A loop over integers or a cursor declares its variable; a loop over a query does not."""
        r = self.r
        start = r.skip_to("in")
        cursor = r.slots.get((r.token(1).value,))
        r.skip_to("..", "loop")
        counts = r.word() == ".."
        r.at = start
        if not counts and (cursor is None or r.variables[cursor].query is None):
            places = r.read_list(r.place)
            r.expect("in")
            return pl.For(label, places, read_query(r, "loop"), ())
        variable = pl.Variable(r.name(), ast.TypeName(("int4",)) if counts else _RECORD)
        r.expect("in")
        over = self._counting() if counts else read_open(r)
        return pl.For(label, (pl.Place(r.declare(variable, label)),), over, ())

    def _counting(self) -> pl.Counting:
        r = self.r
        reverse = bool(r.take("reverse"))
        first = r.expression("..")
        r.expect("..")
        return pl.Counting(
            first, r.expression("by", "loop"), r.expression("loop") if r.take("by") else None, reverse
        )

    # --- EXIT, CONTINUE and RETURN

    def _jump(self) -> pl.Step:
        r = self.r
        word = r.word(-1).upper()
        label = "" if r.word() in (";", "when") else r.name()
        loops = [is_loop for name, is_loop in self._enclosing if (name == label if label else is_loop)]
        if not loops:
            missing = f'there is no label "{label}" around this statement'
            raise r.error(missing if label else f"{word} cannot be used outside a loop", ahead=-1)
        if word == "CONTINUE" and not loops[-1]:
            raise r.error(f'block label "{label}" cannot be used in CONTINUE', ahead=-1)
        return pl.Jump(word == "EXIT", label, r.expression(";") if r.take("when") else None)

    def _return(self) -> pl.Step:
        r = self.r
        returns = self._returns
        more = "" if (r.word(),) in r.slots and not returns.is_set else r.take("next", "query").upper()
        if more and not returns.is_set:
            raise r.error(f"cannot use RETURN {more} in a non-SETOF function", SqlState.DATATYPE_MISMATCH, -2)
        if more == "QUERY":
            return pl.ReturnQuery(read_query(r, ";"), title="RETURN QUERY")
        value = r.expression(";") if returns.value and (more or not returns.is_set) else None
        if r.word() != ";":
            raise r.error("RETURN cannot have a parameter in this function", SqlState.DATATYPE_MISMATCH)
        return pl.ReturnNext(value, title="RETURN NEXT") if more else pl.Return(value)
