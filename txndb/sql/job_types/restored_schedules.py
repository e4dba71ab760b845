"""Creates the schedules of a backup in the cluster that restores it."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec
from msgspec.structs import replace

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.backup.archive import Archive
from txndb.sql.backup.configuration import SavedSchedule
from txndb.sql.backup.encryption import Derivation
from txndb.sql.job_types.backup_job import BackupDetails, schedule_marker
from txndb.sql.job_types.job_runner import owner_of
from txndb.sql.jobs.records import allocate_id
from txndb.sql.jobs.schedules import (
    ALWAYS,
    Schedule,
    check_room_for,
    decode_schedule,
    put_schedule,
    read_schedules,
)
from txndb.sql.session.session import Session
from txndb.sql.types.text.strings import quote_literal
from txndb.txn.api import Txn


async def prepare_schedules(session: Session, archive: Archive, saved: list[SavedSchedule]) -> list[Schedule]:
    """Return the schedules to create, and warn of the others. This needs the statement's passphrase or key."""
    existing = await read_schedules(session.services.kv.snapshot())
    prepared: list[Schedule] = []
    for one in saved:
        schedule = decode_schedule(one.row)
        try:
            check_room_for(schedule, existing + prepared)
            details = await _details_here(session, archive, one, schedule)
        except SqlError as error:
            _warn_of_omission(session, schedule, error)
            continue
        schedule.id = await allocate_id(session.services.kv)
        details.marker = schedule_marker(session.services.admin.cluster_name, schedule.id)
        try:
            await (await session.services.admin.open_location(schedule.location)).write(details.marker, b"")
        except SqlError as error:
            _warn_of_omission(session, schedule, error)
            continue
        owner = replace(schedule.owner, node=owner_of(session).node)
        prepared.append(
            replace(
                schedule, owner=owner, details=msgspec.msgpack.encode(details), last_job_id=0, full_job_id=0
            )
        )
        session.notice(
            "NOTICE",
            SqlState.SUCCESSFUL_COMPLETION,
            f'schedule "{schedule.label}" fails while the latest backup in {schedule.location} is another cluster\'s',
            "Once that cluster is gone, take a full backup there WITH allow_other_cluster.",
        )
    return prepared


async def _details_here(
    session: Session, archive: Archive, saved: SavedSchedule, schedule: Schedule
) -> BackupDetails:
    """Return the details of a schedule's jobs, with a key that is derived for this cluster."""
    details = msgspec.msgpack.decode(schedule.details, type=BackupDetails)
    if saved.is_encrypted:
        if not saved.has_same_key:
            raise sql_error(
                SqlState.INVALID_AUTHORIZATION_SPECIFICATION, "its passphrase or key is not the backup's"
            )
        details.key = await archive.key_for(
            "", Derivation(archive.keyring.function, session.services.admin.cluster_name)
        )
    return details


def _warn_of_omission(session: Session, schedule: Schedule, error: SqlError) -> None:
    full_backup = ALWAYS if schedule.full_backup == ALWAYS else quote_literal(schedule.full_backup)
    statement = (
        f"CREATE SCHEDULE {quote_literal(schedule.label)} FOR {schedule.command} "
        f"RECURRING {quote_literal(schedule.recurrence)} FULL BACKUP {full_backup}"
    )
    if schedule.retention_us:
        statement += f" WITH SCHEDULE OPTIONS retention = '{schedule.retention_us / 1e6:.16g} seconds'"
    message = f'schedule "{schedule.label}" is not restored: {error.message}'
    session.notice("WARNING", error.code, message, detail=f"It was: {statement}")


async def store_schedules(
    session: Session, txn: Txn, schedules: list[Schedule], ids: Mapping[int, int]
) -> None:
    """Store prepared schedules. `ids` maps the backup's roles and databases to the cluster's."""
    existing = await read_schedules(txn)
    fallback = owner_of(session)
    for schedule in schedules:
        check_room_for(schedule, existing)
        owner = replace(
            schedule.owner,
            role_id=ids.get(schedule.owner.role_id, fallback.role_id),
            database_id=ids.get(schedule.owner.database_id, fallback.database_id),
        )
        existing.append(
            replace(schedule, owner=owner, next_run_us=schedule.next_run_after(session.services.wall_us()))
        )
        put_schedule(txn, existing[-1])
