"""One call of a function: the values of its variables, and SQL evaluated over them."""

from __future__ import annotations

import enum
from collections.abc import Iterable, Sequence
from functools import partial
from itertools import islice
from typing import NamedTuple, cast

from msgspec.structs import replace

from txndb.exceptions import FeatureNotSupportedError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.binder.scalar.calls import gives_whole_result
from txndb.sql.binder.scalar.domains import find_domain
from txndb.sql.binder.scalar.fields import with_field
from txndb.sql.binder.scalar.variables import TRANSITION, Variables, not_assigned
from txndb.sql.binder.scope import BindContext
from txndb.sql.catalog.audited import Access
from txndb.sql.catalog.descriptors import TypeDesc
from txndb.sql.catalog.rowtypes import fields_of, use_type
from txndb.sql.executor.codegen import Row
from txndb.sql.executor.spill.stores import RowStore
from txndb.sql.optimizer.routine_bodies import DeclaredType, declared_fields
from txndb.sql.parse import ast
from txndb.sql.parse.plpgsql import tree as pl
from txndb.sql.parse.plpgsql.reader import first_target
from txndb.sql.parse.walk import nodes_in
from txndb.sql.plan.logical import StatementKind
from txndb.sql.plan.row_sources import RowSource
from txndb.sql.routines.call_stack import CallStack
from txndb.sql.routines.compiled import CompiledRoutine, Evaluator, PlannedStatement
from txndb.sql.routines.dry_runs import NotedStatement
from txndb.sql.session.planning.source import Source
from txndb.sql.session.queries.streams import LockingStream
from txndb.sql.session.statement_kinds import PLANNED
from txndb.sql.types import EvalContext, format_text
from txndb.sql.types.core import RECORD, UNKNOWN, VOID, SqlType, type_by_oid
from txndb.sql.types.corrections import ALL_CORRECTIONS
from txndb.sql.types.nested.records import Record, class_of, field_types, type_of_record
from txndb.sql.types.representations import ValueKind


class Reader(enum.Enum):
    """The kinds of statement that take the rows of a query."""

    STATEMENT = enum.auto()
    CURSOR = enum.auto()
    LOOP = enum.auto()

    def needs_cursor(self, node: ast.Statement) -> bool:
        """Return whether a query is planned as a cursor's. A loop needs that only to lock its rows one by one."""
        return self is Reader.CURSOR or (
            self is Reader.LOOP and isinstance(node, ast.Query) and bool(node.locking)
        )


class StatementOutcome(NamedTuple):
    """A statement's result. `made` is the class of its rows, or None if it returns none."""

    affected: int
    rows: Sequence[Row]
    made: type[Record] | None
    row_sources: tuple[RowSource, ...] = ()
    locking_query: LockingStream | None = None
    """For a cursor with a locking clause, this has the rows instead of `rows`."""
    audited: Iterable[Access] = ()

    def result_set(self) -> tuple[Sequence[Row], type[Record]]:
        if self.made is None:
            raise sql_error(
                SqlState.INVALID_CURSOR_DEFINITION, "cannot open a statement that returns no rows as cursor"
            )
        return self.rows, self.made


