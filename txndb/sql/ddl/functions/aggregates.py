"""CREATE AGGREGATE. An aggregate is stored as a function without a body, so `routines` alters and drops it."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from msgspec.structs import replace

from txndb.exceptions import FeatureNotSupportedError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.binder.scalar.expressions import ExprBinder, no_rows
from txndb.sql.binder.scalar.overloads import is_determined
from txndb.sql.binder.scalar.user_aggregates import called_id, plain_call
from txndb.sql.binder.scope import Scope, must_be_here
from txndb.sql.catalog.descriptors import AggregateDesc, ArgumentDesc, Callee, FunctionDesc
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.functions.routines import argument_of, store_routine
from txndb.sql.ddl.temporary import schema_for
from txndb.sql.functions.resolve import POLYMORPHIC
from txndb.sql.parse import ast
from txndb.sql.parse.ast.routines import CreateAggregate, Formal
from txndb.sql.parse.keywords import words
from txndb.sql.plan.expr import Call, Col, Expr
from txndb.sql.types import parse_text
from txndb.sql.types.core import ANYARRAY, ANYELEMENT, UUID, SqlType, type_by_oid
from txndb.sql.types.representations import ValueKind

_OPTIONS: Final = ("sfunc", "stype", "initcond", "finalfunc", "finalfunc_extra")
_HINTS: Final = words(
    """sspace parallel combinefunc finalfunc_modify msfunc minvfunc mstype msspace minitcond mfinalfunc mfinalfunc_extra
    mfinalfunc_modify"""
)
"""Options of CREATE AGGREGATE that are accepted but not stored, because they only offer other ways to compute the same
value.
"""


async def create_aggregate(c: DdlContext, node: CreateAggregate) -> str:
    name = node.signature.name
    said = {option.name: option.value for option in node.options}
    for option in node.options:
        if option.name not in (*_OPTIONS, *_HINTS):
            raise FeatureNotSupportedError(
                f'aggregate attribute "{option.name}" is not supported', position=option.pos
            )
    must_be_here(c.info, name)
    schema_id = await schema_for(c, replace(name, pos=0))
    arguments = tuple(argument_of(c, formal) for formal in node.signature.formals or ())
    state = argument_of(c, Formal("", _named(said, "stype")))
    if state.domain_id or any(one.mode not in "iv" for one in arguments):
        raise FeatureNotSupportedError(
            "aggregates with output arguments, or a domain as state, are not supported"
        )
    if not is_determined(state.type_oid, [one.type_oid for one in arguments]):
        raise sql_error(SqlState.INVALID_FUNCTION_DEFINITION, "cannot determine transition data type")
    desc, result = _computation(c, said, state.type_oid, arguments)
    made = FunctionDesc(
        0,
        c.info.database_id,
        schema_id,
        name.name,
        arguments,
        ArgumentDesc("", result),
        language="internal",
        volatility="i",
        uses=tuple(one.function_id for one in (desc.step, desc.final) if one and one.function_id),
        aggregate=desc,
    )
    await store_routine(c, made, or_replace=node.or_replace)
    return "CREATE AGGREGATE"


def _named(said: Mapping[str, Any], option: str) -> ast.TypeName:
    found = said.get(option)
    if not isinstance(found, ast.TypeName | str):
        raise sql_error(SqlState.INVALID_FUNCTION_DEFINITION, f"aggregate {option} must be specified")
    return ast.TypeName((found,)) if isinstance(found, str) else found


def _example(oid: int) -> SqlType:
    """Return a concrete type with which to resolve function calls for an argument of type `oid`.

    A polymorphic type is replaced by `uuid` or `uuid[]`, because those have no implicit casts to other types.
    """
    type_ = type_by_oid(oid)
    return (
        type_
        if oid not in POLYMORPHIC
        else type_by_oid(UUID.array)
        if type_.kind == ValueKind.ARRAY
        else UUID
    )


def _computation(
    c: DdlContext, said: Mapping[str, Any], state_oid: int, arguments: Sequence[ArgumentDesc]
) -> tuple[AggregateDesc, int]:
    """Resolve the transition and final functions. Return the aggregate's descriptor and its result type oid."""
    oids = [state_oid, *(one.type_oid for one in arguments)]
    cols = [Col(_example(oid), -at) for at, oid in enumerate(oids)]
    start = said.get("initcond")
    extra = "finalfunc_extra" in said
    step, call = _callee(c, _named(said, "sfunc"), cols)
    if call.type.oid != cols[0].type.oid:
        raise sql_error(
            SqlState.DATATYPE_MISMATCH, f"return type of transition function is not {type_by_oid(state_oid)}"
        )
    if call.strict and start is None and oids[1:2] != [state_oid]:
        raise sql_error(
            SqlState.INVALID_FUNCTION_DEFINITION,
            "a strict transition function needs INITCOND, or an argument of the state's type",
        )
    if not isinstance(start, str | None):
        raise sql_error(SqlState.SYNTAX_ERROR, "initcond must be a string or a number")
    if start is not None and state_oid not in POLYMORPHIC:
        parse_text(cols[0].type, start, c.env)
    final = None
    if "finalfunc" in said:
        final, call = _callee(c, _named(said, "finalfunc"), cols if extra else cols[:1])
    general = (
        {_example(oid).oid: oid for oid in (ANYARRAY.oid, ANYELEMENT.oid, *oids)}
        if POLYMORPHIC & {*oids}
        else {}
    )
    return AggregateDesc(state_oid, step, final, start, extra), general.get(call.type.oid, call.type.oid)


def _callee(c: DdlContext, name: ast.TypeName, args: Sequence[Expr]) -> tuple[Callee, Call]:
    c.statement().naming_for(name.parts, name.pos)  # checks schema privileges, which the call below skips
    call = plain_call(ExprBinder(c.statement(), Scope(), no_rows).applied(name.parts, args))
    return Callee(called_id(call), "" if called_id(call) else name.name), call
