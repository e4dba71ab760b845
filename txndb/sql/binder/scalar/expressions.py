"""Binds expressions: names to columns, operators and functions to overloads, literals to typed values.

    SELECT a + (SELECT b FROM u) FROM t
    => Project(Apply(Scan(t), Project(Scan(u), b), "scalar" as s), a + s)

A subquery becomes a column of an `Apply`, which the caller places with `ExprBinder.take_applies`. Aggregates become
`Aggregate` nodes where they are allowed, and are rejected elsewhere.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import takewhile
from typing import Any, Protocol

import msgspec
from msgspec.structs import replace

from txndb.exceptions import FeatureNotSupportedError, SqlError, TxndbError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.releases.versions import Since
from txndb.sql.binder.scalar import functions as fns
from txndb.sql.binder.scalar import json_constructors, json_queries, json_syntax
from txndb.sql.binder.scalar.calls import bind_routine
from txndb.sql.binder.scalar.coerce import (
    coerce,
    coerce_explicitly,
    common_type,
    resolve_type_name,
    retyped,
    type_display,
    unify,
)
from txndb.sql.binder.scalar.collations import (
    bind_collate,
    collated,
    in_pattern_order,
    sorted_value,
    with_derived_collation,
)
from txndb.sql.binder.scalar.corrections import as_defined
from txndb.sql.binder.scalar.domains import constrained, domain_of, find_domain, meets
from txndb.sql.binder.scalar.fields import (
    all_fields,
    field_null_test,
    named_field,
    row_null_test,
    type_of_row,
)
from txndb.sql.binder.scalar.functions import by_position
from txndb.sql.binder.scalar.homes import REGION_IN_SCOPE
from txndb.sql.binder.scalar.hypothetical import HYPOTHETICAL, as_counts
from txndb.sql.binder.scalar.inline_subqueries import inlined
from txndb.sql.binder.scalar.overloads import visible_functions
from txndb.sql.binder.scalar.row_keys import bind_row_key
from txndb.sql.binder.scalar.row_subqueries import RowQuery, equality_key
from txndb.sql.binder.scalar.spelling import column_hint
from txndb.sql.binder.scalar.srf import call_of
from txndb.sql.binder.scalar.subqueries import (
    belongs_to_outer_query,
    guard_subqueries,
    outer_aggregate,
    with_applies,
)
from txndb.sql.binder.scalar.subscripts import bind_access, root_of, with_part
from txndb.sql.binder.scalar.user_aggregates import as_aggregate
from txndb.sql.binder.scalar.void_params import without_void_params
from txndb.sql.binder.scalar.windows import Windows, bind_call
from txndb.sql.binder.scope import BindContext, Scope, Subquery
from txndb.sql.bridge import popped, yield_point
from txndb.sql.catalog.regions import REGION_COLUMN
from txndb.sql.catalog.rowtypes import fields_of
from txndb.sql.functions.arrays import accumulated
from txndb.sql.functions.comparison import PATTERN_SYMBOLS
from txndb.sql.functions.hstore import POPULATING
from txndb.sql.functions.refused import REFUSED
from txndb.sql.functions.registry import ORDERED_SETS, SPECIAL_FORMS, WINDOW_FUNCTIONS
from txndb.sql.large_values import paced
from txndb.sql.parse import ast
from txndb.sql.parse.ast.routines import WithPart
from txndb.sql.parse.column_names import first_operand
from txndb.sql.parse.walk import nodes_in
from txndb.sql.plan.expr import (
    And,
    Call,
    Case,
    Coalesce,
    Col,
    Const,
    Expr,
    Grouping,
    InSet,
    IsDistinct,
    IsTest,
    Let,
    MakeArray,
    MinMax,
    Not,
    Operand,
    Or,
    Param,
    Quantified,
    SetCall,
    Untyped,
    is_volatile,
    transform,
)
from txndb.sql.plan.logical import ApplyKind, Logical, Project, SortItem
from txndb.sql.types.casts import Coercion
from txndb.sql.types.core import (
    BOOL,
    CIDR,
    CITEXT,
    INET,
    INT2VECTOR,
    INT4,
    OIDVECTOR,
    RECORD,
    ROW_TYPES,
    TEXT,
    UNKNOWN,
    SqlType,
    array_of,
    element_of,
    row_type,
)
from txndb.sql.types.corrections import Correction
from txndb.sql.types.ordering import compares, group_key
from txndb.sql.types.representations import ValueKind

MERGE_ACTION = "\0merge action"
"""The name of the column that MERGE_ACTION() reads. SQL cannot spell it."""

BindQuery = Callable[[ast.Query, Scope], tuple[Logical, list[str]]]


class BindsQueries(Protocol):
    """The interface of `queries.QueryBinder` for the modules that it imports, which avoids an import cycle."""

    st: BindContext

    def bind_query(self, query: ast.Query, scope: Scope) -> tuple[Logical, list[str]]: ...
    def bind_operand(self, body: ast.QueryBody, scope: Scope) -> tuple[Logical, list[str]]: ...
    def coerce_unknown_outputs(self, plan: Logical, types: list[SqlType]) -> Logical: ...
    def retype(self, plan: Logical, types: list[SqlType]) -> Logical: ...
    def exprs(self, scope: Scope, clause: str, *, aggregates: bool = False) -> ExprBinder: ...


def no_rows(query: ast.Query, scope: Scope) -> tuple[Logical, list[str]]:
    raise FeatureNotSupportedError("cannot use subquery in this expression")


class ExprBinder:
    """Binds expressions in one scope. `clause` names the place for error messages ("WHERE")."""

    def __init__(
        self,
        statement: BindContext,
        scope: Scope,
        bind_query: BindQuery,
        *,
        clause: str = "",
        aggregates: bool = False,
    ) -> None:
        self.st = statement
        self.scope = scope
        self.bind_query = bind_query
        self.clause = clause
        self.aggregates_allowed = aggregates
        self.applies: list[Subquery] = []
        """The subqueries bound so far that are not yet in a plan. `take_applies` adds an `Apply` operator for each."""
        self.for_subqueries: dict[Col, Expr] = {}
        """Aggregates that are written in a subquery but belong to this query, because they use only its columns.

        Each is keyed by the column through which the subquery receives the aggregate's result.
        """
        self.bound_keys: dict[ast.Expr, tuple[ast.Expr, Expr]] = {}
        """The GROUP BY keys that contain subqueries, with their syntax and value. Two bindings would not be equal."""
        self.direct: list[Expr] = []
        """The direct arguments of WITHIN GROUP calls, such as the 0.5 of `percentile_cont(0.5)`.

        They are computed for each row, and must be constant within a group.
        """
        self.positions: dict[int, int] = {}
        """Maps a column id to where the SQL text first mentions the column, so that GROUP BY errors can point there."""
        self.windows: Windows | None = None
        """The named windows, or None where window functions are not allowed."""
        self.sets_allowed = False
        self._conditional = ""
        """The keyword of the innermost CASE or COALESCE whose parts are being bound."""
        """Whether a call may return a set."""
        self._inside_aggregate = False
        self._owns_aggregates = False
        """Whether the aggregates that are being bound belong to this query, whatever columns they read."""
        self._inside_window = False

    @property
    def _place(self) -> str:
        return self.clause or "this context"

    # --- entry points

    def bind(self, node: ast.Expr) -> Expr:
        """Bind one expression; a literal of unknown type stays unknown."""
        yield_point()
        st = self.st
        if self.bound_keys and node in self.bound_keys and not self._inside_aggregate:
            key, value = self.bound_keys[node]
            if key.pos != node.pos and (resolver := st.resolving(node)):
                resolver.duplicates[node.pos] = key
            return value
        outer = st.used_extension
        st.used_extension = ""
        handler = _HANDLERS.get(type(node))
        if handler is None:
            raise FeatureNotSupportedError(
                f"{type(node).__name__} expressions are not supported", position=node.pos
            )
        enclosing = st.expression
        st.expression = node
        try:
            bound = with_derived_collation(st, handler(self, node))
        except TxndbError as error:
            if not error.position:
                error.position = node.pos
            raise
        finally:
            st.expression = enclosing
        if st.used_extension or (isinstance(node, ast.Qualifiable) and node.schema):
            fns.note_member(st, node)
            if isinstance(bound, Call) and bound.name in POPULATING:
                bound = self.in_domain(bound, 0)
        st.used_extension = outer
        return bound

    def bind_as(self, node: ast.Expr, target: SqlType, context: Coercion = Coercion.IMPLICIT) -> Expr:
        """Bind an expression and coerce it to `target`, using only the casts that `context` allows."""
        return coerce(self.st, self.bind(node), target, context, position=node.pos)

    def bind_known(self, node: ast.Expr) -> Expr:
        """Bind an expression. An unknown type becomes text, as in PostgreSQL's target lists."""
        bound = self.bind(node)
        return coerce(self.st, bound, TEXT, Coercion.IMPLICIT) if bound.type.oid == UNKNOWN.oid else bound

    def bind_condition(self, node: ast.Expr, what: str) -> Expr:
        """Bind a boolean expression. Raise 42804 for another type."""
        bound = self.bind(node)
        if bound.type.oid == UNKNOWN.oid:
            return coerce(self.st, bound, BOOL, Coercion.IMPLICIT, position=node.pos)
        if bound.type.oid != BOOL.oid:
            raise sql_error(
                SqlState.DATATYPE_MISMATCH,
                f"argument of {what} must be type boolean, not type {type_display(bound.type)}",
                position=node.pos,
            )
        return bound

    def sort_keys(self, keys: Sequence[ast.SortKey]) -> tuple[tuple[Expr, bool, bool], ...]:
        """Bind the keys of an ORDER BY inside an expression as (key, descending, NULLs first)."""
        items = [sort_item(self, key) for key in keys]
        return tuple((item.expr, item.descending, item.nulls_first) for item in items)

    def take_applies(self, plan: Logical) -> Logical:
        """Put an `Apply` over `plan` for each subquery bound so far."""
        plan = with_applies(self.st, plan, self.applies)
        self.applies = []
        return plan

    # --- names

    def _column(self, node: ast.ColumnRef) -> Expr:
        self.st.names_xmin |= node.parts[-1] == "xmin"
        try:
            return self._named_value(node)
        except SqlError as error:
            if error.code == SqlState.UNDEFINED_COLUMN and (key := bind_row_key(self.st, self.scope, node)):
                return key
            if error.code == SqlState.UNDEFINED_COLUMN and node.parts[-1] == REGION_COLUMN:
                return self._region(node, error)
            return self._computed_field(error, replace(node, parts=node.parts[:-1]), node.parts[-1], node.pos)

    def _region(self, node: ast.ColumnRef, undefined: SqlError) -> Expr:
        """Bind `txndb_region`. Raise `undefined` if no regional table is in scope."""
        parts = (*node.parts[:-1], REGION_IN_SCOPE)
        found = next(filter(None, (scope.lookup(parts) for scope in self.scope.enclosing_scopes())), [])
        if not found:
            raise undefined
        if len(found) > 1:
            message = f'column reference "{REGION_COLUMN}" is ambiguous'
            raise sql_error(SqlState.AMBIGUOUS_COLUMN, message, position=node.pos)
        if self.st.resolver is not None:
            message = f"a stored definition cannot use {REGION_COLUMN}"
            raise sql_error(SqlState.FEATURE_NOT_SUPPORTED, message, position=node.pos)
        return self._named_value(replace(node, parts=parts))

    def _computed_field(self, error: SqlError, row: ast.Expr, name: str, position: int) -> Expr:
        """Bind `row.name` as `name(row)` when there is no such field. Raise `error` if there is no such function."""
        functions = (
            visible_functions(self.st, (name,))
            if error.code == SqlState.UNDEFINED_COLUMN and row != ast.ColumnRef(())
            else []
        )
        if not any(f.inputs and f.inputs[0].type_oid >= ROW_TYPES for _, f in functions):
            raise error
        return self.bind(ast.FunctionCall((name,), (row,), pos=position))

    def _named_value(self, node: ast.ColumnRef) -> Expr:
        found: Expr
        if self.st.variables is not None and node.pos:  # a stored definition sees no variables
            found = self.st.variables.resolve(
                self.st, node, partial(resolve_column, self.st, self.scope, node)
            )
        else:
            found = resolve_column(self.st, self.scope, node)
        if isinstance(found, Col):
            self.positions.setdefault(found.id, node.pos)
        return found

    def _star_value(self, node: ast.Star) -> Expr:
        """Bind `t.*` as one row value where it is not expanded into columns, as in `row_to_json(t.*)`."""
        table = node.qualifier[-1] if node.qualifier else ""
        found = whole_row(self.st, self.scope, table, node)
        if found is None:
            raise sql_error(
                SqlState.UNDEFINED_TABLE, f'missing FROM-clause entry for table "{table}"', position=node.pos
            )
        return found

    def _field(self, node: ast.FieldSelect) -> Expr:
        """Bind the field access `(x).a`: the column `x.a` if `x` names a table, or else a field of the row
        value `x`.
        """
        base = node.base
        if isinstance(base, ast.ColumnRef) and len(base.parts) == 1 and not self.scope.lookup(base.parts):
            try:
                found = resolve_column(
                    self.st, self.scope, ast.ColumnRef((*base.parts, node.field), pos=base.pos)
                )
                if resolver := self.st.resolving(node):
                    resolver.values[node.pos] = resolver.values[base.pos]
                return found
            except TxndbError as error:
                if error.code != SqlState.UNDEFINED_TABLE:
                    raise
        row = self.bind(base)
        if resolver := self.st.resolving(node):
            resolver.row_types[node.pos] = row.type
        try:
            return named_field(self.st, row, node.field, base.pos)
        except SqlError as error:
            return self._computed_field(error, base, node.field, node.pos)

    def _with_part(self, node: WithPart) -> Expr:
        old = self.bind(root_of(node.target))
        return with_part(self, node.target, old, partial(coerce_explicitly, self.st, self.bind(node.value)))

    def in_domain(self, value: Expr, domain_id: int, field_domain_ids: Sequence[int] = ()) -> Expr:
        """Wrap a value in the checks of a domain, and of the domains of its fields."""
        return constrained(
            self.st,
            value,
            domain_id,
            lambda scope: ExprBinder(self.st, scope, self.bind_query),
            field_domain_ids,
        )

    def meets_domain(self, value: Expr, domain_id: int) -> Expr:
        """Return the condition that a value meets the constraints of a domain."""
        return meets(self.st, value, domain_id, lambda scope: ExprBinder(self.st, scope, self.bind_query))

    def _lazily(self, bind: Callable[[], Expr]) -> Expr:
        """Bind a CASE, COALESCE, AND or OR by calling `bind`, so that subqueries in branches not taken have
        no effect.
        """
        st = self.st
        first = len(self.applies)
        before = st.calls
        st.calls = False
        made = bind()
        made = inlined(st, self.applies, made, first) if st.calls else guard_subqueries(self, made, first)
        st.calls |= before
        return made

    def under_filter(self, node: ast.FunctionCall, bind: Callable[[], Sequence[Expr]]) -> list[Expr]:
        """Bind parts of an aggregate by calling `bind`, so that their subqueries have no effect for the rows that its
        FILTER drops.
        """
        if node.filter is None:
            return list(bind())
        return list(self._lazily(lambda: MakeArray(RECORD, tuple(bind()))).children())

    # --- operators

    def _unary(self, node: ast.Unary) -> Expr:
        if node.op == "-" and isinstance(node.arg, ast.Literal):
            negated = fns.negative_literal(node.arg)
            if negated is not None:
                return negated
        return self.operator(node.op, None, self.bind(node.arg), node.pos)

    def _binary(self, node: ast.Binary) -> Expr:
        if node.op == "OVERLAPS":
            return self._overlaps(node)
        if isinstance(node.left, ast.RowExpr) and isinstance(node.right, ast.RowExpr):
            return self._row_comparison(node.op, node.left, node.right, node.pos)
        if isinstance(node.left, ast.RowExpr) and isinstance(node.right, ast.ScalarSubquery):
            pairs = RowQuery(self, self.values_of(node.left), node.right.query, node.pos).single()
            return self._compared(node.op, pairs, node.pos)
        left = self._operand(node, self.bind(node.left))
        right = self._operand(node, self.bind(node.right))
        return as_defined(self.st, node, self.operator(node.op, left, right, node.pos))

    def _operand(self, node: ast.Binary | ast.QuantifiedArray, value: Expr) -> Expr:
        """Return an operand, as text if it is citext under a pattern operator of an older definition."""
        element = value.type.element
        if (
            node.op in PATTERN_SYMBOLS
            and CITEXT.oid in (value.type.oid, element)
            and not self.st.corrects(node, Correction.EXPRESSIONS)
        ):
            return coerce(self.st, value, array_of(TEXT) if element else TEXT, Coercion.IMPLICIT)
        return value

    def _overlaps(self, node: ast.Binary) -> Expr:
        args: list[Expr] = []
        for side, word in ((node.left, "left"), (node.right, "right")):
            if not isinstance(side, ast.RowExpr) or len(side.items) != 2:
                message = f"wrong number of parameters on {word} side of OVERLAPS expression"
                raise sql_error(SqlState.SYNTAX_ERROR, message, position=side.pos)
            args += [self.bind(item) for item in side.items]
        return self.function("overlaps", args, node.pos)

    def operator(self, name: str, left: Expr | None, right: Expr, position: int = 0) -> Expr:
        """Resolve an operator over bound arguments."""
        try:
            return fns.make_operator(self.st, name, left, right)
        except TxndbError as error:
            error.position = error.position or position
            raise

    def _row_comparison(self, op: str, left: ast.RowExpr, right: ast.RowExpr, position: int) -> Expr:
        ours = self.values_of(left)
        theirs = self.values_of(right)
        if len(ours) != len(theirs):
            raise sql_error(
                SqlState.SYNTAX_ERROR, "unequal number of entries in row expressions", position=position
            )
        return self._compared(op, list(zip(ours, theirs, strict=True)), position)

    def values_of(self, row: ast.RowExpr) -> list[Expr]:
        """Bind the items of a row, with stars expanded."""
        values: list[Expr] = []
        for item in row.items:
            columns = self.expand_star(item)
            values += [self.bind(item)] if columns is None else [value for _, value in columns]
        return values

    def expand_star(self, node: ast.Expr) -> list[tuple[str, Expr]] | None:
        """Return the columns that `*`, `t.*` or `(row).*` stands for, and None for any other expression."""
        st = self.st
        resolver = self.st.resolving(node)
        if isinstance(node, ast.FieldSelect) and node.field == "*":
            row = self.bind(node.base)
            if not row.type.fields and row.type.category != "C":
                raise sql_error(
                    SqlState.WRONG_OBJECT_TYPE,
                    f"type {type_display(row.type)} is not composite",
                    position=node.base.pos,
                )
            if resolver:
                resolver.row_types[node.pos] = row.type
            return all_fields(st, row)
        if not isinstance(node, ast.Star):
            return None
        chain: list[Scope] = []
        if node.qualifier:
            table = node.qualifier[-1]
            chain = list(takewhile(lambda scope: not scope.has_table(table), self.scope.enclosing_scopes()))
            found = chain[-1].parent if chain else self.scope
            if found is None or (node.qualifier[1:] and not st.has_schema(node.qualifier[-2])):
                raise sql_error(
                    SqlState.UNDEFINED_TABLE,
                    f'missing FROM-clause entry for table "{table}"',
                    position=node.pos,
                )
            columns = found.listed(found.table_key(node.qualifier))
        elif self.scope.tables:
            columns = [column for column in self.scope.columns if column.starred]
        else:
            raise sql_error(
                SqlState.SYNTAX_ERROR, "SELECT * with no tables specified is not valid", position=node.pos
            )
        if resolver:
            resolver.stars[node.pos] = list(columns)
        return [(column.name, _through(st, chain, column.read())) for column in columns]

    def _compared(self, op: str, pairs: list[tuple[Expr, Expr]], position: int) -> Expr:
        if not pairs:
            raise FeatureNotSupportedError("cannot compare rows of zero length", position=position)
        if op in ("=", "<>"):
            parts = tuple(self.operator(op, a, b, position) for a, b in pairs)
            if len(parts) == 1:
                return parts[0]
            return And(BOOL, parts) if op == "=" else Or(BOOL, parts)
        if op not in ("<", "<=", ">", ">="):
            raise FeatureNotSupportedError(f"operator {op} on rows is not supported", position=position)
        result = self.operator(op, *pairs[-1], position)
        strict = op[0]
        for a, b in reversed(pairs[:-1]):
            equal = self.operator("=", a, b, position)
            result = Or(BOOL, (self.operator(strict, a, b, position), And(BOOL, (equal, result))))
        return result

    def _bool_op(self, node: ast.BoolOp) -> Expr:
        args = (self.bind_condition(a, node.op) for a in node.args)
        if node.op == "AND" and self.clause in ("WHERE", "JOIN conditions"):
            return And(BOOL, tuple(args))  # the planner puts the other conditions before the subqueries
        return self._lazily(lambda: (And if node.op == "AND" else Or)(BOOL, tuple(args)))

    def _not(self, node: ast.Not) -> Expr:
        return Not(BOOL, self.bind_condition(node.arg, "NOT"))

    def _is_test(self, node: ast.IsTest) -> Expr:
        if node.test != "NULL":
            arg = self.bind_condition(node.arg, f"IS {'NOT ' if node.negated else ''}{node.test}")
            return IsTest(BOOL, arg, node.test, node.negated)
        if isinstance(node.arg, ast.RowExpr) and node.arg.items:
            parts = tuple(field_null_test(self.st, node, value) for value in self.values_of(node.arg))
            return And(BOOL, parts) if len(parts) > 1 else parts[0] if parts else Const(BOOL, True)
        bound = self.bind(node.arg)
        fields = row_fields(bound) if isinstance(node.arg, ast.ColumnRef | ast.Star) else ()
        if fields:
            tests = tuple(IsTest(BOOL, f, "NULL", node.negated) for f in fields)
            return And(BOOL, tests) if len(tests) > 1 else tests[0]
        if bound.type.kind == ValueKind.RECORD:
            return row_null_test(bound, node.negated)
        return IsTest(BOOL, bound, "NULL", node.negated)

    def _is_distinct(self, node: ast.IsDistinct) -> Expr:
        left = node.left
        right = node.right
        if isinstance(left, ast.RowExpr) and isinstance(right, ast.RowExpr):
            equal = self._row_comparison("=", left, right, node.pos)
        else:
            sides = self.bind(left), self.bind(right)
            for value, other in zip(sides, (right, left), strict=True):
                if other == ast.Literal("null", None) and not compares(value.type):
                    return IsTest(BOOL, value, "NULL", not node.negated)
            equal = self.operator("=", *sides, node.pos)
        parts = equal.args if isinstance(equal, And) else (equal,)
        tests = tuple(IsDistinct(BOOL, part, node.negated) for part in parts if isinstance(part, Call))
        if len(tests) == 1:
            return tests[0]
        return And(BOOL, tests) if node.negated else Or(BOOL, tests)

    def _like(self, node: ast.Like) -> Expr:
        arg = self.bind(node.arg)
        pattern = self.bind(node.pattern)
        if node.kind == "SIMILAR TO":
            escape = self.bind(node.escape) if node.escape else None
            args = [pattern] if escape is None else [pattern, escape]
            converted = with_derived_collation(self.st, self.function("similar_to_escape", args, node.pos))
            return self.operator("!~" if node.negated else "~", arg, converted, node.pos)
        if node.escape is not None:
            escaped = self.function("like_escape", [pattern, self.bind(node.escape)], node.pos)
            pattern = with_derived_collation(self.st, escaped)
        op = ("!" if node.negated else "") + ("~~" if node.kind == "LIKE" else "~~*")
        return self.operator(op, arg, pattern, node.pos)

    def _between(self, node: ast.Between) -> Expr:
        has_rows = any(_compares_fields(node.arg, bound) for bound in (node.low, node.high))
        if has_rows and self.st.corrects(node, Correction.ROWS_AND_XML):
            ranges = [self._row_range(node, node.low, node.high)]
            if node.symmetric:
                ranges.append(self._row_range(node, node.high, node.low))
        else:
            arg, low, high = map(self.bind, (node.arg, node.low, node.high))
            ranges = [self._range(arg, low, high, node.pos)]
            if node.symmetric:
                ranges.append(self._range(arg, high, low, node.pos))
        inside = Or(BOOL, tuple(ranges)) if node.symmetric else ranges[0]
        return Not(BOOL, inside) if node.negated else inside

    def _row_range(self, node: ast.Between, low: ast.Expr, high: ast.Expr) -> Expr:
        comparisons = (
            self._binary(ast.Binary(op, node.arg, bound, pos=node.pos))
            if _compares_fields(node.arg, bound)
            else self.operator(op, self.bind(node.arg), self.bind(bound), node.pos)
            for op, bound in ((">=", low), ("<=", high))
        )
        return And(BOOL, tuple(comparisons))

    def _range(self, arg: Expr, low: Expr, high: Expr, position: int) -> Expr:
        first = self.operator(">=", arg, low, position)
        return And(
            BOOL, (first, self.operator("<=", retyped(self.st, arg), retyped(self.st, high), position))
        )

    def _in_list(self, node: ast.InList) -> Expr:
        if isinstance(node.arg, ast.RowExpr):
            return self._row_in_list(node, node.arg)
        arg = self.bind(node.arg)
        items = [self.bind(item) for item in node.items]
        plain, others = fns.in_list(self.st, arg, items)
        parts = plain + tuple(self.operator("=", arg, item, node.pos) for item in others)
        test = parts[0] if len(parts) == 1 else Or(BOOL, parts)
        return Not(BOOL, test) if node.negated else test

    def _row_in_list(self, node: ast.InList, row: ast.RowExpr) -> Expr:
        parts = []
        for item in node.items:
            if isinstance(item, ast.RowExpr):
                parts.append(self._row_comparison("=", row, item, node.pos))
            else:
                parts.append(self.operator("=", self.bind(row), self.bind(item), node.pos))
        result = parts[0] if len(parts) == 1 else Or(BOOL, tuple(parts))
        return Not(BOOL, result) if node.negated else result

    # --- subqueries

    def subquery(self, query: ast.Query, kind: ApplyKind, position: int = 0) -> tuple[Logical, Col]:
        """Bind and record a subquery. Return its plan and the column that will hold its result."""
        plan, inner = self.inner_query(query)
        if kind != ApplyKind.EXISTS and len(plan.columns) != 1:
            member = kind == ApplyKind.SET and len(plan.columns)
            message = "subquery has too many columns" if member else "subquery must return only one column"
            raise sql_error(SqlState.SYNTAX_ERROR, message, position=position or query.pos)
        first = plan.columns[0].type if plan.columns else INT4
        result = {ApplyKind.EXISTS: BOOL, ApplyKind.SCALAR: first}.get(kind)
        if result is None:
            result = array_of(first) if kind == ApplyKind.ARRAY else first
        column = self.apply(plan, inner, kind, result)
        if kind == ApplyKind.SCALAR:
            self.st.domains[column.id] = self.st.domains.get(plan.columns[0].id, 0)
        return plan, column

    def inner_query(self, query: ast.Query) -> tuple[Logical, Scope]:
        """Return a subquery's plan, and its scope, which records the outer columns that it reads."""
        inner = Scope(self.scope, self)
        plan, names = self.bind_query(query, inner)
        if names:
            self.st.subquery_names[id(query)] = names[0]
            if resolver := self.st.resolving(query):
                resolver.subquery_names[id(query)] = names[0]
        for outer, _ in inner.outer.values():
            self.positions.setdefault(outer.id, query.pos)
        return plan, inner

    def apply(self, plan: Logical, inner: Scope, kind: ApplyKind, type_: SqlType) -> Col:
        """Record a subquery, and return the column that will hold its result."""
        col = self.st.new_col(type_, kind)
        self.applies.append((col, plan, kind, tuple(inner.outer.values())))
        return col

    def _array_subquery(self, node: ast.ArraySubquery) -> Expr:
        plan, values = self.subquery(node.query, ApplyKind.ARRAY, node.pos)
        if not plan.columns[0].type.element:
            return values
        return Call(plan.columns[0].type.base, "array of arrays", (values,), accumulated)

    def _in_subquery(self, node: ast.InSubquery) -> Expr:
        result = self._member("=", node.arg, node.query, node.pos)
        return Not(BOOL, result) if node.negated else result

    def _member(self, op: str, left: ast.Expr, query: ast.Query, position: int) -> Expr:
        if isinstance(left, ast.RowExpr):
            return RowQuery(self, self.values_of(left), query, position).quantified(op, every=False)
        arg = self.bind(left)
        plan, col = self.subquery(query, ApplyKind.SET, position)
        compared = self.operator(op, arg, Col(col.type, -1), position)
        sides = [side.type for side in compared.children()]
        target = common_type(sides, "IN").base  # a modifier would round or cut the value that is looked for
        arg = coerce(self.st, arg, target, Coercion.IMPLICIT, position=position)
        if (col.type.oid, col.type.ordering) != (target.oid, target.ordering):
            self._map_subquery(
                target, plan.columns[0].name, lambda old: coerce(self.st, old, target, Coercion.IMPLICIT)
            )
        equal = self.operator(op, arg, Col(target, col.id), position)
        key = None if fns.plain_equality(target) else group_key(target)
        if not isinstance(equal, Call) or (key is None and not fns.plain_equality(target)):
            raise FeatureNotSupportedError("IN (subquery) on these types is not supported", position=position)
        if key is not None:  # compare both sides by their equality keys
            arg = equality_key(arg)
            self._map_subquery(target, "key", equality_key)
        return InSet(BOOL, arg, Col(target, col.id, "members"))

    def _map_subquery(self, type_: SqlType, name: str, value: Callable[[Col], Expr]) -> None:
        """Change the most recently bound subquery to return `value(column)` instead of its only column."""
        col, plan, kind, outer = self.applies[-1]
        project = Project((self.st.new_col(type_, name),), plan, (value(plan.columns[0]),))
        self.applies[-1] = (col, project, kind, outer)

    def _quantified_subquery(self, node: ast.QuantifiedSubquery) -> Expr:
        if (node.op, node.quantifier) == ("=", "ANY"):
            return self._member("=", node.left, node.query, node.pos)
        if (node.op, node.quantifier) == ("<>", "ALL"):
            return Not(BOOL, self._member("=", node.left, node.query, node.pos))
        if isinstance(node.left, ast.RowExpr):
            rows = RowQuery(self, self.values_of(node.left), node.query, node.pos)
            return rows.quantified(node.op, every=node.quantifier == "ALL")
        left = self.bind(node.left)
        plan, _ = self.subquery(node.query, ApplyKind.ARRAY, node.pos)
        every = node.quantifier == "ALL"
        call = self._element_test(node.op, left, plan.columns[0], node.pos)
        member = call.args[1]
        compare = fns.plain_callable(call)
        if member.type.element:  # A list of arrays would be taken for one array, so each is wrapped in a row.
            member = MakeArray(row_type([(member.type, "f1")]), (member,))
            compare = partial(_with_only_field, compare)
        members = self.st.new_col(member.type, "rows")
        outer = self.applies[-1][3]
        project = Project((self.st.new_col(member.type, "row"),), plan, (member,))
        self.applies[-1] = (members, project, ApplyKind.LIST, outer)
        return Quantified(BOOL, call.args[0], members, compare, node.op, every)

    def _quantified_array(self, node: ast.QuantifiedArray) -> Expr:
        left = self._operand(node, self.bind(node.left))
        array = self._operand(node, self.bind(node.array))
        every = node.quantifier == "ALL"
        if node.op == ("<>" if every else "=") and (test := fns.array_as_in_list(self.st, left, array)):
            return Not(BOOL, test) if every else test
        return self._quantify(node.op, left, array, every, node.pos)

    def _quantify(self, op: str, left: Expr, array: Expr, every: bool, position: int) -> Expr:
        if array.type.oid == UNKNOWN.oid:
            base = left.type if left.type.oid != UNKNOWN.oid else TEXT
            array = coerce(self.st, array, array_of(base.base), Coercion.IMPLICIT, position=position)
        element = element_of(array.type)
        if element is None:
            raise sql_error(
                SqlState.WRONG_OBJECT_TYPE,
                "op ANY/ALL (array) requires array on right side",
                position=position,
            )
        probe = Col(element, -1)
        call = self._element_test(op, left, probe, position)
        if call.args[1].type != probe.type:
            array = coerce(
                self.st, array, array_of(call.args[1].type.base), Coercion.IMPLICIT, position=position
            )
        return Quantified(BOOL, call.args[0], array, fns.plain_callable(call), op, every)

    def _element_test(self, op: str, left: Expr, element: Expr, position: int) -> Call:
        """Bind the comparison that ANY or ALL makes with each element."""
        names = {"LIKE": "~~", "ILIKE": "~~*", "NOT LIKE": "!~~", "NOT ILIKE": "!~~*"}
        call = fns.without_time_zone(self.st, self.operator(names.get(op, op), left, element, position))
        if not isinstance(call, Call) or len(call.args) != 2:
            raise FeatureNotSupportedError(
                "this operator with ANY or ALL is not supported", position=position
            )
        if call.type.oid != BOOL.oid:
            raise sql_error(
                SqlState.WRONG_OBJECT_TYPE,
                "op ANY/ALL (array) requires operator to yield boolean",
                position=position,
            )
        return call

    # --- constructors and conditionals

    def _case(self, node: ast.Case) -> Expr:
        return self._without_sets("CASE", partial(self._branches, node))

    def _branches(self, node: ast.Case) -> Expr:
        if node.operand is None:
            return self._searched_case(node, None)
        return _named(self.bind(node.operand), lambda operand: self._searched_case(node, operand))

    def _searched_case(self, node: ast.Case, operand: Expr | None) -> Expr:
        conditions: list[Expr] = []
        for when in node.whens:
            if operand is None:
                conditions.append(self.bind_condition(when.condition, "CASE/WHEN"))
            else:
                conditions.append(self.operator("=", operand, self.bind(when.condition), when.pos))
        results = [self.bind(when.result) for when in node.whens]
        otherwise = self.bind(node.otherwise) if node.otherwise is not None else Const(UNKNOWN, None)
        places = [
            start_of(node.otherwise) if node.otherwise is not None else node.pos,
            *(start_of(w.result) for w in node.whens),
        ]
        unified = unify(self.st, [otherwise, *results], "CASE", positions=places)
        return Case(unified[0].type, tuple(zip(conditions, unified[1:], strict=True)), unified[0])

    def _cast(self, node: ast.Cast) -> Expr:
        domain = find_domain(self.st, node.type)
        return self.in_domain(self._cast_value(node), domain.id if domain is not None else 0)

    def _is_subarray(self, item: ast.Expr, value: Expr) -> bool:
        """Whether an item of ARRAY[…] adds a dimension. A domain over an array, or a catalog's vector, does not."""
        is_array = value.type.category == "A" and value.type.oid not in (INT2VECTOR.oid, OIDVECTOR.oid)
        return is_array and not domain_of(self.st, item, value)

    def _cast_value(self, node: ast.Cast) -> Expr:
        target = resolve_type_name(self.st, node.type)
        element = element_of(target)
        if isinstance(node.arg, ast.ArrayExpr) and element is not None:
            items = node.arg.items
            if not any(isinstance(item, ast.ArrayExpr) for item in items):
                # Cast each item directly to the element type: ARRAY['1.5', 1]::numeric[] must not resolve to integer.
                values = [self.bind(item) for item in items]
                if any(map(self._is_subarray, items, values)) and self.st.corrects(
                    node, Correction.EXPRESSIONS
                ):
                    element = target
                cast_items = (
                    coerce(self.st, one, element, Coercion.EXPLICIT, position=node.pos) for one in values
                )
                return MakeArray(target, tuple(cast_items))
            return MakeArray(
                target, tuple(self._cast_value(msgspec.structs.replace(node, arg=i)) for i in items)
            )
        return coerce(self.st, self.bind(node.arg), target, Coercion.EXPLICIT, position=node.pos)

    def _array(self, node: ast.ArrayExpr) -> Expr:
        if not node.items:
            raise sql_error(
                SqlState.INDETERMINATE_DATATYPE,
                "cannot determine type of empty array",
                hint="Explicitly cast to the desired type, for example ARRAY[]::integer[].",
                position=node.pos,
            )
        items = self._unified(node.items, "ARRAY")
        element = items[0].type
        return MakeArray(array_of(element.base) if element.category != "A" else element, tuple(items))

    def _row(self, node: ast.RowExpr) -> Expr:
        items = [self._as_text(v) if v.type.oid == UNKNOWN.oid else v for v in self.values_of(node)]
        names = node.names or [f"f{at}" for at in range(1, len(items) + 1)]
        type_ = row_type(zip([item.type for item in items], names, strict=True))
        made = MakeArray(type_, tuple(items), node.names)
        if resolver := self.st.resolving(node):
            resolver.rows[id(made)] = made, node.pos
        return made

    def _as_text(self, value: Expr) -> Expr:
        """Coerce an untyped field of a ROW constructor to text.

        When binding an expression that the catalog will store, such as a view, a string literal stays an `Untyped`
        node. A later cast of the row, as in `ROW('1')::pair`, can then decide which type is stored for it.
        """
        if self.st.resolver is not None and isinstance(value, Untyped):
            return Untyped(TEXT, value.value, value.position)
        return coerce(self.st, value, TEXT, Coercion.IMPLICIT)

    def _default(self, node: ast.Default) -> Expr:
        raise sql_error(SqlState.SYNTAX_ERROR, "DEFAULT is not allowed in this context", position=node.pos)

    def _named_argument(self, node: ast.NamedArg) -> Expr:
        raise FeatureNotSupportedError("named arguments are not supported", position=node.pos)

    # --- functions

    def _function(self, node: ast.FunctionCall) -> Expr:
        name = node.name[-1]
        special = _SPECIAL.get(name) if len(node.name) == 1 else None
        if special is not None:
            return special(self, node)
        node = without_void_params(self, node)
        own = bind_routine(self, node) if node.filter is None else self._filtered_routine(node)
        if own is not None:
            if isinstance(own, SetCall):
                self._must_allow_sets(node)
            return as_aggregate(self, node, own, self.applied)
        if name in REFUSED:
            raise FeatureNotSupportedError(f"{name}() is not supported: {REFUSED[name]}", position=node.pos)
        if name in SPECIAL_FORMS or (name in ("json", "json_object") and json_constructors.is_standard(node)):
            return self._special_form(node)
        node = by_position(self.st, node)
        if node.within:
            self.direct += [self.bind(arg) for arg in node.args]
        if node.within and node.over is None and name in HYPOTHETICAL:
            return self._hypothetical(node)
        if node.within and name not in (*ORDERED_SETS, *HYPOTHETICAL):
            args = [self.bind(arg) for arg in (*node.args, *(key.expr for key in node.within))]
            if fns.is_aggregate(name):
                fns.make_aggregate(self.st, node, args, None, ())  # 42883 comes first
            message = f"{name} is not an ordered-set aggregate, so it cannot have WITHIN GROUP"
            raise sql_error(SqlState.WRONG_OBJECT_TYPE, message, position=node.pos)
        if node.within and node.over is not None:
            raise FeatureNotSupportedError(f"OVER is not supported for ordered-set aggregate {name}")
        if node.over is not None:
            return self._window_function(node)
        if name in WINDOW_FUNCTIONS:
            raise sql_error(
                SqlState.WRONG_OBJECT_TYPE,
                f"window function {name} requires an OVER clause",
                position=node.pos,
            )
        if fns.is_set_returning(self.st, name, len(node.args)):
            return self._set(node)
        if fns.is_aggregate(name) and (node.star or node.args or node.within or name == "count"):
            return self._aggregate(node)
        if node.star or node.distinct or node.filter is not None or node.order_by:
            what = "DISTINCT" if node.distinct else "FILTER" if node.filter is not None else "*"
            raise sql_error(
                SqlState.WRONG_OBJECT_TYPE,
                f"{what} specified, but {name} is not an aggregate function",
                position=node.pos,
            )
        args = [self.bind(arg) for arg in node.args]
        if node.variadic and args[-1].type.oid != UNKNOWN.oid and element_of(args[-1].type) is None:
            message = "VARIADIC argument must be an array"
            raise sql_error(SqlState.DATATYPE_MISMATCH, message, position=start_of(node.args[-1]))
        if len(args) == len(node.name) == 1 and (field := self._field_by_call(node, args[0])) is not None:
            return field
        call = self.function(name, args, node.pos, schema=node.name[:-1], variadic=node.variadic)
        return as_defined(self.st, node, call)

    def _field_by_call(self, node: ast.FunctionCall, row: Expr) -> Expr | None:
        """Bind `name(row)` as `(row).name`, if the row has that field and no function of the name takes the row."""
        (name,) = node.name
        if row.type.kind != ValueKind.RECORD or name not in dict(fields_of(self.st.catalog, row.type)):
            return None
        with suppress(SqlError):
            is_cast = self.function(name, [row]).type.name == name
            # A stored call has been resolved to the cast already.
            if not is_cast or node.oid or node.corrections < Correction.EXPRESSIONS:
                return None
        if resolver := self.st.resolving(node):
            resolver.row_types[node.pos] = row.type
        return named_field(self.st, row, name, node.pos)

    def _special_form(self, node: ast.FunctionCall) -> Expr:
        """Bind a function of SQL/JSON, or MERGE_ACTION."""
        name = node.name[-1]
        if name in ("json_arrayagg", "json_objectagg"):
            return json_constructors.bind_aggregate(self, node)
        json_syntax.refuse_aggregate_clauses(node)
        if name in json_queries.BEHAVIORS:
            return json_queries.bind_query_function(self, node)
        if name in json_constructors.CONSTRUCTORS:
            return json_constructors.CONSTRUCTORS[name](self, node)
        if name == "json_table":
            raise sql_error(SqlState.SYNTAX_ERROR, "JSON_TABLE must be an item of FROM, and have COLUMNS")
        if node.args or not any(scope.lookup((MERGE_ACTION,)) for scope in self.scope.enclosing_scopes()):
            message = "MERGE_ACTION() can only be used in the RETURNING list of a MERGE command"
            raise sql_error(SqlState.SYNTAX_ERROR, message)
        return resolve_column(self.st, self.scope, ast.ColumnRef((MERGE_ACTION,)))

    def function(
        self,
        name: str,
        args: Sequence[Expr],
        position: int = 0,
        schema: tuple[str, ...] = (),
        *,
        variadic: bool = False,
    ) -> Expr:
        """Resolve a built-in function over bound arguments."""
        try:
            return fns.make_function(self.st, name, list(args), schema, variadic=variadic)
        except TxndbError as error:
            error.position = error.position or position
            raise

    def _without_sets(self, where: str, bind: Callable[[], Expr]) -> Expr:
        """Bind a CASE or COALESCE. A set-returning function in it would run even if its branch is not taken."""
        outer = self._conditional
        self._conditional = where
        try:
            return self._lazily(bind)
        finally:
            self._conditional = outer

    def _must_allow_sets(self, node: ast.FunctionCall) -> None:
        if self._inside_aggregate or self._inside_window:
            what = "aggregate" if self._inside_aggregate else "window"
            raise FeatureNotSupportedError(
                f"{what} function calls cannot contain set-returning function calls",
                hint="You might be able to move the set-returning function into a LATERAL FROM item.",
                position=node.pos,
            )
        if not self.sets_allowed:
            raise FeatureNotSupportedError(
                f"set-returning functions are not allowed in {self._place}", position=node.pos
            )
        if self._conditional:
            raise FeatureNotSupportedError(
                f"set-returning functions are not allowed in {self._conditional}",
                hint="You might be able to move the set-returning function into a LATERAL FROM item.",
                position=node.pos,
            )

    def _set(self, node: ast.FunctionCall) -> Expr:
        """Bind a call of a built-in set-returning function."""
        self._must_allow_sets(node)
        made = fns.bind_set(self.st, node, [self.bind(arg) for arg in node.args], node.pos)
        return call_of(*made, node.pos)

    def _window_function(self, node: ast.FunctionCall) -> Expr:
        if self._inside_aggregate:
            message = "aggregate function calls cannot contain window function calls"
            raise sql_error(SqlState.GROUPING_ERROR, message, position=node.pos)
        if self._inside_window:
            raise sql_error(
                SqlState.WINDOWING_ERROR, "window function calls cannot be nested", position=node.pos
            )
        if self.windows is None:
            raise sql_error(
                SqlState.WINDOWING_ERROR,
                f"window functions are not allowed in {self._place}",
                position=node.pos,
            )
        self._inside_window = True
        try:
            return bind_call(self, node, self.windows)
        finally:
            self._inside_window = False

    def applied(self, name: tuple[str, ...], args: Sequence[Expr]) -> Expr:
        """Bind a call of the built-in or user-defined function `name` on arguments that are already bound."""
        scope = Scope()
        names = list(map(str, range(len(args))))
        scope.add_table("", names, args)
        call = ast.FunctionCall(name, tuple(ast.ColumnRef((one,)) for one in names))
        return ExprBinder(self.st, scope, self.bind_query).bind(call)

    def _probe(self) -> ExprBinder:
        return ExprBinder(self.st, self.scope, self.bind_query)

    def _hypothetical(self, node: ast.FunctionCall) -> Expr:
        """Bind a hypothetical-set aggregate. Its direct arguments do not decide to which query it belongs."""
        counts = as_counts(node)
        for key, value in zip(node.within, node.args, strict=True):
            if isinstance(key.expr, ast.Param):
                self.bind(
                    ast.IsDistinct(key.expr, value, pos=value.pos)
                )  # This gives the parameter its type.
        self._owns_aggregates = not belongs_to_outer_query(self.scope, node, self._probe)
        try:
            return self.bind(counts)
        finally:
            self._owns_aggregates = False

    def _aggregate(self, node: ast.FunctionCall) -> Expr:
        if (
            not self._owns_aggregates
            and (outer := outer_aggregate(self.scope, node, self._probe)) is not None
        ):
            return outer
        if self._inside_aggregate:
            raise sql_error(
                SqlState.GROUPING_ERROR, "aggregate function calls cannot be nested", position=node.pos
            )
        if not self.aggregates_allowed:
            raise sql_error(
                SqlState.GROUPING_ERROR,
                f"aggregate functions are not allowed in {self._place}",
                position=node.pos,
            )
        name = node.name[-1]
        if name in ORDERED_SETS and not node.within:
            types = ", ".join(type_display(self.bind(arg).type) for arg in node.args)
            raise sql_error(
                SqlState.UNDEFINED_FUNCTION, f"function {name}({types}) does not exist", position=node.pos
            )
        if node.within:
            node = msgspec.structs.replace(
                node, args=(*(key.expr for key in node.within), *node.args), order_by=node.within
            )
        self._inside_aggregate = True
        try:
            args = self.under_filter(node, lambda: [self.bind(arg) for arg in node.args])
            condition = self.bind_condition(node.filter, "FILTER") if node.filter is not None else None
            order = self._aggregate_order(node, args)
            for key, item in zip(node.order_by, order, strict=True):
                if node.distinct and sorted_value(item[0]) not in args:
                    raise sql_error(
                        SqlState.INVALID_COLUMN_REFERENCE,
                        "in an aggregate with DISTINCT, ORDER BY expressions must appear in argument list",
                        position=key.expr.pos,
                    )
        finally:
            self._inside_aggregate = False
        return fns.make_aggregate(self.st, node, args, condition, order)

    def _aggregate_order(
        self, node: ast.FunctionCall, args: list[Expr]
    ) -> tuple[tuple[Expr, bool, bool], ...]:
        """Bind an aggregate's ORDER BY. With DISTINCT, a key with a subquery is the argument that is written alike."""
        items = []
        for key in node.order_by:
            is_argument = node.distinct and key.expr in node.args
            if is_argument and any(isinstance(part, ast.Query) for part in nodes_in(key.expr)):
                if self.st.resolving(key.expr):
                    self._probe().bind(key.expr)  # A definition stores the names of both.
                items.append(sort_item(self, key, args[node.args.index(key.expr)]))
            else:
                items.append(self._filtered_sort_item(node, key))
        return tuple((item.expr, item.descending, item.nulls_first) for item in items)

    def _filtered_routine(self, node: ast.FunctionCall) -> Expr | None:
        """Bind a call with FILTER if its aggregate is user-defined."""
        calls = self.under_filter(node, lambda: list(filter(None, [bind_routine(self, node)])))
        return calls[0] if calls else None

    def _filtered_sort_item(self, node: ast.FunctionCall, key: ast.SortKey) -> SortItem:
        (value,) = self.under_filter(node, lambda: [self.bind_known(key.expr)])
        return sort_item(self, key, value)

    def _unified(self, nodes: Sequence[ast.Expr], what: str) -> list[Expr]:
        return unify(
            self.st, [self.bind(n) for n in nodes], what, positions=[start_of(n) for n in paced(nodes)]
        )

    def _grouping(self, node: ast.FunctionCall) -> Expr:
        if (outer := outer_aggregate(self.scope, node, self._probe)) is not None:
            return outer
        if not self.aggregates_allowed:
            message = f"grouping operations are not allowed in {self._place}"
            raise sql_error(SqlState.GROUPING_ERROR, message, position=node.pos)
        return Grouping(INT4, tuple(self.bind(arg) for arg in node.args))

    def _coalesce(self, node: ast.FunctionCall) -> Expr:
        return self._without_sets("COALESCE", partial(self._first_known, node))

    def _first_known(self, node: ast.FunctionCall) -> Expr:
        args = self._unified(node.args, "COALESCE")
        return args[0] if len(args) == 1 else Coalesce(args[0].type, tuple(args))

    def _nullif(self, node: ast.FunctionCall) -> Expr:
        if len(node.args) != 2:
            raise sql_error(SqlState.SYNTAX_ERROR, "NULLIF requires two arguments", position=node.pos)
        first = self.bind(node.args[0])
        right = self.bind(node.args[1])

        def body(left: Expr) -> Expr:
            equal = self.operator("=", left, right, node.pos)
            value = (
                left if left.type.kind == ValueKind.RECORD else equal.children()[0]
            )  # coerced for the operator
            if value.type.oid == CIDR.oid:  # PostgreSQL compares it as INET
                value = coerce(self.st, value, INET, Coercion.IMPLICIT)
            return Case(value.type, ((equal, Const(value.type, None)),), value)

        return _named(first, body)

    def _extreme(self, node: ast.FunctionCall) -> Expr:
        name = node.name[-1]
        args = self._unified(node.args, name.upper())
        probe = Col(args[0].type, -1)
        less = self.operator("<", probe, probe, node.pos)
        assert isinstance(less, Call)
        return MinMax(args[0].type, tuple(args), name == "greatest", fns.binary_callable(less))