class Activation:
    """The stack frame of one function call: the values of its variables, and methods that run SQL over them.

    `may_commit` says whether COMMIT and ROLLBACK are allowed. That requires autocommit mode, and that every enclosing
    call is a CALL or DO.
    """

    def __init__(self, call_stack: CallStack, program: CompiledRoutine, *, may_commit: bool = False) -> None:
        self.call_stack = call_stack
        self.open_cursor_slots: frozenset[int] = frozenset()
        """The variables whose cursors this call has opened and not closed."""
        self.program = program
        self.may_commit = may_commit
        self.declared = program.body.declared
        self.values: list[Datum] = [None] * len(self.declared)
        self.env = call_stack.context.env
        self.ready: dict[int, Evaluator | None] = {}
        """What `load` has returned, by the expression's number.

        It is cleared after all that could change the catalog, a setting, the role, or the type of a row variable.
        """

    def new_result(self) -> list[Row] | RowStore:
        """Return an empty sequence for the rows that the function returns. Those of a set can spill."""
        return RowStore(self.call_stack.context.result_account()) if self.program.function.returns_set else []

    # --- plans

    def _type_now(self, slot: int) -> SqlType:
        """Return the current type of the variable at index `slot`.

        That is its declared type, unless it holds a row whose fields differ from the declared type's. Then it is the
        row's type.
        """
        declared = self.declared[slot].type
        value = self.values[slot]
        if value is None or declared.kind != ValueKind.RECORD:
            return declared
        actual = type_of_record(value)
        return declared if fields_of(self.call_stack.catalog(), declared) == actual.fields else actual

    def _source(self, sql: pl.Sql) -> Source:
        types = tuple(map(self._type_now, range(len(self.values))))
        return Source(
            sql.text, sql.node, param_types=types, variables=replace(self.program.body.given, slots=sql.slots)
        )

    def planned(self, sql: pl.Sql, *, for_cursor: bool = False) -> PlannedStatement:
        """Return the plan of one of the function's statements, planning it again if the cached plan is out of date."""
        rows = self.program.rows_in(sql)
        key = (sql, *[type(self.values[slot]) for slot in rows]) if rows else sql
        found = self.program.plans.get(key)
        if found is None or not self._is_current(found):
            found = self.program.plans[key] = self.call_stack.plan(
                replace(self._source(sql), for_cursor=for_cursor)
            )
        self.env.volatile_count += found.is_volatile
        return found

    def _is_current(self, planned: PlannedStatement) -> bool:
        """A plan that reads no table is checked only once in each statement of the client."""
        if planned.evaluate is None:
            return self.call_stack.is_current(planned)
        checked = self.call_stack.checked()
        if planned not in checked and self.call_stack.is_current(planned):
            checked[planned] = True
        return planned in checked

    # --- expressions

    def load(self, number: int) -> Evaluator | None:
        """Return the code of a numbered expression with its conversion, or None if it needs `value_at`.

        Other calls in the client's statement find the same code again without any look-up in the catalog.
        """
        program = self.program
        key = program, *[type(self.values[slot]) for slot in program.row_slots]
        loaded = self.call_stack.checked().setdefault(key, {})
        if number not in loaded:
            assert program.code is not None
            loaded[number] = self._without_effects(*program.code.sites[number])
        self.ready |= loaded
        return self.ready[number]

    def _without_effects(self, sql: pl.Sql, target: DeclaredType) -> Evaluator | None:
        if not isinstance(sql.node, ast.Query) or target.domain_id:
            return None
        planned = self.planned(sql)
        evaluate = planned.evaluate
        plan = planned.found.plan
        if evaluate is None or planned.made is None or plan.calls or plan.has_effects:
            return None
        if planned.is_volatile:
            evaluate = partial(_counted_as_volatile, evaluate)
        (type_,) = planned.made.types
        if type_ == target.type:
            return evaluate
        if type_.kind == ValueKind.RECORD:
            return None
        convert = None

        def converted(row: Row, values: Sequence[Datum], env: EvalContext) -> Row:
            nonlocal convert
            (value,) = evaluate(row, values, env)
            if value is None:
                return (None,)
            # Only a value may show that there is no such conversion.
            convert = convert or call_stack.converter(type_, target)
            return (convert(value, env),)

        call_stack = self.call_stack
        return converted

    def value_at(self, number: int) -> Datum:
        """Evaluate a numbered expression that may read tables or have effects."""
        assert self.program.code is not None
        sql, target = self.program.code.sites[number]
        self.ready.clear()
        return self.call_stack.convert(*self.evaluate(sql), target)

    def evaluate(self, sql: pl.Sql) -> tuple[Datum, SqlType]:
        """An expression's value and type."""
        if not isinstance(sql.node, ast.Query):
            raise sql_error(SqlState.SYNTAX_ERROR, "INTO is not allowed in an expression")
        planned = self.planned(sql)
        assert planned.made is not None
        types = planned.made.types
        if planned.evaluate is not None:
            return planned.evaluate((), self.values, self.env)[0], types[0]
        if len(types) != 1:
            raise sql_error(SqlState.SYNTAX_ERROR, f"query returned {len(types)} columns")
        rows = self._run(planned, self.values, 2).rows
        if len(rows) > 1:
            raise sql_error(SqlState.CARDINALITY_VIOLATION, "query returned more than one row")
        return rows[0][0] if rows else None, types[0]

    def value(self, sql: pl.Sql, wanted: SqlType) -> Datum:
        """Evaluate an expression and convert it to the wanted type."""
        value, type_ = self.evaluate(sql)
        return value if type_ is wanted else self.call_stack.convert(value, type_, DeclaredType(wanted))

    def text(self, sql: pl.Sql) -> str | None:
        """Evaluate an expression and format it as text."""
        value, type_ = self.evaluate(sql)
        return None if value is None else format_text(type_, value, self.env)

    # --- statements

    def query(
        self, sql: pl.Sql | pl.Dynamic, wanted: int = 0, *, reader: Reader = Reader.STATEMENT
    ) -> StatementOutcome:
        """Run a statement. A query may stop after the first `wanted` rows."""
        if isinstance(sql, pl.Dynamic):
            return self._dynamic(sql, reader)
        if isinstance(sql.node, PLANNED):
            return self._run(self.planned(sql, for_cursor=reader.needs_cursor(sql.node)), self.values, wanted)
        return self._utility(self._source(sql), self.values)

    def rows(self, sql: pl.Sql | pl.Dynamic) -> tuple[Sequence[Row], type[Record]]:
        """Run a statement, and return all its rows and their `Record` class. Raise 42P11 if it has no result set."""
        return self.query(sql).result_set()

    def _must_be_volatile(self, what: str) -> None:
        """Reject the statement `what`, which may write, if this function or one of its callers is stable or immutable.

        The calling statement assumes that such a function does not write.
        """
        if self.call_stack.steady:
            raise FeatureNotSupportedError(f"{what} is not allowed in a non-volatile function")

    def _run(self, planned: PlannedStatement, values: Sequence[Datum], wanted: int) -> StatementOutcome:
        found = planned.found
        if planned.evaluate is not None:
            return StatementOutcome(1, [planned.evaluate((), values, self.env)], planned.made)
        if found.locks:
            self._must_be_volatile(found.kind if found.kind != StatementKind.SELECT else "SELECT FOR UPDATE")
        if (dry_run := self.call_stack.dry_run) is not None:
            dry_run.note(NotedStatement(planned, tuple(values), self.program.reads_row_counts))
            return StatementOutcome(1, [], None)
        if found.plan.cursor_locks:
            query = self.call_stack.open_locking(found, values)
            return StatementOutcome(0, [], planned.made, found.plan.row_sources, query, found.plan.audited)
        count, rows = self.call_stack.run(found, values, wanted)
        return StatementOutcome(count, rows, planned.made, found.plan.row_sources, audited=found.plan.audited)

    def _utility(self, source: Source, values: Sequence[Datum]) -> StatementOutcome:
        if (
            not isinstance(source.node, ast.SetParameter | ast.ShowParameter)
            or self.program.function.effective_volatility != "v"
        ):
            self._must_be_volatile(source.text.split()[0].upper())
        result = self.call_stack.utility(source, values)
        count = result.tag.rpartition(" ")[2]
        made = (
            None
            if result.columns is None
            else class_of(
                [(c.name, type_by_oid(c.type_oid).with_collation(c.collation)) for c in result.columns],
                [c.domain_id for c in result.columns],
            )
        )
        return StatementOutcome(int(count) if count.isdigit() else len(result.rows), result.rows, made)

    def _parameter(self, sql: pl.Sql) -> tuple[Datum, SqlType]:
        """Return the value and type of an argument of EXECUTE … USING.

        The type loses its collation, unless that comes from a domain or the argument is a record's field.
        """
        value, type_ = self.evaluate(sql)
        if type_.collation is None:
            return value, type_
        domain = None
        match first_target(sql):
            case ast.ColumnRef(parts=parts) if parts in sql.slots:
                domain = self.call_stack.catalog().by_id(self.declared[sql.slots[parts]].domain_id)
            case ast.ColumnRef():  # A record does not know the domains of its fields.
                return value, type_
            case ast.Cast(type=name):
                domain = self.call_stack.cached(None, lambda st: find_domain(st, name))
        return value, type_.with_collation(domain.collation if isinstance(domain, TypeDesc) else None)

    def _dynamic(self, sql: pl.Dynamic, reader: Reader) -> StatementOutcome:
        """Run EXECUTE. Of the function's variables, it sees only the transition tables."""
        text = self.text(sql.text)
        if text is None:
            raise sql_error(SqlState.NULL_VALUE_NOT_ALLOWED, "query string argument of EXECUTE is null")
        given = [self._parameter(argument) for argument in sql.using]
        slots = {}
        for name, slot in self.program.body.given.slots.items():
            if name[0] == TRANSITION and name[1]:
                slots[name] = len(given)
                given.append((self.values[slot], self.declared[slot].type))
        values = [value for value, _ in given]
        types = tuple(type_of_record(v) if t == RECORD and v is not None else t for v, t in given)
        answer = StatementOutcome(0, [], None)
        corrections = self.program.body.given.corrections
        for node in self.call_stack.context.services.parsed(text):
            for_cursor = reader.needs_cursor(node)
            source = Source(
                text[node.pos - 1 : node.end],
                node,
                param_types=types,
                kinds=("dynamic", *types),
                for_cursor=for_cursor,
            )
            if (
                slots
                or corrections < ALL_CORRECTIONS
                or not isinstance(node, PLANNED)
                or any(isinstance(n, ast.Param) and n.index > len(given) for n in nodes_in(node))
            ):
                # Other statements share the node's plan cache.
                source.variables = Variables(slots, len(sql.using), corrections=corrections)
            if isinstance(node, PLANNED):
                answer = self._run(self.call_stack.plan(source), values, 0)
            else:
                answer = self._utility(source, values)
        return answer

    # --- variables

    def variable(self, slot: int) -> pl.Variable:
        """Return a variable's declaration."""
        return cast(pl.Routine, self.program.body.code).variables[slot]

    def assign(self, place: pl.Place, value: Datum, type_: SqlType, domain_id: int = 0) -> None:
        """Assign a value of this type and domain to a variable or to one of its fields."""
        slot = place.slot
        if place.field:
            self._assign_field(place, value, type_, domain_id)
            return
        if value is None and self.variable(slot).not_null:
            message = (
                f'null value cannot be assigned to variable "{self.variable(slot).name}" declared NOT NULL'
            )
            raise sql_error(SqlState.NULL_VALUE_NOT_ALLOWED, message)
        self.values[slot] = self.call_stack.convert(value, type_, self.declared[slot], domain_id)

    def _assign_field(self, place: pl.Place, value: Datum, type_: SqlType, domain_id: int) -> None:
        row = self.values[place.slot]
        rows = self.declared[place.slot].type
        name = self.variable(place.slot).name
        if row is None and rows == RECORD:
            raise not_assigned(name)

        def find(st: BindContext) -> tuple[type[Record], int, DeclaredType]:
            use_type(st.catalog, rows.oid)
            now = self._type_now(place.slot)
            made = class_of(fields_of(st.catalog, now))
            if place.field not in made.names:
                raise sql_error(SqlState.UNDEFINED_COLUMN, f'record "{name}" has no field "{place.field}"')
            at = made.names.index(place.field)
            return made, at, declared_fields(st.catalog, now)[at]

        made, at, declared = self.call_stack.cached((rows, type(row), place.field), find)
        changed = with_field(made, at, row, self.call_stack.convert(value, type_, declared, domain_id))
        if self.declared[place.slot].domain_id:
            changed = self.call_stack.convert(changed, rows, self.declared[place.slot])
        self.values[place.slot] = changed

    def assign_row(self, places: Sequence[pl.Place], row: Sequence[Datum] | None, made: type[Record]) -> None:
        """Assign a result row to the targets of INTO, or NULLs if `row` is None.

        A single row-typed target gets the whole row. Otherwise each target gets one column, in order.
        """
        first = places[0]
        if len(places) == 1 and not first.field and self.declared[first.slot].type.kind == ValueKind.RECORD:
            self.assign(first, self._missing_row(first.slot, made) if row is None else made(row), RECORD)
            return
        for at, place in enumerate(places):
            if row is None or at >= len(row):
                self.assign(place, None, UNKNOWN)
            else:
                self.assign(place, row[at], made.types[at], made.domain_at(at))

    def _missing_row(self, slot: int, made: type[Record]) -> Record:
        """Return the NULLs that a row variable gets if there is no row, whatever the domains of its fields allow."""
        rows = self.declared[slot].type

        def find(st: BindContext) -> type[Record]:
            use_type(st.catalog, rows.oid)
            domain_ids = [field.domain_id for field in declared_fields(st.catalog, rows)]
            return class_of(fields_of(st.catalog, rows), domain_ids)

        if rows.category == "C":
            made = self.call_stack.cached((rows, "missing row"), find)
        return made([None] * len(made.types))

    def set_found(self, found: bool) -> None:
        """Set the variable FOUND."""
        self.values[self.program.body.given.numbered] = found

    # --- results

    def must_fit(self, types: Sequence[SqlType], message: str) -> None:
        """Raise 42804 unless rows of these types match the function's result type."""
        result = self.program.result.type
        wanted = (
            [t for _, t in fields_of(self.call_stack.catalog(), result)]
            if result.kind == ValueKind.RECORD
            else [result]
        )
        if result != RECORD and [t.oid for t in types] != [t.oid for t in wanted]:
            detail = (
                f"The returned types are ({', '.join(map(str, types))}), not ({', '.join(map(str, wanted))})."
            )
            raise sql_error(SqlState.DATATYPE_MISMATCH, message, detail=detail)

    def must_have_width(self, count: int) -> None:
        """Raise 42804 unless the function's result rows have `count` fields."""
        if len(fields_of(self.call_stack.catalog(), self.program.result.type)) not in (0, count):
            raise sql_error(
                SqlState.DATATYPE_MISMATCH, "function return row and query-specified return row do not match"
            )

    def null_result_row(self) -> Datum:
        """Return what RETURN NEXT makes of NULL, which for a composite result is a row of NULLs."""
        fields = fields_of(self.call_stack.catalog(), self.program.result.type)
        return class_of(fields)([None] * len(fields)) if fields else None

    def result(self, value: Datum, type_: SqlType, domain_id: int = 0) -> Datum:
        """Convert a value of this type and domain to the function's result type."""
        row = self.call_stack.convert(value, type_, self.program.result, domain_id)
        outputs = self.program.function.outputs
        if row is not None and len(outputs) > 1:
            given = type(value) if isinstance(value, Record) else Record
            for at, (output, field, field_type) in enumerate(
                zip(outputs, row, field_types(row), strict=True)
            ):
                if output.domain_id:
                    target = DeclaredType(field_type, output.domain_id)
                    self.call_stack.convert(field, field_type, target, given.domain_at(at))
        return row

    def result_of_row(self, row: Sequence[Datum], made: type[Record], *, is_one_column: bool) -> Datum:
        """Convert a query's row, or else its only column, to the function's result type."""
        return (
            self.result(row[0], made.types[0], made.domain_at(0))
            if is_one_column
            else self.result(made(row), RECORD)
        )


