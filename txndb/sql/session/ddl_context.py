"""Gives DDL what it needs of a session and its transaction."""

from __future__ import annotations

from functools import partial

from txndb.sql.ddl.context import DdlContext
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.executable import Executable
from txndb.sql.plan.physical import Plan
from txndb.sql.session.blocks.block import Block
from txndb.sql.session.running.execution import Execution
from txndb.sql.session.session import Session


async def ddl_context(session: Session, block: Block, what: str) -> DdlContext:
    """Return the context for DDL in the transaction of `block`."""
    txn = block.write_txn(what)
    # DDL locks whole tables, and would starve if it waited as READ COMMITTED writers do, without queueing.
    txn.waits.no_wound = False
    catalog_use = block.catalog_use
    if catalog_use.must_be_newest:  # The last attempt may have met private DDL.
        await catalog_use.catch_up()
    x = session.context.exec_context(block, await catalog_use.tracking_catalog(), ())
    services = session.services
    run_plan = partial(_run_plan, session, block)
    info = session.context.info
    return DdlContext(
        services.kv, services.ids, txn, x, info, services.virtual, session.env, run_plan=run_plan
    )


async def _run_plan(session: Session, block: Block, plan: Plan, x: ExecContext) -> int:
    executable = Executable(x.catalog, plan)
    x.view = block.statement_view()  # A restart must not move the view of the enclosing DDL.
    count, _ = await Execution(session.transactions, block, executable, x, x.params).run(executable.run)
    return count
