"""Turns the expressions and queries in DDL, such as defaults, CHECKs and views, into stored `Definition`s.

Each is bound and checked as in PostgreSQL, and converted to a resolved tree, which refers to objects by id.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, TypeVar

from txndb.exceptions import FeatureNotSupportedError, SqlError, TxndbError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.binder.definitions.resolver import (
    OWN_TABLE,
    POSITION_SHIFT,
    Resolver,
    name_stored_columns,
    with_unique_positions,
)
from txndb.sql.binder.definitions.restorer import restore
from txndb.sql.binder.modify.dml import assign, bind_default
from txndb.sql.binder.query.from_clause import check_unreferenced_ctes, make_scan
from txndb.sql.binder.query.policies import policy_binder
from txndb.sql.binder.query.queries import QueryBinder
from txndb.sql.binder.query.virtual_columns import expand_virtual_columns
from txndb.sql.binder.scalar.coerce import coerce, resolve_type_name
from txndb.sql.binder.scalar.domains import base_type, bind_check
from txndb.sql.binder.scalar.expressions import ExprBinder, no_rows
from txndb.sql.binder.scope import BindContext, Scope
from txndb.sql.catalog.definitions import Definition
from txndb.sql.catalog.dependencies import with_definitions
from txndb.sql.catalog.descriptors import (
    ArgumentDesc,
    CheckDesc,
    ColumnDesc,
    FunctionDesc,
    TableDesc,
    TypeDesc,
    ViewDesc,
    column_type,
)
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.expressions.inlining import inlined_functions
from txndb.sql.ddl.expressions.virtual_columns import check_virtual_column, refuse_virtual
from txndb.sql.executor.codegen import Codegen, row_tuple
from txndb.sql.functions import resolve
from txndb.sql.optimizer.routine_bodies import bind_when, plan_sql_body
from txndb.sql.optimizer.rules.fold_constants import fold
from txndb.sql.parse import ast, parse
from txndb.sql.parse.walk import nodes_in
from txndb.sql.plan.expr import Call, CheckElements, Col, Const, Expr, IsDistinct, Untyped, columns_of, walk
from txndb.sql.plan.routine_call import RoutineCall
from txndb.sql.types.casts import Coercion
from txndb.sql.types.core import type_by_oid

T = TypeVar("T")


class Draft(Definition):
    """An unbound expression that stands in for a `Definition` until the table's columns have their final positions."""

    __slots__ = ("syntax",)

    def __init__(self, syntax: ast.Expr) -> None:
        super().__init__(None)
        self.syntax = syntax


def syntax_of(catalog: Catalog, definition: Definition | None, table: TableDesc | None = None) -> Any:
    """Return a definition as syntax with column names, for comparing or copying it between tables."""
    if definition is None:
        return None
    return definition.syntax if isinstance(definition, Draft) else restore(catalog, definition, table)


def draft_of(catalog: Catalog, definition: Definition | None, table: TableDesc) -> Any:
    """Return an unbound copy of one of `table`'s expressions, for use in another table with the same column names."""
    return definition and Draft(_for_any_table(syntax_of(catalog, definition, table)))


def _for_any_table(syntax: ast.Expr) -> ast.Expr:
    if any(isinstance(one, ast.Star) for one in nodes_in(syntax)):
        raise FeatureNotSupportedError("cannot convert whole-row table reference")
    return syntax


@contextmanager
def unlocated() -> Iterator[None]:
    """Clear the source position of errors raised in this block, for cases in which PostgreSQL reports no position."""
    try:
        yield
    except TxndbError as error:
        error.position = 0
        raise


def define(st: BindContext, syntax: T, bind: Callable[[T], object]) -> Definition:
    """Convert an expression or query to a `Definition`, the resolved form that the catalog stores.

    `bind` must bind the syntax in the context `st`, which meanwhile records the object that each name refers to.
    """
    numbered: Any = with_unique_positions(syntax)
    st.resolver = resolver = Resolver(st.naming, st.context)
    st.required_privileges.with_policies = False
    try:
        bind(numbered)
        check_unreferenced_ctes(QueryBinder(st))
        return resolver.definition(numbered)
    except TxndbError as error:
        error.position >>= POSITION_SHIFT
        raise
    finally:
        st.resolver = None


