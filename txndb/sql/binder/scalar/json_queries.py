"""Binds JSON_EXISTS, JSON_VALUE and JSON_QUERY. A call gives an outcome and a value, between which a CASE chooses.

JSON_VALUE(j, '$.a' DEFAULT 'x' ON EMPTY)
=> CASE WHEN outcome = EMPTY THEN 'x' ELSE value END, where (outcome, value) is the call's result
"""

from __future__ import annotations

from functools import partial
from operator import eq, itemgetter
from typing import Final, cast

from msgspec.structs import replace

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.binder.scalar.coerce import coerce
from txndb.sql.binder.scalar.corrections import as_defined
from txndb.sql.binder.scalar.domains import domain_of_elements
from txndb.sql.binder.scalar.json_syntax import (
    Clauses,
    Target,
    arguments_of,
    bind_document,
    bind_value,
    clauses_in,
    returning,
    word_of,
)
from txndb.sql.binder.scalar.revisions import (
    reads_zone_names,
    with_json_semantics,
)
from txndb.sql.binder.scope import BindsExprs
from txndb.sql.functions import json_build
from txndb.sql.functions.json_queries import EMPTY, FAILED, Passing, QueryFunction
from txndb.sql.parse import ast
from txndb.sql.parse.walk import nodes_in
from txndb.sql.plan.expr import (
    Call,
    Case,
    Const,
    Expr,
    Let,
    Not,
    Operand,
    SetCall,
    WindowCall,
    needs_grouping,
    walk,
)
from txndb.sql.types.casts import Coercion, find_cast
from txndb.sql.types.core import BOOL, INT4, JSONB, JSONPATH, RECORD, TEXT, UNKNOWN
from txndb.sql.types.corrections import Correction
from txndb.sql.types.json.pathtext import has_datetime_methods
from txndb.sql.types.json.text import canonical

BEHAVIORS: Final = {
    "json_exists": ("FALSE", "TRUE", "UNKNOWN", "ERROR"),
    "json_value": ("NULL", "ERROR", "DEFAULT"),
    "json_query": ("NULL", "ERROR", "DEFAULT", "EMPTY ARRAY", "EMPTY OBJECT"),
}
"""What each function allows before ON EMPTY and ON ERROR. The first is its default."""
_RESULTS: Final = {"json_exists": BOOL, "json_value": TEXT, "json_query": JSONB}
_ITEMS: Final = {"TRUE": True, "FALSE": False, "EMPTY ARRAY": [], "EMPTY OBJECT": {}}
_EVENTS: Final = {"ON EMPTY": EMPTY, "ON ERROR": FAILED}


def query_function(name: str, target: Target, clauses: Clauses) -> QueryFunction:
    """Check the clauses of a function or of a column of JSON_TABLE, and return what evaluates it."""
    for event in _EVENTS:
        if event in clauses and clauses[event].word not in BEHAVIORS[name]:
            raise sql_error(
                SqlState.SYNTAX_ERROR,
                f"invalid {event} behavior",
                detail=f"Only {', '.join(BEHAVIORS[name])} are allowed.",
                position=clauses[event].pos,
            )
    wrapper = word_of(clauses, "WRAPPER", "WITHOUT")
    omits_quotes = word_of(clauses, "QUOTES") == "OMIT"
    if omits_quotes and wrapper != "WITHOUT":
        raise sql_error(
            SqlState.SYNTAX_ERROR, "SQL/JSON QUOTES behavior must not be specified when WITH WRAPPER is used"
        )
    return QueryFunction(
        name=name,
        result=target.type,
        wrapper=wrapper,
        omits_quotes=omits_quotes,
        raises_on_empty=word_of(clauses, "ON EMPTY") == "ERROR",
        raises_on_error=word_of(clauses, "ON ERROR") == "ERROR",
    )


def has_constrained_text(binder: BindsExprs, target: Target) -> bool:
    """Return whether the result is a string of a domain with constraints."""
    value = Operand(target.type)
    return target.type.category == "S" and binder.in_domain(value, target.domain_id) is not value


def bind_passing(binder: BindsExprs, clauses: Clauses) -> tuple[Passing, list[Expr]]:
    variables = cast("tuple[ast.NamedArg, ...]", clauses["PASSING"].args) if "PASSING" in clauses else ()
    values = []
    for variable in variables:
        value = bind_value(binder, variable.value, JSONB, is_variable=True)
        if value.type.category != "D" and value.type.oid != JSONB.oid:
            as_text = find_cast(value.type, TEXT)
            convert = json_build.to_json(canonical, (value.type,))
            value = Call(
                JSONB,
                "to_jsonb",
                (value,),
                convert,
                None,
                True,
                as_text.volatility if as_text else "s",
                "session",
            )
        values.append(value)
    return Passing(tuple(one.name for one in variables), tuple(value.type for value in values)), values


