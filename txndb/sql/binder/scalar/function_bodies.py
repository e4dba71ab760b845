"""Binds the body of a simple SQL function in the place of its call, where PostgreSQL does.

    with_tax(price)                     => round(price * 1.19, 2)
    FROM posts_above(100) WHERE id = 7  => FROM (SELECT * FROM posts WHERE score >= 100) WHERE id = 7

A body is first bound in a context of its own. If anything is wrong with it, such as a missing privilege, the call stays
a call, and fails when it runs. The plan depends on the function and on all that its body names, as on any other object.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Final

from txndb.exceptions import SqlError
from txndb.sql.binder.definitions.restorer import restore
from txndb.sql.binder.scalar.coerce import coerce, retype
from txndb.sql.binder.scalar.variables import Variables, argument_slots
from txndb.sql.binder.scope import BindContext, Scope, Subquery
from txndb.sql.catalog.acl.lists import EXECUTE
from txndb.sql.catalog.descriptors import FunctionDesc, TableDesc
from txndb.sql.parse import ast, parse
from txndb.sql.parse.walk import nodes_in
from txndb.sql.plan.expr import (
    Aggregate,
    Call,
    Col,
    Const,
    Expr,
    InList,
    IsDistinct,
    Not,
    Operand,
    Param,
    Quantified,
    SetCall,
    columns_of,
    is_volatile,
    transform,
    walk,
)
from txndb.sql.plan.logical import Logical, Project
from txndb.sql.plan.routine_call import RoutineCall
from txndb.sql.types.casts import Coercion
from txndb.sql.types.core import SqlType
from txndb.sql.types.corrections import ALL_CORRECTIONS, AS_STATEMENT
from txndb.sql.types.representations import ValueKind

DEPTH_MAX: Final = 4
"""How many inlined functions may be nested."""
BODIES_MAX: Final = 40
"""How many bodies may be tried for one call, with all that they call. A call that needs more stays a call."""
BODY_CHARS_MAX: Final = 10_000
REPEATED_NODES_MAX: Final = 4
"""The size of the largest argument that may be computed once for each of its uses."""
_VOLATILITIES: Final = "isv"


def inlined_value(
    st: BindContext, function: FunctionDesc, call: Call, subqueries: Sequence[Subquery]
) -> Expr | None:
    """Return the expression that a call stands for, or None. Its arguments may read the results of `subqueries`."""
    if function.returns_set or call.type.kind == ValueKind.RECORD or call.type.category == "P":
        return None
    if (tried := try_body(st, function, call)) is None:
        return None
    inner, query, plan = tried
    if (body := single_expression(query, plan)) is None or inner.outer_count or inner.scanned_tables:
        return None
    try:
        body = coerce(inner, body, call.type, Coercion.ASSIGNMENT)
    except SqlError:
        return None
    if not can_take_collation(st, body, call.type):
        return None
    body = retype(body, call.type)
    volatility = max((part.volatility for part in calls_in(body)), key=_VOLATILITIES.index, default="i")
    if volatility == "v" or (volatility == "s" and function.volatility == "i"):
        return None
    has_lists = any(isinstance(part, InList | Quantified) for part in walk(body))  # 1 IN (1, NULL) is true.
    if function.strict and (has_lists or not is_strict(body, len(call.args))):
        return None
    uses = Counter(part.index for part in walk(body) if isinstance(part, Param))
    if any(uses[at] > 1 and not _is_cheap(arg) for at, arg in enumerate(call.args)):
        return None
    ignored_ids = {id_ for at, arg in enumerate(call.args) if not uses[at] for id_ in columns_of(arg)}
    if ignored_ids and any(column.id in ignored_ids for column, *_ in subqueries):
        return None  # The subquery would seem to lie outside an aggregate around the call.
    st.relations |= inner.relations
    st.session_value_count += inner.session_value_count
    for flag in ("calls", "shares_snapshot", "needs_own_transaction", "reads_catalog", "resolves_names"):
        setattr(st, flag, getattr(st, flag) or getattr(inner, flag))
    return transform(body, lambda part: call.args[part.index] if isinstance(part, Param) else None)


def _is_cheap(arg: Expr) -> bool:
    calls_routine = any(isinstance(call.fn, RoutineCall) for call in calls_in(arg))
    return not calls_routine and len(list(walk(arg))) <= REPEATED_NODES_MAX


def _may_be_one_expression(query: ast.Query) -> bool:
    """Tell from the syntax, which is much faster than binding."""
    has_subquery = sum(isinstance(node, ast.Query) for node in nodes_in(query)) > 1
    return isinstance(query.body, ast.Select) and not (query.body.from_ or has_subquery)


def can_take_collation(st: BindContext, value: Expr, target: SqlType) -> bool:
    """Whether `retype` gives a value the collation of `target`. A cast without one inherits that of its operand."""
    return target.collation is not None or value.type.collation in (None, st.collation)


def try_body(
    st: BindContext, function: FunctionDesc, call: Call
) -> tuple[BindContext, ast.Query, Logical] | None:
    """Bind a function's body apart from the statement, if it is one query that only reads, and may be inlined."""
    routine = call.fn
    assert isinstance(routine, RoutineCall)
    if not (_may_be_inlined(st, function, routine) and all(map(_may_be_moved, call.args))):
        return None
    tried_ids = [] if st.tried_function_ids is None else st.tried_function_ids
    tried_ids.append(function.id)
    if len(tried_ids) > BODIES_MAX:
        return None
    types = [
        type_ for type_, formal in zip(routine.types, function.arguments, strict=True) if formal.mode in "ibv"
    ]
    inner = BindContext(st.catalog, st.info, st.virtual, list(types), st.context)
    inner.variables = Variables(argument_slots(function.name, function.inputs), len(types))
    inner.required_privileges.in_policies += st.required_privileges.in_policies
    inner.tried_function_ids = tried_ids
    inner.inlining = (*(st.inlining or ()), function.id)
    try:
        statements = (
            restore(st.catalog, function.sql_body, None, AS_STATEMENT)
            if function.sql_body
            else parse(function.body)
        )
        if len(statements) != 1 or not isinstance(statements[0], ast.Query):
            return None
        if not (function.returns_set or _may_be_one_expression(statements[0])):
            return None
        query = inner.variables.prepared(inner, statements[0])
        assert isinstance(query, ast.Query)
        inner.is_top = False
        assert st.query_binder is not None
        inner.query_binder = st.query_binder
        plan, _ = st.query_binder(inner).bind_query(query, Scope())
        inner.required_privileges.check_all()
    except SqlError:
        return None
    does_more = inner.may_write or inner.has_effects or inner.locking_query_count or inner.as_of_clauses
    return None if does_more or len(tried_ids) > BODIES_MAX else (inner, query, plan)


