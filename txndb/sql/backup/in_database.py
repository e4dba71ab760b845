"""Runs the steps of a restore that may call users' functions.

Those functions must see the restored objects, which may also be in another database than the session's.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

from txndb.exceptions import TxndbError
from txndb.sql.bridge import wait
from txndb.sql.catalog.descriptors import DatabaseDesc
from txndb.sql.ddl.context import DdlContext
from txndb.sql.executor.routine_runtime import routines_of

T = TypeVar("T")
Step = Callable[[], Coroutine[Any, Any, None]]


async def run_in_database(c: DdlContext, database_id: int, step: Step) -> None:
    await _visit(c, database_id, lambda: wait(step()))


async def attempt_in_database(
    c: DdlContext, database_id: int, step: Step, catches: Callable[[TxndbError], bool]
) -> TxndbError | None:
    """Run a step. If it raises an error that `catches` accepts, undo the step and return that error."""
    before = c.catalog
    call_stack = routines_of(c.env).call_stack
    error = await _visit(c, database_id, lambda: call_stack.attempt(lambda: wait(step()), catches))
    if error is not None:
        c.catalog = before
    return error


async def _visit(c: DdlContext, database_id: int, work: Callable[[], T]) -> T:
    database = c.catalog.descriptors[database_id]
    assert isinstance(database, DatabaseDesc)
    routines = routines_of(c.env)
    calls = routines.call_stack

    async def visit() -> T:
        usual_path = calls.maintenance_path
        # A superuser gains nothing by its own path, and a restore must not fail for a routine's unqualified names.
        if c.acl_checker.superuser and c.info.parameters is not None:
            calls.maintenance_path = c.info.parameters.show("search_path")
        try:
            with calls.visiting(c.catalog, database):
                return work()
        finally:
            calls.maintenance_path = usual_path

    return await routines.entered(c.x, visit, None)