def _behavior(binder: BindsExprs, function: QueryFunction, clause: ast.JsonClause | None) -> Expr:
    """Return the value of an ON EMPTY or ON ERROR clause."""
    word = clause.word if clause else BEHAVIORS[function.name][0]
    result = function.result
    if word in _ITEMS:
        return Call(result, word.lower(), (), partial(function.convert, item=_ITEMS[word]), needs="session")
    if clause is None or word != "DEFAULT":
        return Const(result, None)
    node = cast(ast.Expr, clause.args[0])
    value = binder.bind(node)
    reads_rows = any(isinstance(one, ast.ColumnRef | ast.Query) for one in nodes_in(node))
    if (
        reads_rows
        or needs_grouping(value)
        or any(isinstance(one, SetCall | WindowCall) for one in walk(value))
    ):
        raise sql_error(
            SqlState.DATATYPE_MISMATCH,
            "can only specify a constant, non-aggregate function, or operator expression for DEFAULT",
            position=node.pos,
        )
    context = Coercion.ASSIGNMENT if result.category == "S" else Coercion.EXPLICIT
    try:
        return coerce(binder.st, value, result, context, position=node.pos)
    except SqlError:
        if not isinstance(value, Const) or value.value is not None:
            raise
    return Const(result, None)


def with_behaviors(
    binder: BindsExprs, function: QueryFunction, clauses: Clauses, domain_id: int, outcome: Expr, value: Expr
) -> Expr:
    """Return the final result of a function, from the outcome and the value that evaluating it gives."""
    behaviors = {event: _behavior(binder, function, clauses.get(event)) for event in _EVENTS}
    whens: list[tuple[Expr, Expr]] = [
        (Call(BOOL, "=", (outcome, Const(INT4, _EVENTS[event])), eq), binder.in_domain(behavior, domain_id))
        for event, behavior in behaviors.items()
        if behavior != Const(function.result, None)
    ]
    if domain_id and not function.raises_on_error:
        on_error = binder.in_domain(behaviors["ON ERROR"], domain_id)
        whens.append((Not(BOOL, binder.meets_domain(value, domain_id)), on_error))
        domain_id = domain_of_elements(binder.st, value, domain_id)
    checked = binder.in_domain(value, domain_id)
    return Case(value.type, tuple(whens), checked) if whens else checked


def _bind_path(binder: BindsExprs, node: ast.Expr) -> Expr:
    path = binder.bind(node)
    if path.type.oid != UNKNOWN.oid and find_cast(path.type, JSONPATH) is None:
        message = f"JSON path expression must be of type jsonpath, not of type {path.type.base}"
        raise sql_error(SqlState.DATATYPE_MISMATCH, message, position=node.pos)
    return coerce(binder.st, path, JSONPATH, Coercion.EXPLICIT)


def bind_query_function(binder: BindsExprs, call: ast.FunctionCall) -> Expr:
    name = call.name[-1]
    clauses = clauses_in(call.args)
    document_node, path_node = arguments_of(call, 2)
    if name == "json_value" and word_of(clauses, "RETURNING"):
        raise sql_error(
            SqlState.SYNTAX_ERROR, "cannot specify FORMAT JSON in RETURNING clause of JSON_VALUE()"
        )
    target = returning(binder.st, clauses, _RESULTS[name])
    function = query_function(name, target, clauses)
    if (
        name == "json_value"
        and has_constrained_text(binder, target)
        and binder.st.corrects(call, Correction.EXPRESSIONS)
    ):
        function = replace(function, keeps_json_text=True)
    document = bind_document(binder, document_node, JSONB)
    path = _bind_path(binder, path_node)
    path_text = path.value if isinstance(path, Const) else None
    function = replace(function, reads_zone_names=reads_zone_names(binder.st, call, path_text))
    passing, values = bind_passing(binder, clauses)
    input_cast = find_cast(UNKNOWN, target.type)
    is_immutable = (
        isinstance(path, Const)
        and not has_datetime_methods(path.value or "")
        and all(type_.oid == JSONB.oid for type_ in passing.types)
        and input_cast is not None
        and input_cast.volatility == "i"
    )
    # Calls are equal if their names and arguments are, so one argument spells out the clauses.
    words = [f"{one.word} {one.kind}" for one in clauses.values() if one.word]
    words += ["AS JSON TEXT"] * function.keeps_json_text
    description = Const(TEXT, " ".join((*passing.names, f"RETURNING {target.type}", *words)))
    args = (description, document, path, *values)
    evaluated = Call(
        RECORD,
        name,
        args,
        partial(function, passing),
        strict=False,
        volatility="i" if is_immutable else "s",
        needs="session",
    )
    evaluated = with_json_semantics(binder.st, evaluated, target.type)
    outcome = Call(INT4, "outcome", (Operand(RECORD),), itemgetter(0), "{0}[0]")
    value = Call(target.type, "value", (Operand(RECORD),), itemgetter(1), "{0}[1]")
    return Let(
        target.type,
        as_defined(binder.st, call, evaluated),
        with_behaviors(binder, function, clauses, target.domain_id, outcome, value),
    )