def _may_be_inlined(st: BindContext, function: FunctionDesc, call: RoutineCall) -> bool:
    if st.inlining is None or st.is_as_stored or len(st.inlining) >= DEPTH_MAX or function.id in st.inlining:
        return False
    semantics = st.context.semantics
    is_stored = function.is_immutable or semantics.is_stored
    return (
        has_simple_header(function)
        and len(function.body) <= BODY_CHARS_MAX
        and not any(result.domain_id for result in (function.result, *function.outputs))
        and call.function_version in (0, semantics.major)
        and not (is_stored and function.corrections < ALL_CORRECTIONS)
        and st.required_privileges.user.has(function, EXECUTE)
        and not (function.is_immutable and _is_in_definitions(st, function))
    )


def has_simple_header(function: FunctionDesc) -> bool:
    """Whether a routine is a SQL function that runs with its caller's role and settings."""
    has_own_context = function.security == "definer" or bool(function.settings)
    return function.language == "sql" and function.kind == "function" and not has_own_context


def _may_be_moved(arg: Expr) -> bool:
    """A column with an id below 1 stands for an argument of a user's aggregate, which needs a call."""
    return not is_volatile(arg) and not any(
        isinstance(part, Aggregate | Operand | SetCall) or (isinstance(part, Col) and part.id < 1)
        for part in walk(arg)
    )


def _is_in_definitions(st: BindContext, function: FunctionDesc) -> bool:
    """Whether one of the statement's tables has an index or a partition key that uses the function.

    Its calls must then stay calls, so that they match. The first answer holds, so that equal calls stay equal.
    """
    if function.id not in st.defining_functions:
        tables = map(st.catalog.by_id, st.scanned_tables.union(st.relations))
        st.defining_functions[function.id] = any(
            function.id in ids_in_definitions(table) for table in tables if isinstance(table, TableDesc)
        )
    return st.defining_functions[function.id]


def ids_in_definitions(table: TableDesc) -> Iterator[int]:
    """Yield the ids of the objects that those definitions of a table use which must be immutable."""
    for column in table.columns:
        yield from column.generated.used_ids if column.generated else ()
    for part in table.partition_key:
        yield from part.expression.used_ids


def single_expression(query: ast.Query, plan: Logical) -> Expr | None:
    """Return the value of a query that is no more than `SELECT expression`, and otherwise None."""
    if not (isinstance(plan, Project) and len(plan.exprs) == 1) or plan.input.columns or plan.input.inputs():
        return None
    return (
        None if query.with_ or not isinstance(query.body, ast.Select) or query.body.from_ else plan.exprs[0]
    )


def calls_in(body: Expr) -> list[Call]:
    parts = (part.equal if isinstance(part, IsDistinct) else part for part in walk(body))
    return [part for part in parts if isinstance(part, Call)]


def is_strict(body: Expr, input_count: int) -> bool:
    """Whether a body gives NULL for any NULL argument. Only then does PostgreSQL inline a STRICT function."""
    parts = list(walk(body))
    used = {part.index for part in parts if isinstance(part, Param)}
    return len(used) == input_count and all(
        part.strict if isinstance(part, Call) else isinstance(part, Const | Param | Not | InList | Quantified)
        for part in parts
    )
