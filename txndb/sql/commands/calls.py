"""CALL and DO. Outside a transaction block they may end their transaction and continue in a new one."""

from __future__ import annotations

from collections.abc import Sequence
from typing import cast

from txndb.exceptions import RetryError, TxndbError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.parse.ast.routines import CallProcedure, Do
from txndb.sql.routines.runtime import Routines
from txndb.sql.session.api import Result
from txndb.sql.session.blocks.block import Block
from txndb.sql.session.planning.planner import check_described_columns
from txndb.sql.session.planning.source import Source
from txndb.sql.session.session import Session


async def run_routine(
    session: Session, node: CallProcedure | Do, source: Source, params: Sequence[Datum], block: Block | None
) -> Result:
    """Run CALL or DO in `block`, or in a transaction of its own if `block` is None.

    In the second case the whole call is retried after a conflict, but only if the routine has not yet committed
    anything (rule K6).
    """
    if block is not None:
        await session.runner.materialize(block)
        return await _run(session, node, source, params, block, may_commit=False)
    transactions = session.transactions
    call_stack = cast(Routines, session.env.routines).call_stack
    commits = call_stack.commits

    async def attempt(own: Block) -> Result:
        transactions.current = own
        transactions.retry_age = None  # The new transaction has taken it over.
        try:
            result = await _run(session, node, source, params, own, may_commit=True)
            await transactions.commit_implicit()
        except TxndbError as error:
            reported = await transactions.failed(error)
            if isinstance(reported, RetryError) and call_stack.commits != commits:
                # 40001 would claim that nothing happened, and clients would run the whole call again.
                message = "a conflict aborted a transaction of a procedure that had already committed others"
                raise sql_error(SqlState.TRANSACTION_ROLLBACK, message, detail=reported.message) from None
            raise reported from None
        finally:
            await transactions.drop_implicit()
        return result

    transactions.inherited_age = transactions.retry_age
    return await transactions.retrying(attempt, read_only=session.context.reads_only)


async def _run(
    session: Session,
    node: CallProcedure | Do,
    source: Source,
    params: Sequence[Datum],
    block: Block,
    *,
    may_commit: bool,
) -> Result:
    routines = cast(Routines, session.env.routines)

    async def work() -> Result:
        if isinstance(node, Do):
            routines.do(node, may_commit=may_commit)
            return Result("DO")
        _, found = await session.planner.planned(source, block)
        columns = check_described_columns(found, source)
        row = routines.call_procedure(found, params, may_commit=may_commit)
        return Result("CALL", columns, [tuple(row or [None] * len(columns))] if columns else [])

    await block.catalog_use.expect_write()
    result = await routines.entered(
        session.context.exec_context(block, await block.catalog_use.current_catalog(), ()), work
    )
    await routines.call_stack.block.catalog_use.confirm_lease()
    return result
