"""Takes the advisory locks that a batch of rows is certain to ask for, so that they share their requests.

Nobody can tell, because the locks are taken in the order of the rows, and only up to the first that is not free. The
calls then find them held.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable
from contextlib import suppress
from typing import Final

from txndb.exceptions import SqlError
from txndb.sql.catalog.virtual import session_of
from txndb.sql.executor.codegen import Batch, Codegen, batch_project
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.operators.base import Operator, Rows
from txndb.sql.plan.expr import Call, Col, Const, Expr, Param, walk

_IS_SHARED: Final = {
    "pg_advisory_xact_lock": False,
    "pg_try_advisory_xact_lock": False,
    "pg_advisory_xact_lock_shared": True,
    "pg_try_advisory_xact_lock_shared": True,
}


class LockAhead(Operator):
    """Passes its input on, after taking the locks whose keys `make` computes."""

    input: Operator
    make: Batch
    shared: bool
    is_on_demand: bool
    """Whether the locks are for the query's result, of which the client may fetch only a part."""

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        async for batch in self.input.batches(x):
            keys: Rows = []
            if len(batch) > 1 and (x.is_read_to_end or not self.is_on_demand):
                with suppress(SqlError):  # The call reports it, when it has reached that row.
                    keys = await x.map(self.make, batch)
            if keys := [key for key in keys if None not in key]:
                await session_of(x.env).info.backend.locks.take_ahead(keys, shared=self.shared)
            yield batch


def locking_ahead(
    below: Operator, gen: Codegen, exprs: Iterable[Expr], *, is_on_demand: bool = False
) -> Operator:
    """Return the input for an operator that evaluates `exprs` for every row of each batch of `below`."""
    match [expr for expr in exprs if not isinstance(expr, Col | Const | Param)]:
        case [Call(name=name, args=args)] if name in _IS_SHARED:
            calls = (node for arg in args for node in walk(arg) if isinstance(node, Call))
            if not any(call.volatility == "v" or call.needs == "session" for call in calls):
                return LockAhead(below, batch_project(gen, args), _IS_SHARED[name], is_on_demand)
    return below
