"""CREATE, SHOW, PAUSE, RESUME and DROP SCHEDULE."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

import msgspec

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.releases.versions import Since
from txndb.sql.backup.protected_timestamps import schedule_protected_timestamp_key
from txndb.sql.commands.backup import backup_details, describe, open_archive
from txndb.sql.commands.jobs import require_writable, result_columns
from txndb.sql.job_types.backup_job import check_encryption, check_same_target, latest_backup, schedule_marker
from txndb.sql.job_types.job_runner import owner_of
from txndb.sql.jobs.records import Status, allocate_id, read_active
from txndb.sql.jobs.schedules import (
    ALWAYS,
    Schedule,
    check_room_for,
    default_full_backup,
    delete_schedule,
    put_schedule,
    read_schedules,
)
from txndb.sql.jobs.tables import SCHEDULE_COLUMNS, schedule_row, schedule_rows
from txndb.sql.parse.ast.jobs import ControlSchedule, CreateSchedule, ShowSchedules
from txndb.sql.session.api import Result
from txndb.sql.session.blocks.block import Block, reading
from txndb.sql.session.planning.source import Source
from txndb.sql.session.session import Session
from txndb.sql.session.shared.services import SqlServices
from txndb.sql.types.datetime.interval import parse_interval
from txndb.sql.types.representations import NAME_BYTES_MAX
from txndb.txn.api import Txn
from txndb.txn.run import run

COLUMNS: Final = result_columns(SCHEDULE_COLUMNS)
_DAY_US: Final = 24 * 3600 * 1_000_000
_RETENTION_MAX_US: Final = 100 * 12 * 31 * _DAY_US


def _check_options(node: CreateSchedule) -> dict[str, str]:
    for name, _ in node.backup.options:
        if name in ("detached", "no_hold", "allow_other_cluster"):
            raise sql_error(SqlState.SYNTAX_ERROR, f'the backups of a schedule have no option "{name}"')
    if not 0 < len(node.label.encode()) <= NAME_BYTES_MAX:
        raise sql_error(
            SqlState.INVALID_NAME, f"the label of a schedule must have 1 to {NAME_BYTES_MAX} bytes"
        )
    options: dict[str, str] = {}
    for name, value in node.options:
        if name not in ("retention", "first_run"):
            raise sql_error(
                SqlState.SYNTAX_ERROR,
                f'a schedule has no option "{name}"',
                hint="The valid options are retention and first_run.",
            )
        if name in options:
            raise sql_error(SqlState.SYNTAX_ERROR, "conflicting or redundant options")
        if not value:
            raise sql_error(SqlState.SYNTAX_ERROR, f'option "{name}" needs a value')
        options[name] = value
    if options.get("first_run", "now") != "now":
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, "the only value of first_run is 'now'")
    return options


def _check_continuous(session: Session, node: CreateSchedule) -> None:
    if session.services.kv.version_in_use < Since.STANDBY:
        raise sql_error(
            SqlState.FEATURE_NOT_SUPPORTED,
            f"a schedule that runs every few seconds needs cluster version {Since.STANDBY}",
            hint="Finish the upgrade of all nodes.",
        )
    if node.backup.names:
        raise sql_error(
            SqlState.FEATURE_NOT_SUPPORTED,
            "a schedule that runs every few seconds must back up the whole cluster",
            detail="It follows the changes of the whole catalog, and does not look up names again.",
            hint="RESTORE can take single databases and tables from a backup of the cluster.",
        )
    if node.full_backup == ALWAYS:
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE,
            "a schedule that runs every few seconds cannot have FULL BACKUP ALWAYS",
            hint="Write, for example, FULL BACKUP '@daily'.",
        )


def _retention_us(text: str) -> int:
    """Convert an interval to microseconds. A month counts as 31 days, so that no backup is deleted too early."""
    if re.fullmatch(
        r"[\s\d.+]++m?\s*", text, re.IGNORECASE
    ):  # an interval reads these as seconds and minutes
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE,
            f'retention "{text}" needs a unit that is spelled out',
            hint="Write, for example, '30 days'.",
        )
    interval = parse_interval(text)
    total_us = (31 * interval.months + interval.days) * _DAY_US + interval.microseconds
    if not 0 < total_us <= _RETENTION_MAX_US:
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE, "retention must be a positive interval of at most 100 years"
        )
    return total_us


async def create_schedule(
    session: Session, node: CreateSchedule, _s: Source, _p: Sequence[Datum], _b: Block | None
) -> Result:
    services = session.services
    options = _check_options(node)
    require_writable(session, "CREATE SCHEDULE")
    archive = await open_archive(session, node.backup)
    now_us = services.wall_us()
    schedule = Schedule(
        id=0,
        label=node.label,
        owner=owner_of(session),
        created_us=now_us,
        command=describe(node.backup, archive),
        location=archive.location.address,
        details=b"",
        recurrence=node.recurrence,
        full_backup=default_full_backup(node.recurrence, now_us)
        if node.full_backup is None
        else node.full_backup,
        retention_us=_retention_us(options["retention"]) if "retention" in options else 0,
        next_run_us=0,
    )
    if schedule.is_continuous:
        _check_continuous(session, node)
    next_run_us = schedule.next_run_after(now_us)
    schedule.next_run_us = now_us if "first_run" in options or schedule.is_continuous else next_run_us
    if not _may_create(session, node, schedule, await read_schedules(services.kv.snapshot())):
        return Result("CREATE SCHEDULE", COLUMNS, [])
    details = await backup_details(session, node.backup, archive)
    await check_encryption(services, details)
    with reading(services, None) as block:
        details.target.resolve(await block.catalog_use.tracking_catalog(), None)
    check_same_target(archive, await latest_backup(services, archive, details), details.target)
    schedule.id = await allocate_id(services.kv)
    details.marker = schedule_marker(services.admin.cluster_name, schedule.id)
    details.no_hold = schedule.full_backup == ALWAYS
    schedule.details = msgspec.msgpack.encode(details)
    await archive.location.write(details.marker, b"")

    async def store(txn: Txn) -> bool:
        if not _may_create(session, node, schedule, await read_schedules(txn)):
            return False
        put_schedule(txn, schedule)
        await txn.commit()
        return True

    rows = [schedule_row(schedule, None)] if await run(services.kv, store) else []
    services.jobs.alarm.ring()
    return Result("CREATE SCHEDULE", COLUMNS, rows)


def _may_create(session: Session, node: CreateSchedule, new: Schedule, others: list[Schedule]) -> bool:
    if node.if_not_exists and any(other.label == new.label for other in others):
        session.notice(
            "NOTICE", SqlState.DUPLICATE_OBJECT, f'schedule "{new.label}" already exists, skipping'
        )
        return False
    check_room_for(new, others)
    return True


async def show_schedules(
    session: Session, _n: ShowSchedules, _s: Source, _p: Sequence[Datum], _b: Block | None
) -> Result:
    rows = await schedule_rows(session.services.kv)
    return Result(f"SHOW {len(rows)}", COLUMNS, rows)


async def _end_continuous_job(services: SqlServices, txn: Txn, schedule: Schedule) -> None:
    if (record := await read_active(txn, schedule.last_job_id)) is not None:
        await services.jobs.end(txn, record, Status.SUCCEEDED)


async def control_schedule(
    session: Session, node: ControlSchedule, _s: Source, _p: Sequence[Datum], _b: Block | None
) -> Result:
    """Run DROP, PAUSE or RESUME SCHEDULE. A backup that is running goes on, but a continuous job ends."""
    services = session.services
    tag = f"{node.verb} SCHEDULE"
    require_writable(session, tag)

    async def change(txn: Txn) -> list[Schedule]:
        found = [one for one in await read_schedules(txn) if node.schedule in (one.id, one.label)]
        for schedule in found:
            if schedule.is_continuous and node.verb != "RESUME":
                await _end_continuous_job(services, txn, schedule)
            if node.verb == "DROP":
                delete_schedule(txn, schedule.id)
                txn.delete(schedule_protected_timestamp_key(schedule.id))
            elif schedule.is_paused != (node.verb == "PAUSE"):
                schedule.is_paused = node.verb == "PAUSE"
                now_us = services.wall_us()
                schedule.next_run_us = now_us if schedule.is_continuous else schedule.next_run_after(now_us)
                put_schedule(txn, schedule)
        await txn.commit()
        return found

    changed = await run(services.kv, change)
    for schedule in changed:
        if schedule.is_continuous and node.verb != "RESUME":
            services.jobs.restart(schedule.last_job_id)
    if not changed:
        if not node.if_exists:
            raise sql_error(SqlState.UNDEFINED_OBJECT, f'schedule "{node.schedule}" does not exist')
        session.notice(
            "NOTICE", SqlState.SUCCESSFUL_COMPLETION, f'schedule "{node.schedule}" does not exist, skipping'
        )
    services.jobs.alarm.ring()
    return Result(tag)
