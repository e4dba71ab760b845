"""Turns the FunctionCall message, which names a function by its oid, into a prepared query that calls it."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from txndb.exceptions import FeatureNotSupportedError, InFailedTransactionError, ProtocolError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.descriptors import FIRST_USER_ID
from txndb.sql.session.queries.prepared import PreparedStatement
from txndb.sql.session.session import ABORTED, Session
from txndb.sql.system.lookup import find_row, namespace_name
from txndb.sql.types.core import type_by_oid
from txndb.sql.types.text.strings import quote_ident

_STATEMENT_NAME: Final = "\0function call"
"""No client can give a statement this name."""


async def prepare_call(session: Session, function_oid: int, argument_count: int) -> PreparedStatement:
    """Return a query with one parameter for each argument of a function, and its result as the only value."""
    if session.status == "E":
        raise InFailedTransactionError(ABORTED)
    async with session.current_names():
        functions = session.context.functions
        context = replace(functions, catalog=functions.catalog.tracking(None))
        function = find_row(context, "pg_proc", oid=function_oid)
        if function is None:
            raise sql_error(SqlState.UNDEFINED_FUNCTION, f"function with OID {function_oid} does not exist")
        name = f"{quote_ident(namespace_name(context, function['pronamespace']))}.{quote_ident(function['proname'])}"
    type_oids = function["proargtypes"]
    is_polymorphic = any(type_by_oid(oid).category == "P" for oid in type_oids)
    if function["prokind"] != "f" or function["proretset"] or is_polymorphic:
        raise FeatureNotSupportedError(f'cannot call function "{function["proname"]}" via fastpath interface')
    if argument_count != len(type_oids):
        raise ProtocolError(
            f"function call message contains {argument_count} arguments but function requires {len(type_oids)}"
        )
    arguments = [f"${number}" for number in range(1, argument_count + 1)]
    if function["provariadic"] and function_oid >= FIRST_USER_ID:
        arguments[-1] = f"VARIADIC {arguments[-1]}"
    prepared = await session.prepare(_STATEMENT_NAME, f"SELECT {name}({', '.join(arguments)})", type_oids)
    session.close_prepared(_STATEMENT_NAME)
    session.backend_status.query = prepared.text
    return prepared