def _with_only_field(compare: Callable[[Datum, Datum], Datum], value: Datum, row: tuple[Datum]) -> Datum:
    return None if row[0] is None else compare(value, row[0])


def _named(value: Expr, make: Callable[[Expr], Expr]) -> Expr:
    """Return `make(value)`, evaluating a volatile value only once however often `make` uses it."""
    if not is_volatile(value):
        return make(value)
    body = make(Operand(value.type))
    return Let(body.type, value, body)


def start_of(node: ast.Expr) -> int:
    """Return the position at which an expression begins. An operator's own `pos` is that of its symbol."""
    found = [node.pos]
    stack: list[object] = [node]
    for item in popped(stack):
        if isinstance(item, tuple):
            stack.extend(item)
        elif isinstance(item, ast.Expr):
            found.append(item.pos)
            stack.extend(getattr(item, field) for field in item.__struct_fields__)
    return min(p for p in found if p) if any(found) else 0


def target_places(body: ast.QueryBody, width: int) -> list[int]:
    """Return where each of a query's `width` output expressions starts in the SQL text, for error messages.

    If fewer expressions are written, as with `SELECT *`, every column gets the position of the query itself.
    """
    at = body
    while isinstance(at, ast.SetOperation | ast.Query):
        at = at.operands[0] if isinstance(at, ast.SetOperation) else at.body
    exprs: Sequence[ast.Expr] = ()
    if isinstance(at, ast.Select):
        exprs = [target.expr for target in at.targets]
    elif isinstance(at, ast.Values):
        exprs = at.rows[0]
    places = [start_of(expr) for expr in exprs[:width]]
    return places if len(places) == width else [body.pos] * width


