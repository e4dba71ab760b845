"""Transaction control: BEGIN, COMMIT, ROLLBACK, savepoints, SET TRANSACTION."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.parse import ast
from txndb.sql.session import modes
from txndb.sql.session.api import Result
from txndb.sql.session.blocks.block import Block
from txndb.sql.session.planning.source import Source
from txndb.sql.session.session import Session
from txndb.sql.session.transactions import Transactions

_DEFERRABLE: Final = "transaction_deferrable"
"""AND CHAIN copies this setting so that SHOW reports it. It has no other effect."""


async def begin(
    session: Session, node: ast.Begin, _s: Source, params: Sequence[Datum], block: Block | None
) -> Result:
    """BEGIN and START TRANSACTION."""
    tag = "START TRANSACTION" if node.start else "BEGIN"
    transactions = session.transactions
    if block is None:
        await modes.open_block(transactions, node.modes, params)
        return Result(tag)
    if block.explicit:
        session.notice(
            "WARNING", SqlState.ACTIVE_SQL_TRANSACTION, "there is already a transaction in progress"
        )
    await modes.set_modes(transactions, block, node.modes, params)
    if transactions.current is not None:  # setting the modes may have replaced the block
        transactions.current.explicit = transactions.current.catalog_use.follows_privileges = True
    return Result(tag)


def _check_in_block(session: Session, what: str, chain: bool) -> None:
    """Warn about COMMIT or ROLLBACK outside a block, where it ends only the implicit transaction. Reject AND CHAIN."""
    if session.transactions.in_block:
        return
    if chain:
        raise sql_error(
            SqlState.NO_ACTIVE_SQL_TRANSACTION, f"{what} AND CHAIN can only be used in transaction blocks"
        )
    session.notice("WARNING", SqlState.NO_ACTIVE_SQL_TRANSACTION, "there is no transaction in progress")


def _deferrable(transactions: Transactions) -> str | None:
    settings = transactions.context.settings
    return settings.get(_DEFERRABLE) if _DEFERRABLE in settings.values else None


def _chain(transactions: Transactions, ended: Block, deferrable: str | None) -> None:
    """Begin the next transaction for AND CHAIN, with the same modes as the one that has just ended."""
    age = transactions.take_age(ended.is_declared_read_only)
    transactions.current = transactions.new_block(
        explicit=True, read_only=ended.is_declared_read_only, age=age, isolation=ended.isolation
    )
    if deferrable is not None:
        transactions.context.settings.set_for(_DEFERRABLE, deferrable, local=True)


async def commit(
    session: Session, node: ast.Commit, _s: Source, _p: Sequence[Datum], block: Block | None
) -> Result:
    _check_in_block(session, "COMMIT", node.chain)
    if block is None:
        return Result("COMMIT")
    transactions = session.transactions
    if not block.state.has_failed:
        await transactions.persist_cursors()
    deferrable = _deferrable(transactions) if node.chain else None
    transactions.leave(keep_settings=not block.state.has_failed)
    if block.state.has_failed:
        await block.rollback()
    else:
        await transactions.commit_or_keep_age(block)
    if node.chain:
        _chain(transactions, block, deferrable)
    return Result("ROLLBACK" if block.state.has_failed else "COMMIT")


async def rollback(
    session: Session, node: ast.Rollback, _s: Source, _p: Sequence[Datum], block: Block | None
) -> Result:
    _check_in_block(session, "ROLLBACK", node.chain)
    if block is not None:
        deferrable = _deferrable(session.transactions)
        session.transactions.leave(keep_settings=False)
        await block.rollback()
        if node.chain:
            _chain(session.transactions, block, deferrable)
    return Result("ROLLBACK")


def _in_block(block: Block | None, what: str) -> Block:
    if block is None or not block.explicit:
        raise sql_error(SqlState.NO_ACTIVE_SQL_TRANSACTION, f"{what} can only be used in transaction blocks")
    return block


async def savepoint(
    session: Session, node: ast.Savepoint, _s: Source, _p: Sequence[Datum], block: Block | None
) -> Result:
    settings = session.context.settings
    _in_block(block, "SAVEPOINT").savepoint(node.name, settings, session.holdings)
    return Result("SAVEPOINT")


async def release(
    session: Session, node: ast.Release, _s: Source, _p: Sequence[Datum], block: Block | None
) -> Result:
    """RELEASE SAVEPOINT."""
    session.transactions.release_savepoint(_in_block(block, "RELEASE SAVEPOINT"), node.name)
    return Result("RELEASE")


async def rollback_to(
    session: Session, node: ast.RollbackTo, _s: Source, _p: Sequence[Datum], block: Block | None
) -> Result:
    """ROLLBACK TO SAVEPOINT."""
    found = _in_block(block, "ROLLBACK TO SAVEPOINT")
    mark = await session.transactions.rollback_to(found, node.name)
    if found.txn is not None:
        if found.txn.has_abandoned_requests:
            # The short timeout that has canceled the request must not also fail the rollback (rule K14).
            session.guard.defer_interrupts()
            await found.txn.release_abandoned_locks()
        if not session.queries.any_unfinished or found.locks_reads:
            await found.txn.downgrade_locks(mark.locks)
    return Result("ROLLBACK")


async def set_transaction(
    session: Session, node: ast.SetTransaction, _s: Source, params: Sequence[Datum], block: Block | None
) -> Result:
    """SET TRANSACTION, and SET SESSION CHARACTERISTICS."""
    if node.session:
        for mode in ("read_only", "deferrable", "isolation"):
            if (value := getattr(node.modes, mode)) is not None:
                session.context.settings.set_for(f"default_transaction_{mode}", str(value), local=False)
        session.transactions.settings_changed()
    elif block is None and node.snapshot is not None:
        raise sql_error(
            SqlState.NO_ACTIVE_SQL_TRANSACTION,
            "SET TRANSACTION SNAPSHOT can only be used in transaction blocks",
        )
    elif block is None:
        session.notice(
            "WARNING",
            SqlState.NO_ACTIVE_SQL_TRANSACTION,
            "SET TRANSACTION can only be used in transaction blocks",
        )
    elif node.snapshot is not None:
        await modes.import_snapshot(session.transactions, block, node.snapshot)
    else:
        await modes.set_modes(session.transactions, block, node.modes, params)
    return Result("SET")
