"""Binds IS JSON and the SQL/JSON constructors. They build json, which is then converted to the type of RETURNING.

JSON_ARRAY(1, NULL RETURNING jsonb)
=> the cast to jsonb of a Call that returns the json [1]
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, cast

from msgspec.structs import replace

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.binder.scalar.coerce import coerce
from txndb.sql.binder.scalar.functions import make_function
from txndb.sql.binder.scalar.json_syntax import (
    Clauses,
    JsonInput,
    arguments_of,
    bind_document,
    bind_value,
    clauses_in,
    decoded,
    returning,
    word_of,
)
from txndb.sql.binder.scope import BindsExprs
from txndb.sql.functions import json_build
from txndb.sql.functions.definition import Implementation, identity
from txndb.sql.parse import ast
from txndb.sql.plan.expr import Call, Const, Expr, Not
from txndb.sql.plan.logical import ApplyKind
from txndb.sql.types.casts import Coercion, find_cast
from txndb.sql.types.core import BOOL, BYTEA, JSON, JSONB, NAME, TEXT, SqlType, array_of
from txndb.sql.types.json import predicate


def is_standard(call: ast.FunctionCall) -> bool:
    """Whether a call of `json` or `json_object` is SQL/JSON's, and not of the older function with that name."""
    return not call.args or any(isinstance(arg, ast.JsonSyntax) for arg in call.args)


def bind_is_json(binder: BindsExprs, node: ast.IsJson) -> Expr:
    st = binder.st
    value = decoded(st, binder.bind_known(node.arg))
    if value.type.category == "S":
        value = coerce(st, value, TEXT, Coercion.EXPLICIT)
    elif value.type.oid not in (JSON.oid, JSONB.oid):
        raise sql_error(SqlState.DATATYPE_MISMATCH, f"cannot use type {value.type.base} in IS JSON predicate")
    test = Call(BOOL, "is_json", (value, Const(TEXT, node.kind), Const(BOOL, node.unique)), predicate.is_json)
    return Not(BOOL, test) if node.negated else test


def _returned(binder: BindsExprs, value: Expr, clauses: Clauses, default: SqlType) -> Expr:
    """Convert a json value to the type of RETURNING."""
    st = binder.st
    type_, domain_id = returning(st, clauses, default)
    if type_.oid == BYTEA.oid:
        text = coerce(st, value, TEXT, Coercion.EXPLICIT)
        value = make_function(st, "convert_to", [text, Const(NAME, "UTF8")], ())
    context = Coercion.ASSIGNMENT if type_.category == "S" else Coercion.EXPLICIT
    return binder.in_domain(coerce(st, value, type_, context), domain_id)


def _default_type(types: Sequence[SqlType]) -> SqlType:
    return JSONB if any(type_.oid == JSONB.oid for type_ in types) else JSON


def _constructor(name: str, fn: Implementation, args: Sequence[Expr], types: Sequence[SqlType]) -> Call:
    """Return a call that makes json of values of these types. It is immutable if their casts to text are."""
    casts = (find_cast(type_, TEXT) for type_ in types)
    volatility = "i" if all(one and one.volatility == "i" for one in casts) else "s"
    return Call(JSON, name, tuple(args), partial(fn, tuple(types)), None, False, volatility, "session")


def _pair(node: ast.Expr) -> ast.JsonPair:
    if not isinstance(node, ast.JsonPair):
        raise sql_error(SqlState.SYNTAX_ERROR, "syntax error: expected key : value", position=node.pos)
    return node


def _object(binder: BindsExprs, call: ast.FunctionCall) -> Expr:
    clauses = clauses_in(call.args)
    args: list[Expr] = []
    for pair in map(_pair, arguments_of(call)):
        args += (binder.bind_known(pair.key), bind_value(binder, pair.value))
    types = [arg.type for arg in args]
    options = (
        Const(BOOL, word_of(clauses, "ON NULL") == "ABSENT"),
        Const(BOOL, word_of(clauses, "UNIQUE KEYS") == "WITH"),
    )
    value = _constructor("json_object", json_build.construct_object, (*options, *args), types)
    return _returned(binder, value, clauses, _default_type(types))