def _compares_fields(left: ast.Expr, right: ast.Expr) -> bool:
    """Return whether a comparison is of a row constructor with another, or with the columns of a subquery."""
    if not isinstance(left, ast.RowExpr) or not isinstance(right, ast.ScalarSubquery):
        return isinstance(left, ast.RowExpr) and isinstance(right, ast.RowExpr)
    first = first_operand(right.query)
    values = first.rows[0] if isinstance(first, ast.Values) else [target.expr for target in first.targets]
    # A single value may be a whole row.
    return len(values) > 1 or len(left.items) == 1 or any(isinstance(value, ast.Star) for value in values)


def sort_item(binder: ExprBinder, key: ast.SortKey, expr: Expr | None = None) -> SortItem:
    """Bind a sort key. As in PostgreSQL, NULLs default to last when ascending and first when descending."""
    if expr is None:
        expr = binder.bind_known(key.expr)
    fns.must_compare(expr.type, key.expr.pos, "ordering")
    nulls_first = key.descending if key.nulls is None else key.nulls == "FIRST"
    if isinstance(key, ast.PatternSortKey):
        if expr.type.category != "S":
            name = type_display(expr.type)
            message = f"operator does not exist: {name} {key.operator} {name}"
            raise sql_error(SqlState.UNDEFINED_FUNCTION, message, position=key.pos)
        return SortItem(in_pattern_order(expr), key.descending, nulls_first)
    return SortItem(
        expr if isinstance(expr, Const | Param) else collated(binder.st, [expr])[0],
        key.descending,
        nulls_first,
    )


