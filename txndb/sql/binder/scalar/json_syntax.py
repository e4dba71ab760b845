"""Binds the parts that the SQL/JSON functions share: their clauses, FORMAT JSON and RETURNING."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple, NoReturn, cast

from txndb.exceptions import FeatureNotSupportedError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.binder.scalar.coerce import coerce, resolve_type_name
from txndb.sql.binder.scalar.domains import find_domain
from txndb.sql.binder.scalar.functions import make_function
from txndb.sql.binder.scope import BindContext, BindsExprs
from txndb.sql.parse import ast
from txndb.sql.plan.expr import Const, Expr
from txndb.sql.types.casts import Coercion
from txndb.sql.types.core import BYTEA, JSON, JSONB, NAME, SqlType

Clauses = dict[str, ast.JsonClause]
"""Clauses by their kind."""


class JsonInput(ast.Expr, frozen=True, eq=False):
    """Passes a value that may have FORMAT JSON to an ordinary function. It does not come from the parser."""

    value: ast.Expr


class Target(NamedTuple):
    """The type that a function or a column of JSON_TABLE returns."""

    type: SqlType
    domain_id: int = 0


def clauses_in(items: Iterable[ast.Node]) -> Clauses:
    return {item.kind: item for item in items if isinstance(item, ast.JsonClause)}


def word_of(clauses: Clauses, kind: str, default: str = "") -> str:
    return clauses[kind].word if kind in clauses else default


def arguments_of(call: ast.FunctionCall, count: int | None = None) -> list[ast.Expr]:
    """Return the arguments before a call's clauses. Raise 42601 unless there are `count` of them."""
    args = [arg for arg in call.args if not isinstance(arg, ast.JsonClause)]
    if count not in (None, len(args)):
        raise sql_error(
            SqlState.SYNTAX_ERROR,
            f"{call.name[-1].upper()} takes {count} argument{'s' * (count != 1)}",
            position=call.pos,
        )
    return args


def refuse_aggregate_clauses(call: ast.FunctionCall) -> None:
    if (
        call.star
        or call.distinct
        or call.variadic
        or call.order_by
        or call.within
        or call.filter
        or call.over
    ):
        message = f"{call.name[-1].upper()} is not an aggregate function"
        raise sql_error(SqlState.SYNTAX_ERROR, message, position=call.pos)


def refuse_misplaced(binder: BindsExprs, node: ast.JsonSyntax) -> NoReturn:
    what = "FORMAT JSON" if isinstance(node, ast.JsonFormatted) else "a pair of key and value"
    raise sql_error(SqlState.SYNTAX_ERROR, f"syntax error: {what} is not allowed here", position=node.pos)


def decoded(st: BindContext, value: Expr) -> Expr:
    """Convert bytea to text as UTF-8, and leave other types as they are."""
    if value.type.oid != BYTEA.oid:
        return value
    return make_function(st, "convert_from", [value, Const(NAME, "UTF8")], ())


def bind_value(
    binder: BindsExprs, node: ast.Expr, parsed_as: SqlType = JSON, *, is_variable: bool = False
) -> Expr:
    """Bind an argument. With FORMAT JSON, a string is parsed as the type `parsed_as`.

    Only a variable of PASSING may have that clause without being a string.
    """
    if not isinstance(node, ast.JsonFormatted):
        return binder.bind_known(node)
    value = binder.bind_known(node.arg)
    if "ENCODING" in node.format and value.type.oid != BYTEA.oid:
        message = "JSON ENCODING clause is only allowed for bytea input type"
        raise sql_error(SqlState.DATATYPE_MISMATCH, message, position=node.pos)
    if value.type.oid in (JSON.oid, JSONB.oid):
        return value
    if value.type.oid != BYTEA.oid and value.type.category != "S":
        if is_variable:
            return value
        message = "cannot use non-string types with explicit FORMAT JSON clause"
        raise sql_error(SqlState.DATATYPE_MISMATCH, message, position=node.pos)
    return coerce(binder.st, decoded(binder.st, value), parsed_as, Coercion.EXPLICIT)


def bind_document(binder: BindsExprs, node: ast.Expr, type_: SqlType) -> Expr:
    """Bind an argument that is a JSON document even without FORMAT JSON, as the type json or jsonb."""
    value = decoded(binder.st, bind_value(binder, node, type_))
    return coerce(binder.st, value, type_, Coercion.EXPLICIT, position=node.pos)


def bind_target(st: BindContext, name: ast.TypeName, format_: str) -> Target:
    type_ = resolve_type_name(st, name)
    if type_.category == "P":
        raise FeatureNotSupportedError("returning pseudo-types is not supported in SQL/JSON functions")
    if "ENCODING" in format_ and type_.oid != BYTEA.oid:
        raise FeatureNotSupportedError("cannot set JSON encoding for non-bytea output types")
    if format_ and type_.category != "S" and type_.oid not in (BYTEA.oid, JSON.oid, JSONB.oid):
        raise FeatureNotSupportedError("cannot use JSON format with non-string output types")
    domain = find_domain(st, name)
    return Target(type_, domain.id if domain else 0)


def returning(st: BindContext, clauses: Clauses, default: SqlType) -> Target:
    clause = clauses.get("RETURNING")
    return (
        Target(default)
        if clause is None
        else bind_target(st, cast(ast.TypeName, clause.args[0]), clause.word)
    )
