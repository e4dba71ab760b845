"""Gives DDL what it needs of a session and its transaction."""

from __future__ import annotations

from functools import partial

from txndb.sql.ddl.context import DdlContext
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.executable import Executable
from txndb.sql.plan.physical import Plan
from txndb.sql.session.blocks.block import Block
from txndb.sql.session.blocks.migrations import altered_tables_read
from txndb.sql.session.ddl_attempts import DdlAttempt
from txndb.sql.session.running.execution import Execution
from txndb.sql.session.session import Session


async def ddl_context(
    session: Session, block: Block, what: str, attempt: DdlAttempt | None = None
) -> DdlContext:
    """Return the context for DDL in the transaction of `block`. A client's statement has an `attempt`."""
    txn = block.write_txn(what)
    catalog_use = block.catalog_use
    if attempt is None or not (catalog_use.lease and catalog_use.lease.no_wound):
        # Without descriptor and metadata locks, only wound-wait keeps DDL from starving.
        txn.waits.no_wound = False
    if attempt is None:
        if catalog_use.must_be_newest:  # The last attempt may have met private DDL.
            await catalog_use.catch_up()
        await catalog_use.tracking_catalog()
        attempt = DdlAttempt(block)
    assert catalog_use.catalog is not None
    x = session.context.exec_context(block, catalog_use.catalog, ())
    if attempt.is_tentative:
        x.catalog = attempt.tracking(x.catalog)
    services = session.services
    run_plan = partial(_run_plan, session, block, attempt)
    info = session.context.info
    return DdlContext(
        services.kv,
        services.ids,
        txn,
        x,
        info,
        services.virtual,
        session.env,
        run_plan,
        attempt,
        services.old_formats,
    )


async def _run_plan(session: Session, block: Block, attempt: DdlAttempt, plan: Plan, x: ExecContext) -> int:
    await attempt.before_locking_rows(x.catalog, altered_tables_read(attempt.committed, attempt.first, plan))
    executable = Executable(x.catalog, plan)
    x.view = block.statement_view()  # A restart must not move the view of the enclosing DDL.
    count, _ = await Execution(session.transactions, block, executable, x, x.params).run(executable.run)
    return count