def _array(binder: BindsExprs, call: ast.FunctionCall) -> Expr:
    clauses = clauses_in(call.args)
    if "QUERY" in clauses:
        plan, scope = binder.inner_query(cast(ast.Query, clauses["QUERY"].args[0]))
        if len(plan.columns) != 1:
            raise sql_error(SqlState.SYNTAX_ERROR, "subquery must return only one column")
        types = [plan.columns[0].type]
        items = binder.apply(plan, scope, ApplyKind.LIST, array_of(types[0]))
        value = _constructor("json_array", json_build.array_of_query, (items,), types)
    else:
        args = [bind_value(binder, arg) for arg in arguments_of(call)]
        types = [arg.type for arg in args]
        skips_nulls = Const(BOOL, word_of(clauses, "ON NULL") != "NULL")
        value = _constructor("json_array", json_build.construct_array, (skips_nulls, *args), types)
    return _returned(binder, value, clauses, _default_type(types))


def _parsed(binder: BindsExprs, call: ast.FunctionCall) -> Expr:
    value = bind_document(binder, arguments_of(call, 1)[0], JSON)
    if word_of(clauses_in(call.args), "UNIQUE KEYS") != "WITH":
        return value
    return Call(JSON, "json with unique keys", (value,), predicate.check_unique_keys)


def _scalar(binder: BindsExprs, call: ast.FunctionCall) -> Expr:
    value = binder.bind_known(arguments_of(call, 1)[0])
    made = _constructor("json_scalar", identity, (value,), (value.type,))
    return replace(made, fn=json_build.to_json(identity, (value.type,)), strict=True)


def _serialized(binder: BindsExprs, call: ast.FunctionCall) -> Expr:
    clauses = clauses_in(call.args)
    type_ = returning(binder.st, clauses, TEXT).type
    if type_.category != "S" and type_.oid != BYTEA.oid:
        raise sql_error(
            SqlState.DATATYPE_MISMATCH,
            f"cannot use type {type_.base} in RETURNING clause of JSON_SERIALIZE()",
            hint="Try returning a string type or bytea.",
        )
    return _returned(binder, bind_document(binder, arguments_of(call, 1)[0], JSON), clauses, TEXT)


CONSTRUCTORS: Final[dict[str, Callable[[BindsExprs, ast.FunctionCall], Expr]]] = {
    "json": _parsed,
    "json_array": _array,
    "json_object": _object,
    "json_scalar": _scalar,
    "json_serialize": _serialized,
}


def bind_aggregate(binder: BindsExprs, call: ast.FunctionCall) -> Expr:
    """Bind JSON_ARRAYAGG or JSON_OBJECTAGG as the variant of `json_agg` or `json_object_agg` that its clauses name."""
    clauses = clauses_in(call.args)
    (arg,) = arguments_of(call, 1)
    if call.name[-1] == "json_arrayagg":
        name = "json_agg" if word_of(clauses, "ON NULL") == "NULL" else "json_agg_strict"
        args: tuple[ast.Expr, ...] = (JsonInput(arg),)
    else:
        name = "json_object_agg" + "_unique" * (word_of(clauses, "UNIQUE KEYS") == "WITH")
        name += "_strict" * (word_of(clauses, "ON NULL") == "ABSENT")
        args = (JsonInput(_pair(arg).key), JsonInput(_pair(arg).value))
    subquery_count = len(binder.applies)
    types = [] if "RETURNING" in clauses else [binder.bind(one).type for one in args]
    del binder.applies[subquery_count:]  # The arguments were bound only for their types.
    value = binder.bind(replace(call, name=(name,), args=args, oid=ast.BUILT_IN))
    return _returned(binder, value, clauses, _default_type(types))
