"""DDL that may call user-defined functions: in defaults, checks, indexes, queries and TRUNCATE triggers."""

from __future__ import annotations

from functools import partial

from txndb.sql.ddl.context import DdlContext, DdlOutcome
from txndb.sql.ddl.dispatch import run_ddl
from txndb.sql.ddl.drop import truncated_tables
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.routine_runtime import routines_of, watching_writes
from txndb.sql.executor.triggers import Triggers
from txndb.sql.parse import ast
from txndb.sql.routines.call_stack import in_use


async def run_with_functions(c: DdlContext, node: ast.Statement) -> DdlOutcome:
    """Run a DDL statement that may call user-defined functions.

    The functions see the catalog from before the DDL, so raise 55006 if they wrote to a table that the DDL changed.
    """
    before = c.catalog
    with watching_writes(c.x) as written:
        outcome: DdlOutcome = await routines_of(c.env).entered(c.x, partial(run_ddl, c, node), None)
    for table in map(before.descriptors.__getitem__, sorted(written.tables)):
        if c.catalog.descriptors.get(table.id) != table:
            raise in_use("change", table.name)
    return outcome


async def before_truncate(c: DdlContext, node: ast.Truncate) -> ExecContext:
    """Fire the BEFORE TRUNCATE triggers and queue the AFTER triggers. Return the execution context that holds the
    queue.
    """
    tables = truncated_tables(c, node)

    async def fire() -> None:
        for table in tables:
            triggers = Triggers(c.x, table, "TRUNCATE")
            triggers.begin()
            triggers.end()

    await routines_of(c.env).entered(c.x, fire, [table.id for table in tables])
    return c.x
