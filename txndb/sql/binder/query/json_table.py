"""Binds JSON_TABLE as a function scan that evaluates all paths, and a projection for DEFAULT clauses and domains."""

from __future__ import annotations

from functools import partial
from json.encoder import encode_basestring
from typing import cast

from msgspec.structs import replace

from txndb.exceptions import FeatureNotSupportedError, SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.binder.scalar.functions import CATALOG_ROWS
from txndb.sql.binder.scalar.json_queries import (
    bind_passing,
    has_constrained_text,
    query_function,
    with_behaviors,
)
from txndb.sql.binder.scalar.json_syntax import (
    Clauses,
    Target,
    arguments_of,
    bind_document,
    bind_target,
    clauses_in,
    refuse_aggregate_clauses,
    word_of,
)
from txndb.sql.binder.scalar.revisions import reads_zone_names, with_bound_semantics
from txndb.sql.binder.scalar.srf import join_function_scan
from txndb.sql.binder.scope import BindsExprs
from txndb.sql.functions.json_queries import QueryFunction, TableLevel, table_rows
from txndb.sql.parse import ast
from txndb.sql.plan.expr import Call, Case, Col, Const, Expr, IsTest
from txndb.sql.plan.logical import FunctionScan, Logical, Project, ValuesRows
from txndb.sql.types.core import BOOL, INT4, JSON, JSONB, RECORD, TEXT
from txndb.sql.types.json.pathtext import canonical


def is_json_table(item: ast.FunctionRef) -> bool:
    has_columns = isinstance(item.call, ast.FunctionCall) and "COLUMNS" in clauses_in(item.call.args)
    return has_columns and not (item.more_calls or item.ordinality or item.definitions)


def bind_json_table(binder: BindsExprs, call: ast.FunctionCall) -> Logical:
    st = binder.st
    refuse_aggregate_clauses(call)
    clauses = clauses_in(call.args)
    document, path = arguments_of(call, 2)
    if not isinstance(path, ast.Literal) or path.kind != "string":
        raise FeatureNotSupportedError(
            "only string constants are supported in JSON_TABLE path specification", position=path.pos
        )
    on_error = word_of(clauses, "ON ERROR", "EMPTY ARRAY")
    if on_error not in ("EMPTY ARRAY", "ERROR"):
        raise sql_error(SqlState.SYNTAX_ERROR, "invalid ON ERROR behavior", position=clauses["ON ERROR"].pos)
    table = _Columns(binder, call, raises_on_error=on_error == "ERROR")
    level = table.add_level(clauses | {"PATH": ast.JsonClause("PATH", str(path.value), pos=path.pos)})
    passing, values = bind_passing(binder, clauses)
    # Calls are equal if their names and arguments are, so the first argument tells this table from others.
    label = Const(TEXT, f"{level.path} {table.cells[0].id}")
    args = (label, bind_document(binder, document, JSONB), *values)
    evaluate = with_bound_semantics(st, partial(table_rows, level, passing))
    rows = Call(RECORD, "json_table", args, evaluate, None, False, "s", "session")
    plan: Logical = FunctionScan(tuple(table.cells), CATALOG_ROWS, (rows,))
    if binder.applies:  # Subqueries in the arguments run first.
        plan = join_function_scan(st, binder.take_applies(ValuesRows((), ((),))), cast(FunctionScan, plan))
    return Project(tuple(table.outputs), plan, tuple(table.values))


def _path(clause: ast.JsonClause) -> str:
    try:
        return canonical(clause.word)
    except SqlError as error:
        error.position = clause.pos
        raise


def _function_name(target: Target, clauses: Clauses) -> str:
    """Return the function that a column behaves as."""
    if "EXISTS" in clauses:
        return "json_exists"
    type_ = target.type
    is_structured = type_.oid in (JSON.oid, JSONB.oid) or type_.element or type_.category == "C"
    return "json_query" if is_structured or clauses.keys() & {"FORMAT", "WRAPPER", "QUOTES"} else "json_value"


class _Columns:
    """Collects the columns of all levels of one JSON_TABLE."""

    def __init__(self, binder: BindsExprs, call: ast.FunctionCall, *, raises_on_error: bool) -> None:
        self.cells: list[Col] = []
        """The columns of the scan, which are an outcome and a value for each output column."""
        self.outputs: list[Col] = []
        self.values: list[Expr] = []
        self._binder = binder
        self._reads_zone_names = partial(reads_zone_names, binder.st, call)
        self._raises_on_error = raises_on_error
        self._names: set[str] = set()

    def add_level(self, clauses: Clauses) -> TableLevel:
        if "AS" in clauses:
            self._claim(clauses["AS"].word, clauses["AS"].pos)
        listed = cast("tuple[ast.JsonColumn, ...]", clauses["COLUMNS"].args)
        for second in [column for column in listed if column.name and column.type is None][1:]:
            raise sql_error(
                SqlState.SYNTAX_ERROR, "only one FOR ORDINALITY column is allowed", position=second.pos
            )
        columns = tuple(self._add_column(column) for column in listed if column.name)
        nested = tuple(self.add_level(clauses_in(column.clauses)) for column in listed if not column.name)
        path = _path(clauses["PATH"])
        return TableLevel(path, columns, nested, self._raises_on_error, self._reads_zone_names(path))

    def _claim(self, name: str, position: int) -> None:
        if name in self._names:
            message = f"duplicate JSON_TABLE column or path name: {name}"
            raise sql_error(SqlState.DUPLICATE_ALIAS, message, position=position)
        self._names.add(name)

    def _add_column(self, column: ast.JsonColumn) -> tuple[QueryFunction, str] | None:
        st = self._binder.st
        self._claim(column.name, column.pos)
        clauses = clauses_in(column.clauses)
        target = (
            Target(INT4) if column.type is None else bind_target(st, column.type, word_of(clauses, "FORMAT"))
        )
        outcome = st.new_col(INT4, "outcome")
        cell = st.new_col(target.type, column.name)
        self.cells += (outcome, cell)
        self.outputs.append(st.new_col(target.type, column.name))
        st.domains[self.outputs[-1].id] = target.domain_id
        if column.type is None:
            self.values.append(cell)
            return None
        function = query_function(_function_name(target, clauses), target, clauses)
        function = replace(function, keeps_json_text=has_constrained_text(self._binder, target))
        value = with_behaviors(self._binder, function, clauses, target.domain_id, outcome, cell)
        if target.domain_id:  # A row of another nested path has no value for the domain to check.
            value = Case(cell.type, ((IsTest(BOOL, outcome, "NULL", True), value),), Const(cell.type, None))
        self.values.append(value)
        path = _path(clauses["PATH"]) if "PATH" in clauses else f"$.{encode_basestring(column.name)}"
        return replace(function, reads_zone_names=self._reads_zone_names(path)), path
