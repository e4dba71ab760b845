"""Checks the values of parameters that a client has declared as domains, with PREPARE or in a Parse message.

A plan knows only a domain's base type, so the values are checked before the statement runs.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import cast

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.catalog.descriptors import SchemaDesc, TableDesc, TypeDesc, ViewDesc
from txndb.sql.parse import ast
from txndb.sql.parse.deparse import deparse
from txndb.sql.session.blocks.block import Block, reading
from txndb.sql.session.planning.source import typed_source
from txndb.sql.session.queries.prepared import PreparedStatement
from txndb.sql.session.session import Session
from txndb.sql.types.casts import Coercion, find_cast
from txndb.sql.types.core import SqlType, type_owner


async def checked_for_bind(
    session: Session, prepared: PreparedStatement, values: Sequence[Datum]
) -> Sequence[Datum]:
    """Run `checked_values` for a Bind message, under the session's timeouts and cancellation."""
    if session.status == "E":
        session.check_allowed_after_failure(prepared.source)
        return values
    return await session.guard.run(checked_values(session, prepared, values, session.transactions.current))


async def checked_values(
    session: Session, prepared: PreparedStatement, values: Sequence[Datum], block: Block | None
) -> Sequence[Datum]:
    """Return the values with their domains' type modifiers applied. Raise an error if one violates its domain.

    The values are cast in a SELECT, because a domain's CHECK may call functions, which need a running statement.
    """
    with reading(session.services, block) as used:
        catalog = await used.catalog_use.tracking_catalog()
    checked = list(values)
    tests = []
    for index, oid, name in prepared.constrained:
        stored = catalog.by_id(type_owner(oid))  # It may have been renamed since.
        if not isinstance(stored, TypeDesc | TableDesc | ViewDesc):
            raise sql_error(SqlState.UNDEFINED_OBJECT, f'type "{name}" does not exist')
        if isinstance(stored, TypeDesc) and stored.typmod >= 0 and checked[index] is not None:
            checked[index] = _with_modifier(checked[index], prepared.param_types[index], stored.typmod)
        schema = cast(SchemaDesc, catalog.by_id(stored.schema_id))
        type_name = ast.TypeName((schema.name, stored.name), array_dims=oid % 2)
        tests.append(f"{deparse(ast.Cast(ast.Param(index + 1), type_name))} IS NULL")
    await session.run_inner(
        typed_source(f"SELECT {', '.join(tests)}", None, prepared.param_types), checked, block
    )
    return checked


def _with_modifier(value: Datum, type_: SqlType, typmod: int) -> Datum:
    """Round or pad a value as an assignment does. Unlike a cast, this raises an error for a string that is too long."""
    assignment = find_cast(type_.base, type_.with_typmod(typmod), Coercion.ASSIGNMENT)
    return value if assignment is None or assignment.fn is None else assignment.fn(value)
