"""Transaction modes, as set by BEGIN, SET TRANSACTION and the equivalent parameters.

A transaction that has run nothing yet is restarted with the new modes. One that has run a statement or has savepoints
is never replaced, because that would undo acknowledged work. `Block.set_read_only` and `Block.set_isolation` decide
what may still change.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

import msgspec

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.primitives.ids import Timestamp
from txndb.sql.catalog.standby_errors import read_write_during_recovery
from txndb.sql.parse import ast
from txndb.sql.session.blocks.block import CHOSEN_TIME_ENDING, WEAK_LEVELS, Block
from txndb.sql.session.blocks.present_privileges import chosen_time
from txndb.sql.session.parameters import TRANSACTION_PARAMETERS
from txndb.sql.session.planning.asof import as_of_timestamp
from txndb.sql.session.transactions import Transactions


async def open_block(
    transactions: Transactions, modes: ast.TransactionModes, params: Sequence[Datum]
) -> None:
    """Run BEGIN outside a transaction."""
    await _load_historical_catalog(open_current_block(transactions, modes, params))


def open_current_block(
    transactions: Transactions, modes: ast.TransactionModes, params: Sequence[Datum] = ()
) -> Block:
    """Do all the work of BEGIN, except for loading the catalog of a past time."""
    if modes.read_only is False and transactions.context.on_standby:
        raise read_write_during_recovery()
    block = transactions.current = _new_block(transactions, modes, params)
    _note_deferrable(transactions, modes.deferrable)
    return block


def _note_deferrable(transactions: Transactions, deferrable: bool | None) -> None:
    """Remember DEFERRABLE so that SHOW can report it.

    It has no other effect, because a read-only transaction never has to wait for a safe snapshot.
    """
    if deferrable is not None:
        transactions.context.settings.set_for("transaction_deferrable", str(deferrable), local=True)


def _new_block(transactions: Transactions, modes: ast.TransactionModes, params: Sequence[Datum]) -> Block:
    context = transactions.context
    read_only = modes.read_only
    if read_only is None:
        read_only = context.defaults_to_read_only
    read_ts = None
    if modes.as_of is not None:
        read_ts = as_of_timestamp(context.services, context.env, modes.as_of, params)
        read_only = True
    age = transactions.take_age(read_only)
    return transactions.new_block(
        explicit=True, read_only=read_only, age=age, at=read_ts, isolation=modes.isolation
    )


async def _load_historical_catalog(block: Block, *, is_chosen: bool = True) -> None:
    """If the transaction reads at a past timestamp, load the catalog as of that time for all its statements
    (rule S2).
    """
    if block.snapshot is not None and (read_ts := block.snapshot.timestamp) is not None:
        chosen = await chosen_time(block.services, read_ts, role_id=None) if is_chosen else None
        await block.catalog_use.current_catalog(past=True, chosen=chosen)


async def set_modes(
    transactions: Transactions, block: Block, modes: ast.TransactionModes, params: Sequence[Datum]
) -> None:
    """Change the modes of the current transaction, `block`, where PostgreSQL allows it."""
    _note_deferrable(transactions, modes.deferrable)
    if modes.read_only is False and block.on_standby:
        if block.started or block.savepoints:
            block.set_read_only(False)  # This raises the same error as on a primary.
        raise read_write_during_recovery()
    old_isolation = block.isolation
    if modes.isolation is not None:
        block.set_isolation(modes.isolation, transactions.context.info.has_snapshot_isolation)
    needs_new_view = (
        block.read_only and block.isolation != old_isolation
    )  # one snapshot, or one per statement
    if modes.as_of is None and modes.read_only in (None, block.is_declared_read_only) and not needs_new_view:
        return
    if block.started or block.savepoints:
        if modes.as_of is not None:
            raise sql_error(SqlState.ACTIVE_SQL_TRANSACTION, "AS OF SYSTEM TIME must be set before any query")
        block.set_read_only(bool(modes.read_only))
        return
    read_only = block.is_declared_read_only if modes.read_only is None else modes.read_only
    modes = msgspec.structs.replace(modes, isolation=block.isolation, read_only=read_only)
    await _replace_block(transactions, block, _new_block(transactions, modes, params))


async def import_snapshot(transactions: Transactions, block: Block, identifier: str) -> None:
    """Run SET TRANSACTION SNAPSHOT. The transaction then reads at the exported snapshot's timestamp, and is
    read-only.
    """
    if block.started or block.savepoints:
        raise sql_error(
            SqlState.ACTIVE_SQL_TRANSACTION, "SET TRANSACTION SNAPSHOT must be called before any query"
        )
    if block.isolation in WEAK_LEVELS:
        message = "a snapshot-importing transaction must have isolation level SERIALIZABLE or REPEATABLE READ"
        raise sql_error(SqlState.FEATURE_NOT_SUPPORTED, message)
    if not re.fullmatch(r"[0-9A-F-]*", identifier):
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f'invalid snapshot identifier: "{identifier}"')
    info = transactions.context.info
    sessions = (await info.backend.sessions.survey()).sessions
    exporter = next((session for session in sessions if identifier and identifier in session.snapshots), None)
    if exporter is None:
        hint = "The transaction that has exported a snapshot must still be open."
        raise sql_error(SqlState.UNDEFINED_OBJECT, f'snapshot "{identifier}" does not exist', hint=hint)
    if exporter.database_id != info.database_id:
        raise sql_error(SqlState.FEATURE_NOT_SUPPORTED, "cannot import a snapshot from a different database")
    read_ts = Timestamp(exporter.snapshots[identifier])
    await use_snapshot(transactions, block, read_ts, is_chosen=identifier.endswith(CHOSEN_TIME_ENDING))


async def use_snapshot(
    transactions: Transactions, block: Block, read_ts: Timestamp, *, is_chosen: bool = False
) -> None:
    """Make a transaction that has not started read at `read_ts`, which stays protected from garbage collection."""
    new_block = transactions.new_block(explicit=True, read_only=True, at=read_ts, isolation=block.isolation)
    new_block.shared_snapshots = {"": read_ts}
    await _replace_block(transactions, block, new_block, is_chosen=is_chosen)


async def _replace_block(
    transactions: Transactions, block: Block, new_block: Block, *, is_chosen: bool = True
) -> None:
    new_block.explicit = block.explicit
    new_block.start_settings = block.start_settings
    new_block.seen_s = block.seen_s
    transactions.current = new_block
    block.counts = None  # To the client, both are one transaction.
    await block.rollback()
    await _load_historical_catalog(new_block, is_chosen=is_chosen)


async def set_parameter(
    transactions: Transactions, block: Block | None, name: str, value: str | None
) -> None:
    """Set a mode through a parameter such as `transaction_read_only`. This has no effect outside a transaction."""
    if value is None:
        value = TRANSACTION_PARAMETERS[name]
    checked = transactions.context.settings.check(name, value)
    if block is None:
        if (name, checked) == ("transaction_read_only", "off") and transactions.context.on_standby:
            raise read_write_during_recovery()
        return
    if name == "transaction_read_only":
        await set_modes(transactions, block, ast.TransactionModes(read_only=checked == "on"), ())
    elif name == "transaction_isolation":
        await set_modes(transactions, block, ast.TransactionModes(isolation=checked), ())
    else:
        _note_deferrable(transactions, checked == "on")