def resolve_column(statement: BindContext, scope: Scope, node: ast.ColumnRef) -> Expr:
    """Resolve a column name in this scope or an enclosing one. An outer column becomes a parameter."""
    if len(node.parts) > 2 and not statement.has_schema(node.parts[-3]):
        raise _no_column(scope, node)
    chain: list[Scope] = []
    current: Scope | None = scope
    while current is not None:
        found = current.lookup(node.parts)
        found = found[node.nth - 1 : node.nth] if node.nth else found
        distinct = {c.col: c for c in found}
        if len(distinct) > 1:
            raise sql_error(
                SqlState.AMBIGUOUS_COLUMN,
                f'column reference "{node.parts[-1]}" is ambiguous',
                position=node.pos,
            )
        if found:
            if chain and chain[-1].host is not None and isinstance(found[0].col, Col):
                chain[-1].host.positions.setdefault(found[0].col.id, node.pos)
            if (resolver := statement.resolving(node)) and found[0].origin is not None:
                resolver.values[node.pos] = found[0].origin
            if found[0].is_former:
                statement.check_storable(f'column "{found[0].name}"', Since.ONE_CATALOG)
            return _through(statement, chain, found[0].read())
        if len(node.parts) == 2 and current.has_table(node.parts[0]):
            break  # the table hides one of the same name further out
        chain.append(current)
        current = current.parent
    row = whole_row(statement, scope, node.parts[0], node) if len(node.parts) == 1 else None
    if row is None:
        raise _no_column(scope, node)
    return row