def _counted_as_volatile(evaluate: Evaluator, row: Row, values: Sequence[Datum], env: EvalContext) -> Row:
    env.volatile_count += 1
    return evaluate(row, values, env)


def run_sql_function(frame: Activation, statements: list[pl.Sql]) -> Datum:
    """Run the statements of a LANGUAGE SQL function, and return the first row of the last one, or all for SETOF."""
    function = frame.program.function
    result = frame.program.result.type
    for sql in statements if result == VOID else statements[:-1]:
        frame.query(sql)
    if result == VOID:
        return [] if function.returns_set else None
    _, rows, made, *_ = (
        frame.query(statements[-1], 0 if function.returns_set else 1)
        if statements
        else StatementOutcome(0, [], None)
    )
    types = None if made is None else made.types
    whole = frame.call_stack.cached((made, result), lambda st: gives_whole_result(st.catalog, types, result))
    assert made is not None
    values = frame.new_result()
    for row in rows if function.returns_set else islice(rows, 1):
        frame.call_stack.step()
        if (
            whole
            and made.types[0].oid == RECORD.oid
            and result.kind == ValueKind.RECORD
            and row[0] is not None
        ):
            frame.must_have_width(len(row[0]))
        values.append((frame.result_of_row(row, made, is_one_column=whole),))
    return values if function.returns_set else values[0][0] if values else None
