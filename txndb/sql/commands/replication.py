"""Runs the commands of a replication connection, except START_REPLICATION, which needs the connection itself."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Final

from txndb.exceptions import InFailedTransactionError, SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.replication import slots
from txndb.sql.replication.commands import (
    Command,
    CommandParser,
    CreateSlot,
    DropSlot,
    IdentifySystem,
    StartReplication,
)
from txndb.sql.replication.positions import current_lsn
from txndb.sql.session.api import ColumnInfo, Result, text_columns
from txndb.sql.session.blocks.block import WEAK_LEVELS
from txndb.sql.session.modes import use_snapshot
from txndb.sql.session.session import Session
from txndb.sql.types.core import INT4
from txndb.sql.types.lsn import format_lsn

DROP_POLL_S: Final = 0.1
TIMELINE: Final = 1
_SYSTEM_ID_DIGITS: Final = 15
_SYSTEM_COLUMNS: Final = (
    *text_columns("systemid"),
    ColumnInfo("timeline", INT4.oid),
    *text_columns("xlogpos", "dbname"),
)
_SLOT_COLUMNS: Final = text_columns("slot_name", "consistent_point", "snapshot_name", "output_plugin")


def make_walsender(session: Session) -> None:
    """Let a new session run replication commands. Raise 42501 if its role may not."""
    if not slots.may_replicate(session.context.functions):
        raise sql_error(
            SqlState.INSUFFICIENT_PRIVILEGE, "must be superuser or replication role to start walsender"
        )
    session.backend_status.is_walsender = True


async def begin_command(session: Session, text: str) -> Command:
    """Parse a command, and check that the session may run it now."""
    session.backend_status.query = text
    session.backend_status.slot_snapshots = {}
    command = CommandParser(text).parse()
    if session.status == "E":
        raise InFailedTransactionError(
            "current transaction is aborted, commands ignored until end of transaction block"
        )
    if isinstance(command, StartReplication) and session.in_transaction:
        raise sql_error(
            SqlState.ACTIVE_SQL_TRANSACTION, "START_REPLICATION cannot run inside a transaction block"
        )
    async with session.current_names():
        slots.check_may_use_slots(session.context.functions)
    return command


async def run_command(session: Session, command: IdentifySystem | CreateSlot | DropSlot) -> Result:
    if isinstance(command, CreateSlot):
        return await _create_slot(session, command)
    if isinstance(command, DropSlot):
        return await _drop_slot(session, command)
    services = session.services
    system_id = int(services.admin.cluster_name[:_SYSTEM_ID_DIGITS], 16)
    row = (str(system_id), TIMELINE, format_lsn(current_lsn(services.kv)), session.context.info.database)
    return Result("IDENTIFY_SYSTEM", _SYSTEM_COLUMNS, [row])


def _check_transaction(session: Session, snapshot_action: str) -> None:
    block = session.transactions.current
    problem = ""
    if snapshot_action == "export" and block is not None:
        problem = "must not be called inside a transaction"
    elif snapshot_action == "use":
        if block is None or block.isolation in WEAK_LEVELS:
            problem = "must be called in a REPEATABLE READ transaction"
        elif block.started or block.savepoints:
            problem = "must be called before any query"
    if problem:
        message = f"CREATE_REPLICATION_SLOT ... (SNAPSHOT '{snapshot_action}') {problem}"
        raise sql_error(SqlState.INVALID_TRANSACTION_STATE, message)


async def _create_slot(session: Session, command: CreateSlot) -> Result:
    """Create a slot in a transaction of its own, because subscribers ask inside a read-only one (rule X15)."""
    _check_transaction(session, command.snapshot)
    kv = session.services.kv
    create = partial(
        slots.create_slot,
        kv,
        session.context.info,
        name=command.name,
        plugin=command.plugin,
        position=current_lsn(kv),
        is_temporary=command.is_temporary,
    )
    slot = await slots.commit_alone(kv, create)
    snapshot_ts = slots.snapshot_of(slot)
    identifier = None
    if command.snapshot == "export":
        identifier = f"{session.process_id:08X}-{snapshot_ts:016X}-1"
        session.backend_status.slot_snapshots = {identifier: snapshot_ts}
    elif command.snapshot == "use":
        assert session.transactions.current is not None
        await use_snapshot(session.transactions, session.transactions.current, snapshot_ts)
    row = (slot.name, format_lsn(slot.confirmed_lsn), identifier, slot.plugin)
    return Result("CREATE_REPLICATION_SLOT", _SLOT_COLUMNS, [row])


async def _drop_slot(session: Session, command: DropSlot) -> Result:
    info = session.context.info
    while True:
        try:
            await slots.commit_alone(session.services.kv, partial(slots.drop_slot, info, command.name))
        except SqlError as error:
            if not command.waits or error.code != SqlState.OBJECT_IN_USE:
                raise
            await asyncio.sleep(DROP_POLL_S)
        else:
            info.slots.pop(command.name, None)
            return Result("DROP_REPLICATION_SLOT")