def whole_row(statement: BindContext, scope: Scope, table: str, node: ast.Node) -> Expr | None:
    """Bind a table name that is used as a row value, as in `SELECT t FROM t`. Return None if it is not in scope.

    Where an outer join found no matching row, the value is NULL instead of a row of NULLs, provided that some column
    reveals this case.
    """
    chain = list(takewhile(lambda one: not one.has_table(table), scope.enclosing_scopes()))
    current = chain[-1].parent if chain else scope
    if current is None or not table:
        return None
    table = current.table_key(getattr(node, "qualifier", (table,)))
    columns = current.listed(table)
    if resolver := statement.resolving(node):
        resolver.values[node.pos] = resolver.whole_row(columns, may_be_missing=table in current.marks)
    fields = tuple(_through(statement, chain, column.read()) for column in columns)
    type_ = type_of_row(statement, columns)
    row = MakeArray(type_, fields, tuple(column.name for column in columns))
    mark = current.marks.get(table)
    if mark is not None:
        missing = IsTest(BOOL, _through(statement, chain, mark), "NULL", False)
        return Case(type_, ((missing, Const(type_, None)),), row)
    for column, field in zip(columns, fields, strict=True):
        # A DML target is detected as missing by a NOT NULL column. A FROM item has an entry in `Scope.marks` instead.
        if isinstance(column.col, Col) and not column.col.nullable and current.schemas.get(table) is None:
            return Case(type_, ((IsTest(BOOL, field, "NULL", False), Const(type_, None)),), row)
    return row


