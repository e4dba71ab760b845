"""The modes of a transaction: BEGIN's, SET TRANSACTION's, and the parameters that are the same by another name.

A transaction in which nothing ran yet begins anew with other modes. One in which something ran, or that has savepoints,
is never replaced, for that would undo what the client was told of: `Block` says what may still change (`set_read_only`,
`set_isolation`).
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from txndb.errors import sql_error
from txndb.sql.parse import ast
from txndb.sql.session.block import Block
from txndb.sql.session.parameters import TRANSACTION_PARAMETERS
from txndb.sql.session.planning.asof import as_of_timestamp
from txndb.sql.session.transactions import Transactions


async def open_block(
    transactions: Transactions, modes: ast.TransactionModes, params: Sequence[object]
) -> None:
    """BEGIN where there is no transaction."""
    transactions.current = _new_block(transactions, modes, params)
    _note_deferrable(transactions, modes.deferrable)
    await _bind_past(transactions.current)


def _note_deferrable(transactions: Transactions, deferrable: bool | None) -> None:
    """For SHOW only: every snapshot is safe at once."""
    if deferrable is not None:
        transactions.context.settings.set_for("transaction_deferrable", str(deferrable), local=True)


def _new_block(transactions: Transactions, modes: ast.TransactionModes, params: Sequence[object]) -> Block:
    context = transactions.context
    read_only = modes.read_only
    if read_only is None:
        read_only = context.reads_only
    at = None
    if modes.as_of is not None:
        at = as_of_timestamp(context.services, context.env, modes.as_of, params)
        read_only = True
    age, transactions.kept_age = transactions.kept_age, None
    age = None if read_only else age
    return transactions.new_block(
        explicit=True, read_only=read_only, age=age, at=at, isolation=modes.isolation
    )


async def _bind_past(block: Block) -> None:
    """A transaction of the past is bound against the catalogue of then, from its first statement on (rule S2)."""
    if block.snapshot is not None and block.snapshot.timestamp is not None:
        await block.current_catalog(past=True)


async def set_modes(
    transactions: Transactions, block: Block, modes: ast.TransactionModes, params: Sequence[object]
) -> None:
    """Give the current transaction, `block`, other modes where PostgreSQL does."""
    _note_deferrable(transactions, modes.deferrable)
    level = block.isolation
    if modes.isolation is not None:
        block.set_isolation(modes.isolation)
    other_view = block.read_only and block.isolation != level  # of one snapshot, or of many
    if modes.as_of is None and modes.read_only in (None, block.read_only) and not other_view:
        return
    if block.started or block.savepoints:
        if modes.as_of is not None:
            raise sql_error("25001", "AS OF SYSTEM TIME must be set before any query")
        block.set_read_only(bool(modes.read_only))
        return
    read_only = block.read_only if modes.read_only is None else modes.read_only
    modes = msgspec.structs.replace(modes, isolation=block.isolation, read_only=read_only)
    made = _new_block(transactions, modes, params)
    made.explicit = block.explicit
    made.start_settings = block.start_settings
    made.seen_s = block.seen_s
    transactions.current = made
    await block.rollback()
    await _bind_past(made)


async def set_parameter(
    transactions: Transactions, block: Block | None, name: str, value: str | None
) -> None:
    """SET of `transaction_read_only` and its like; outside a transaction there is nothing that it could change."""
    if value is None:
        value = TRANSACTION_PARAMETERS[name]
    checked = transactions.context.settings.check(name, value)
    if block is None:
        return
    if name == "transaction_read_only":
        await set_modes(transactions, block, ast.TransactionModes(read_only=checked == "on"), ())
    elif name == "transaction_isolation":
        await set_modes(transactions, block, ast.TransactionModes(isolation=checked), ())
    else:
        _note_deferrable(transactions, checked == "on")