def _define_closed(st: BindContext, syntax: T, bind: Callable[[T], object]) -> Definition:
    """Call `define` for syntax that may refer neither to parameters such as $1 nor to routine variables."""
    for one in nodes_in(syntax):
        if isinstance(one, ast.Param):
            raise sql_error(
                SqlState.UNDEFINED_PARAMETER, f"there is no parameter ${one.index}", position=one.pos
            )
    st.variables = None
    return define(st, syntax, bind)


def define_query(st: BindContext, query: ast.Query) -> Definition:
    return _define_closed(st, query, lambda q: QueryBinder(st).bind_query(q, Scope()))


def define_default(st: BindContext, column: ColumnDesc, expr: ast.Expr) -> Definition:
    def bind(syntax: ast.Expr) -> None:
        try:
            value = bind_default(st, column, syntax)
        except SqlError as error:
            columns = [one.pos for one in nodes_in(syntax) if isinstance(one, ast.ColumnRef)]
            if (
                error.code in (SqlState.UNDEFINED_COLUMN, SqlState.UNDEFINED_TABLE)
                and error.position in columns
            ):
                message = "cannot use column reference in DEFAULT expression"
                raise sql_error(SqlState.FEATURE_NOT_SUPPORTED, message, position=error.position) from None
            raise
        # As in PostgreSQL, the elements of an array literal are checked against their domain when it is parsed.
        if isinstance(value, CheckElements) and isinstance(syntax, ast.Literal):
            try:
                row_tuple(Codegen({}, 0), (value,))((), (), st.context)
            except SqlError as error:
                error.position = syntax.pos
                raise

    return _define_closed(st, expr, bind)


def define_new_default(st: BindContext, column: ColumnDesc, expr: ast.Expr) -> Definition | None:
    """Define a default that a statement declares. As in PostgreSQL, a plain NULL is the same as no default."""
    definition = define_default(st, column, expr)
    while isinstance(expr, ast.Cast) and resolve_type_name(st, expr.type) == type_by_oid(column.type_oid):
        expr = expr.arg
    is_null = isinstance(expr, ast.Literal) and expr.value is None
    return None if is_null and column.typmod < 0 and not column.domain_id else definition


def define_argument_default(st: BindContext, argument: ArgumentDesc, expr: ast.Expr) -> Definition:
    def bind(syntax: ast.Expr) -> None:
        value = ExprBinder(st, Scope(), no_rows, clause="DEFAULT expressions").bind(syntax)
        if argument.type_oid not in resolve.POLYMORPHIC:
            coerce(st, value, type_by_oid(argument.type_oid), Coercion.ASSIGNMENT, position=syntax.pos)

    return _define_closed(st, expr, bind)


def define_check(st: BindContext, owner: TableDesc | TypeDesc, expr: ast.Expr) -> Definition:
    """Bind the CHECK expression of a table or domain, and return it in the form that the catalog stores."""

    def bind(syntax: ast.Expr) -> None:
        if isinstance(owner, TableDesc):
            row_binder(st, owner).bind_condition(syntax, "CHECK")
        else:
            binder = partial(ExprBinder, st, bind_query=no_rows, clause="check constraints")
            bind_check(st, syntax, base_type(owner), binder, Const(base_type(owner), None))

    return _define_closed(st, expr, bind)


def define_over(st: BindContext, table: TableDesc, expr: ast.Expr, clause: str) -> Definition:
    """Bind an expression on a table's columns, and return it in the form that the catalog stores.

    The expression belongs to an index, a partition key or a statistics object.
    """
    binder = row_binder(st, table, clause)
    bind = partial(binder.bind_condition, what="WHERE") if clause == "index predicates" else binder.bind_known
    return _define_closed(st, expr, bind)


def define_generated(st: BindContext, table: TableDesc, column: ColumnDesc, expr: ast.Expr) -> Definition:
    return _define_closed(st, expr, partial(bind_generated, st, table, column))


def define_policy(st: BindContext, table: TableDesc, expr: ast.Expr) -> Definition:
    binder = policy_binder(QueryBinder(st), table, make_scan(st, table, "").columns)
    st.is_top = False
    return _define_closed(st, expr, partial(binder.bind_condition, what="POLICY"))


def define_row_filter(st: BindContext, table: TableDesc, expr: ast.Expr) -> Definition:
    binder = row_binder(st, table, "publication WHERE expressions")
    return _define_closed(st, expr, partial(binder.bind_condition, what="PUBLICATION WHERE"))


def define_when(st: BindContext, table: TableDesc | ViewDesc, expr: ast.Expr) -> Definition:
    return _define_closed(st, expr, partial(bind_when, st, table))