def row_fields(expr: Expr) -> tuple[Expr, ...]:
    """Return the fields of a row constructor or a whole-row value, and () for any other expression."""
    if isinstance(expr, Case):
        expr = expr.otherwise
    return expr.items if isinstance(expr, MakeArray) and expr.type.kind == ValueKind.RECORD else ()


def _through(statement: BindContext, chain: list[Scope], col: Expr) -> Expr:
    """Make a column of an enclosing query readable in a subquery, by replacing it with a parameter.

    `chain` lists the scopes from the subquery outward, up to but excluding the scope that owns the column. If it is
    empty, the column is local and is returned unchanged.
    """
    if not chain:
        return col
    if not isinstance(col, Col):
        return transform(col, lambda e: _through(statement, chain, e) if isinstance(e, Col) else None)
    top = chain[-1]
    if top.parent is not None and top.parent.forbidden:
        table = next((c.table for c in top.parent.columns if c.col == col), "")
        detail = "The combining JOIN type must be INNER or LEFT for a LATERAL reference."
        raise sql_error(
            SqlState.INVALID_COLUMN_REFERENCE,
            f'invalid reference to FROM-clause entry for table "{table}"',
            detail=detail,
        )
    return top.outer_param(statement, col)


def _no_column(scope: Scope, node: ast.ColumnRef) -> TxndbError:
    if len(node.parts) > 4:
        message = f"improper qualified name (too many dotted names): {'.'.join(node.parts)}"
        return sql_error(SqlState.SYNTAX_ERROR, message, position=node.pos)
    if len(node.parts) > 2 and all(
        s.schemas.get(node.parts[-2]) != node.parts[-3] for s in scope.enclosing_scopes()
    ):
        table = node.parts[-2]
        return sql_error(
            SqlState.UNDEFINED_TABLE,
            f'invalid reference to FROM-clause entry for table "{table}"',
            hint=f'There is an entry for table "{table}", but it cannot be referenced from this part of the query.',
            position=node.pos,
        )
    if len(node.parts) > 1:
        table = node.parts[-2]
        if any(one.has_table(table) for one in scope.enclosing_scopes()):
            return sql_error(
                SqlState.UNDEFINED_COLUMN,
                f"column {'.'.join(node.parts)} does not exist",
                hint=column_hint(scope, node.parts),
                position=node.pos,
            )
        return sql_error(
            SqlState.UNDEFINED_TABLE, f'missing FROM-clause entry for table "{table}"', position=node.pos
        )
    return sql_error(
        SqlState.UNDEFINED_COLUMN,
        f'column "{node.parts[0]}" does not exist',
        hint=column_hint(scope, node.parts),
        position=node.pos,
    )


