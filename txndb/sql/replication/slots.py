"""Creates, claims, advances and drops replication slots for a session (rules X15 to X18)."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

from msgspec.structs import replace

from txndb.exceptions import best_effort, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.ids import Timestamp
from txndb.sql.backup.protected_timestamps import ProtectedTimestamp
from txndb.sql.catalog.activity import SlotUse
from txndb.sql.catalog.slots import Slot, delete_slot, lock_inactive_slot, put_slot, read_slot, read_slots
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.store import require_primary
from txndb.sql.catalog.virtual import CatalogContext, SessionInfo
from txndb.sql.replication.pgoutput import PgOutput
from txndb.sql.replication.plugin import Options, Plugin, PluginContext
from txndb.sql.replication.positions import current_lsn, done_us, end_of
from txndb.sql.replication.text_output import TextOutput
from txndb.txn.api import KV, Txn
from txndb.txn.run import run

T = TypeVar("T")
PLUGINS: Final[dict[str, Callable[[PluginContext, Options], Plugin]]] = {
    "pgoutput": PgOutput,
    "test_decoding": TextOutput,
}
NAME_LENGTH_MAX: Final = 63


async def commit_alone(kv: KV, work: Callable[[Txn], Awaitable[T]]) -> T:
    """Run `work` in a transaction of its own, and commit that."""

    async def work_and_commit(txn: Txn) -> T:
        result = await work(txn)
        await txn.commit()
        return result

    return await run(kv, work_and_commit)


def may_replicate(context: CatalogContext) -> bool:
    return context.info.acl_checker(context.catalog).has_attribute("replication")


def check_may_use_slots(context: CatalogContext) -> None:
    if not may_replicate(context):
        raise sql_error(
            SqlState.INSUFFICIENT_PRIVILEGE, "must be superuser or replication role to use replication slots"
        )


def _check_name(name: str) -> None:
    if not name:
        raise sql_error(SqlState.INVALID_NAME, 'replication slot name "" is too short')
    if len(name) > NAME_LENGTH_MAX:
        raise sql_error(SqlState.NAME_TOO_LONG, f'replication slot name "{name}" is too long')
    if not re.fullmatch("[a-z0-9_]+", name):
        raise sql_error(
            SqlState.INVALID_NAME,
            f'replication slot name "{name}" contains invalid character',
            hint="Use only lower case letters, digits and underscores.",
        )


def snapshot_of(slot: Slot) -> Timestamp:
    """Return the timestamp as of which the tables have exactly the changes before the slot's confirmed position."""
    return end_of(done_us(slot.confirmed_lsn))


async def create_slot(
    kv: KV, info: SessionInfo, txn: Txn, *, name: str, plugin: str, position: int, is_temporary: bool
) -> Slot:
    _check_name(name)
    await require_primary(txn, "create a replication slot")
    if plugin not in PLUGINS:
        hint = f"The output plugins are {' and '.join(PLUGINS)}."
        raise sql_error(SqlState.UNDEFINED_FILE, f'output plugin "{plugin}" does not exist', hint=hint)
    if await read_slot(txn, name) is not None:
        raise sql_error(SqlState.DUPLICATE_OBJECT, f'replication slot "{name}" already exists')
    if len(await read_slots(txn.unlocked_view())) >= kv.limits.replication_slots:
        raise sql_error(
            SqlState.CONFIGURATION_LIMIT_EXCEEDED,
            "all replication slots are in use",
            hint="Drop one, or start the nodes with a higher --limit replication_slots.",
        )
    slot = Slot(
        name=name,
        plugin=plugin,
        database_id=info.database_id,
        confirmed_lsn=position,
        run=current_lsn(kv),
        read_us=kv.clock.time.now_us(),
        is_claimed=is_temporary,
        is_temporary=is_temporary,
    )
    put_slot(txn, slot)
    if is_temporary:
        info.slots[name] = SlotUse(slot.run)
    return slot


async def drop_slot(info: SessionInfo, name: str, txn: Txn) -> None:
    await lock_inactive_slot(txn, info, name)
    delete_slot(txn, name)


async def drop_temporary_slots(kv: KV, info: SessionInfo) -> None:
    """Drop the slots of a session that has ended. If that fails, the nodes' periodic check drops them."""

    async def drop(txn: Txn) -> None:
        for name in info.slots:
            slot = await read_slot(txn, name)
            if slot is not None and slot.is_temporary and slot.is_held_by(info):
                delete_slot(txn, name)

    if info.slots:
        with best_effort():
            await commit_alone(kv, drop)


async def lock_for_reading(kv: KV, info: SessionInfo, name: str, txn: Txn) -> Slot:
    """Lock a slot whose changes the session may read. The caller must store the result."""
    slot = await lock_inactive_slot(txn, info, name)
    if slot.database_id != info.database_id:
        raise sql_error(
            SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE,
            f'replication slot "{name}" was not created in this database',
        )
    slot.check_valid()
    return replace(slot, read_us=kv.clock.time.now_us())


def confirmed_up_to(kv: KV, slot: Slot, position: int) -> Slot:
    """Return the slot with a confirmed position that has not fallen, and has not passed the present (rule X17)."""
    return replace(slot, confirmed_lsn=max(slot.confirmed_lsn, min(position, current_lsn(kv))))


async def read_slot_protections(kv: KV, catalog: Catalog | None) -> list[ProtectedTimestamp]:
    """Return the slots' protected timestamps. Each spares only the known tables of other databases (rule X16)."""
    oldest: dict[int, Timestamp] = {}
    for slot in await read_slots(kv.snapshot()):
        if not slot.invalid_reason:
            at = snapshot_of(slot)
            oldest[slot.database_id] = min(at, oldest.get(slot.database_id, at))
    return [
        ProtectedTimestamp(at, _tables_outside(catalog, database_id) if catalog else ())
        for database_id, at in oldest.items()
    ]


def _tables_outside(catalog: Catalog, database_id: int) -> tuple[int, ...]:
    catalog = catalog.tracking(None)
    others = (database for database in catalog.databases() if database.id != database_id)
    return tuple(table.id for database in others for table in catalog.tables(database.id))