def define_body(st: BindContext, function: FunctionDesc, text: str) -> Definition:
    """Parse and bind a SQL-standard function body (BEGIN ATOMIC or RETURN), and return the form that the catalog
    stores.
    """
    return define(st, tuple(parse(text)), partial(plan_sql_body, st, function))


def with_drafts_defined(c: DdlContext, table: TableDesc) -> TableDesc:
    """Return the table with each unbound expression (`Draft`) bound. Its columns must have their final positions."""

    def defined(part: Any, field: str, draft: Definition) -> Definition | None:
        if not isinstance(draft, Draft):
            return draft
        if field == "default":
            return define_new_default(c.statement(), part, draft.syntax)
        if isinstance(part, CheckDesc):
            return define_check(c.statement(), table, draft.syntax)
        if isinstance(part, ColumnDesc) and not part.hidden:
            return define_generated(c.statement(), table, part, draft.syntax)
        return define_over(c.statement(), table, draft.syntax, "index expressions")

    return with_definitions(table, defined)


def bind_generated(st: BindContext, table: TableDesc, column: ColumnDesc, expr: ast.Expr) -> Expr:
    """Bind the expression of a generated column over the table's columns."""
    st.is_as_stored = True
    value = row_binder(st, table, "column generation expressions").bind(expr)
    bound = assign(st, value, column)
    for part in walk(coerce(st, value, column_type(column), Coercion.ASSIGNMENT)):
        if isinstance(part, Col) and (used := table.column_at(part.id)).generated is not None:
            places = (
                n.pos for n in nodes_in(expr) if isinstance(n, ast.ColumnRef) and n.parts[-1] == used.name
            )
            raise sql_error(
                SqlState.INVALID_OBJECT_DEFINITION,
                f'cannot use generated column "{used.name}" in column generation expression',
                detail="A generated column cannot reference another generated column.",
                position=next(places, 0),
            )
        if _is_mutable_after_inlining(st, part):
            raise sql_error(SqlState.INVALID_OBJECT_DEFINITION, "generation expression is not immutable")
    if column.is_computed_on_read:
        check_virtual_column(column, value)
    return bound


def is_mutable(part: Expr) -> bool:
    """Whether a call's value may depend on the session. Casts of literals do not count, because they are stored as
    values. Nor do domain checks, which change no value.
    """
    part = part.equal if isinstance(part, IsDistinct) else part
    if not isinstance(part, Call) or part.volatility == "i" or part.name.startswith("domain"):
        return False
    return not (part.cast and isinstance(part.args[0], Untyped))


def _is_mutable_after_inlining(st: BindContext, part: Expr) -> bool:
    if not is_mutable(part):
        return False
    routine = part.fn if isinstance(part, Call) else None
    function = st.catalog.by_id(routine.function_id) if isinstance(routine, RoutineCall) else None
    return not isinstance(function, FunctionDesc) or inlined_functions(st, function) is None


def bind_index_expression(st: BindContext, table: TableDesc, expr: ast.Expr, clause: str) -> Expr:
    """Bind an expression or the predicate of an index over the table's columns."""
    st.is_as_stored = True
    binder = row_binder(st, table, clause)
    bound = binder.bind_condition(expr, "WHERE") if clause == "index predicates" else binder.bind_known(expr)
    if any(_is_mutable_after_inlining(st, part) for part in walk(fold(bound))):
        raise sql_error(
            SqlState.INVALID_OBJECT_DEFINITION,
            f"functions in {clause.removesuffix('s')} must be marked IMMUTABLE",
        )
    if clause != "partition key expressions":
        refuse_virtual(map(table.column_at, columns_of(bound)), "indexes")
    return bound


def row_binder(st: BindContext, table: TableDesc, clause: str = "check constraints") -> ExprBinder:
    """Return a binder of expressions over a stored row. The id of each column is its position."""
    cols = [Col(column_type(column), column.position, column.name) for column in table.columns]
    scope = Scope.of_table(table.name, table, cols)
    name_stored_columns(scope.columns, table, OWN_TABLE, 0)
    return ExprBinder(st, scope, no_rows, clause=clause)


def value_binder(st: BindContext, table: TableDesc, clause: str = "check constraints") -> ExprBinder:
    """Return a `row_binder` for expressions that will be evaluated, in which virtual columns have their values."""
    binder = row_binder(st, table, clause)
    expand_virtual_columns(st, table, binder.scope.columns)
    return binder