_HANDLERS: dict[type, Callable[[ExprBinder, Any], Expr]] = {
    ast.ColumnRef: ExprBinder._column,
    ast.Star: ExprBinder._star_value,
    ast.FieldSelect: ExprBinder._field,
    ast.Default: ExprBinder._default,
    WithPart: ExprBinder._with_part,
    ast.NamedArg: ExprBinder._named_argument,
    ast.Slice: bind_access,
    ast.Param: lambda exprs, node: exprs.st.param(node.index, node.pos),
    ast.Literal: lambda _, node: fns.literal(node),
    ast.Unary: ExprBinder._unary,
    ast.Binary: ExprBinder._binary,
    ast.BoolOp: ExprBinder._bool_op,
    ast.Not: ExprBinder._not,
    ast.IsTest: ExprBinder._is_test,
    ast.IsJson: json_constructors.bind_is_json,
    ast.JsonPair: json_syntax.refuse_misplaced,
    ast.JsonFormatted: json_syntax.refuse_misplaced,
    json_syntax.JsonInput: lambda exprs, node: json_syntax.bind_value(exprs, node.value),
    ast.IsDistinct: ExprBinder._is_distinct,
    ast.Like: ExprBinder._like,
    ast.Between: ExprBinder._between,
    ast.InList: ExprBinder._in_list,
    ast.InSubquery: ExprBinder._in_subquery,
    ast.QuantifiedArray: ExprBinder._quantified_array,
    ast.QuantifiedSubquery: ExprBinder._quantified_subquery,
    ast.Exists: lambda exprs, node: exprs.subquery(node.query, ApplyKind.EXISTS)[1],
    ast.ScalarSubquery: lambda exprs, node: exprs.subquery(node.query, ApplyKind.SCALAR, node.pos)[1],
    ast.ArraySubquery: ExprBinder._array_subquery,
    ast.ArrayExpr: ExprBinder._array,
    ast.Subscript: bind_access,
    ast.RowExpr: ExprBinder._row,
    ast.Case: ExprBinder._case,
    ast.Cast: ExprBinder._cast,
    ast.Collate: lambda exprs, node: bind_collate(exprs.st, exprs.bind(node.arg), node),
    ast.FunctionCall: ExprBinder._function,
    ast.SqlValueFunction: lambda exprs, node: fns.value_function(exprs.st, node),
}

_SPECIAL: dict[str, Callable[[ExprBinder, ast.FunctionCall], Expr]] = {
    "coalesce": ExprBinder._coalesce,
    "grouping": ExprBinder._grouping,
    "nullif": ExprBinder._nullif,
    "greatest": ExprBinder._extreme,
    "least": ExprBinder._extreme,
}
