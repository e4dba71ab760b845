"""The job that runs a BACKUP: it chooses a timestamp and, if incremental, the backup to build on. It then copies the
data and writes the manifest.

A backup runs without a job when the disk is too full to store a job's record.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from contextlib import closing, suppress
from typing import Final

import msgspec
from msgspec.structs import replace

from txndb.encoding.locations import IndexLocation
from txndb.exceptions import DiskFullError, SnapshotTooOldError, SqlError, TxndbError, best_effort, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.memory.budget import MemoryKind
from txndb.primitives.ids import Timestamp, make_timestamp, physical_us
from txndb.releases.versions import Since
from txndb.sql.backup.archive import STARTED, Archive, BackupWriter, Manifest
from txndb.sql.backup.backup import BackupCheckpoint, BackupCopy
from txndb.sql.backup.chains import Chain, require_bases, usable_chain
from txndb.sql.backup.history import MARK_BYTES, mark_history, was_recovered_since, why_not_continued
from txndb.sql.backup.links import name_prefix
from txndb.sql.backup.memory import BackupMemory
from txndb.sql.backup.protected_timestamps import (
    ProtectedTimestamp,
    ProtectedTimestamps,
    job_protected_timestamp_key,
)
from txndb.sql.backup.retention import delete_expired
from txndb.sql.backup.system_rows import copied_tables
from txndb.sql.backup.targets import TargetNames
from txndb.sql.catalog.descriptors import SequenceDesc, TableDesc
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.store import load_catalog, read_version
from txndb.sql.job_types.job_runner import (
    LocationDetails,
    new_record,
    owner_of,
    showing_progress,
    store_job,
    submit,
)
from txndb.sql.jobs.claims import Claim
from txndb.sql.jobs.records import DETAILS_SLOT, JobRecord, JobType, read_active_details, state_key
from txndb.sql.jobs.schedules import Schedule, read_schedule
from txndb.sql.jobs.standby_state import read_position_us
from txndb.sql.session.blocks.block import reading
from txndb.sql.session.session import Session
from txndb.sql.session.shared.services import SqlServices
from txndb.txn.api import Txn

_TAKE_FULL: Final = "Take a full backup: BACKUP … INTO without LATEST IN."


class BackupPlan(msgspec.Struct):
    """The data that a backup copies. It is chosen once, so that every run of the job copies the same data."""

    manifest: Manifest
    known: list[IndexLocation]
    """The indexes that are already in the base backup, which this incremental backup builds on."""
    spared: tuple[int, ...]
    """The tables that are not copied, and so need no protection from garbage collection."""

    def protect(self, txn: Txn, job_id: int) -> None:
        protected = ProtectedTimestamp(Timestamp(self.manifest.since), self.spared, job_id)
        txn.put(job_protected_timestamp_key(job_id), msgspec.msgpack.encode(protected))


class BackupDetails(LocationDetails, kw_only=True):
    """The parameters of a backup job. For a scheduled backup, `plan` is None until the job first runs."""

    target: TargetNames
    is_incremental: bool
    no_hold: bool
    allow_other_cluster: bool
    plan: BackupPlan | None = None
    unencrypted: bool = False
    """Whether a backup without a key is wanted although the data directories are encrypted."""


async def check_encryption(services: SqlServices, details: BackupDetails) -> None:
    """Raise 55000 if a backup would write an encrypted store's data in plain text, without being asked to."""
    if details.key or details.unencrypted or services.has_encrypted_store is None:
        return
    if await services.has_encrypted_store():
        raise sql_error(
            SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE,
            "the cluster's data is encrypted, so a backup needs a key, a passphrase or the option unencrypted",
            hint="Ask for the backup WITH encryption_key = '…', encryption_passphrase = '…' or unencrypted.",
        )


async def latest_backup(services: SqlServices, archive: Archive, details: BackupDetails) -> Manifest | None:
    """Return the latest backup that is intact, after checking that this cluster may write a full one after it."""
    async for last in archive.intact((await archive.names(finds_all_lost=False))[::-1]):
        if not details.allow_other_cluster:
            _check_same_cluster(services, archive, last)
        return last
    return None


async def _chain_to_continue(services: SqlServices, archive: Archive) -> Chain:
    """Return the latest chain that is intact, after checking that this cluster may add a backup to it."""
    names = await archive.require_names(finds_all_lost=False)
    async for last in archive.intact(name for name in reversed(names) if name not in archive.faults):
        _check_same_cluster(services, archive, last)
        if last.is_continuous:
            raise sql_error(
                SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE,
                f"the latest backup in {archive.location.address} belongs to a continuous schedule",
                detail="Only such a schedule can add increments to it.",
                hint=_TAKE_FULL,
            )
        if (chain := await usable_chain(archive, last)) is None:
            continue
        if reason := await why_not_continued(services.kv, last):
            message = f'backup "{last.name}" may hold commits that the cluster lacks, because {reason}'
            raise sql_error(SqlState.SNAPSHOT_TOO_OLD, message, hint=_TAKE_FULL)
        return chain
    raise sql_error(SqlState.IO_ERROR, f"no backup in {archive.location.address} is intact", hint=_TAKE_FULL)


def _check_same_cluster(services: SqlServices, archive: Archive, last: Manifest) -> None:
    address = archive.location.address
    if last.cluster != (cluster := services.admin.cluster_name):
        raise sql_error(
            SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE,
            f"the latest backup in {address} was taken by cluster {last.cluster}, but this is cluster {cluster}",
            hint="A new backup would be restored in its place. Choose another location, or take a full backup "
            "WITH allow_other_cluster (txndb backup create --allow-other-cluster).",
        )


def check_same_target(archive: Archive, last: Manifest | None, target: TargetNames) -> None:
    if last is not None and last.target.text != target.text:
        message = f"{archive.location.address} has backups of {last.target.text}, not of {target.text}"
        raise sql_error(
            SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE, message, hint="Give each target a location of its own."
        )


def schedule_marker(cluster: str, schedule_id: int) -> str:
    """Return the name of the file by which nodes recognize a schedule's location (rule J7)."""
    return f"schedule-{cluster}-{schedule_id}"


async def _present(services: SqlServices, base: Manifest | None) -> tuple[Timestamp, Catalog]:
    """Choose the timestamp of a backup of the present, and return it with the catalog."""
    with reading(services, None) as block:
        known = (await block.catalog_use.current_catalog()).descriptors.values()
    with suppress(DiskFullError):  # the restored sequences then have a gap
        await services.sequences.return_blocks([one for one in known if isinstance(one, SequenceDesc)])
    now = services.kv.snapshot()
    catalog = await load_catalog(now, 0)
    # A whole microsecond, so that the time which is shown names exactly this state.
    at = make_timestamp(physical_us(Timestamp(max(now.timestamp or 0, base.at if base else 0))) + 1)
    return at, catalog


async def _past(services: SqlServices, at: Timestamp, last: Manifest | None) -> tuple[Timestamp, Catalog]:
    """Like `_present`, for a given timestamp. A location's backups must be taken in the order of their times."""
    if last is not None and at <= last.at:
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE,
            f'AS OF SYSTEM TIME must be later than the latest backup, "{last.name}"',
            hint="Take a full backup into another location.",
        )
    view = services.kv.snapshot(at)
    return at, await load_catalog(view, await read_version(view))


async def _make_plan(
    services: SqlServices,
    archive: Archive,
    details: BackupDetails,
    previous: Chain | Manifest | None,
    read_ts: Timestamp | None = None,
) -> BackupPlan:
    """Plan an incremental backup if `previous` is a chain, and otherwise a full one that follows that backup."""
    kv = services.kv
    chain = previous if isinstance(previous, Chain) else None
    base = chain.last if chain else None
    last = previous.last if isinstance(previous, Chain) else previous
    at, catalog = await (_present(services, base) if read_ts is None else _past(services, read_ts, last))
    history = await mark_history(kv, at, services.random_bytes(MARK_BYTES))
    if base is not None:  # A recovery since the base was chosen must fail this backup.
        history = replace(history, recovered_us=base.history.recovered_us)
    earlier_target = base.target if base else None
    if base is not None:
        with suppress(SnapshotTooOldError):  # copying the catalog fails too, and explains why
            earlier_target = await details.target.resolve_since(kv, base, at)
    backup = Manifest(
        cluster_version=kv.promised_version,
        cluster=services.admin.cluster_name,
        name=f"{name_prefix(at)}-{services.random_bytes(4).hex()}",
        base=base.name if base else "",
        target=details.target.resolve(catalog, earlier_target),
        since=base.at if base else at,
        at=at,
        encryption=details.key.derivation if details.key else None,
        time_offset_us=kv.clock.time.offset_us,
        time_offset_changed_us=kv.clock.time.offset_changed_us,
        history=history,
        earlier=chain.summary if chain else None,
        standby_position_us=await read_position_us(kv.snapshot(at)) if catalog.standby else None,
    )
    check_same_target(archive, last, details.target)
    if last is not None and last.cluster != backup.cluster and last.name > backup.name:
        raise sql_error(
            SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE,
            f'backup "{last.name}" has a later time than a new backup, and would still be restored in its place',
            hint="The time of its cluster was ahead. Choose another location.",
        )
    tables = [one for one in catalog.descriptors.values() if isinstance(one, TableDesc)]
    copied = copied_tables(backup.target, tables)
    for table in tables:
        if table.id in copied:
            table.refuse_lost_data()
    spared = tuple(table.id for table in tables if table.id not in copied)
    return BackupPlan(backup, [*base.whole, *base.continued] if base else [], spared)


async def start_backup(
    session: Session,
    archive: Archive,
    details: BackupDetails,
    description: str,
    read_ts: Timestamp | None,
    *,
    detached: bool,
) -> list[Manifest] | int:
    """Take a backup, as of `read_ts` or else now, and return its manifest. If it is detached, return its job's id."""
    services = session.services
    await check_encryption(services, details)
    previous: Chain | Manifest | None
    if details.is_incremental:
        previous = await _chain_to_continue(services, archive)
    else:
        previous = await latest_backup(services, archive, details)
    plan = details.plan = await _make_plan(services, archive, details, previous, read_ts)
    backup = plan.manifest
    is_stored = False

    async def create(txn: Txn) -> None:
        nonlocal is_stored
        store_job(txn, record, details)
        plan.protect(txn, record.id)
        await txn.commit()
        is_stored = True

    async def work(claim: Claim) -> None:
        with showing_progress(session, claim, archive.progress):
            await _BackupRun(session, archive, details, claim).run()

    try:
        record = await new_record(services, JobType.BACKUP, description, owner_of(session))
        details.marker = backup.name + STARTED
        await archive.location.write(details.marker, backup.started_text)
        if archive.faults:  # They may mean that the store refuses every read, which must be an error.
            await archive.location.read(details.marker)
        if await submit(session, record, create, work, detached=detached):
            return [backup]
        return record.id if detached else [await archive.manifest(backup.name)]
    except DiskFullError:
        if detached or is_stored:
            raise
    await _BackupRun(session, archive, details, None).run()
    return [backup]


async def resume_backup(session: Session, claim: Claim) -> None:
    services = session.services
    details = await services.jobs.read_details(claim.id, BackupDetails)
    archive = await details.open_archive(services, "backup")
    with showing_progress(session, claim, archive.progress):
        await archive.location.read(details.marker)
        if details.plan is None:
            await _plan_scheduled(services, archive, details, claim)
        elif (manifest := details.plan.manifest).is_continuous and not await archive.location.names(
            manifest.name
        ):
            await archive.location.write(manifest.name + STARTED, manifest.started_text)
        backup = await _BackupRun(session, archive, details, claim).run()
        if backup.schedule and not backup.is_continuous:
            await _check_target_exists(services, details.target, backup)
            await _apply_retention(services, archive, backup, claim)
        if archive.faults:
            name = max(archive.faults)
            services.statements.log(
                f"warning: job {claim.id} has kept {len(archive.faults)} unusable backups in {details.location}, and "
                f'what they may build on; the latest is "{name}": {archive.faults[name].message}'
            )


async def _check_target_exists(services: SqlServices, target: TargetNames, backup: Manifest) -> None:
    """Fail a scheduled backup's job if a table or database that the schedule names no longer exists.

    This is checked after the incremental backup is written, because only that backup covers the time just before the
    object was dropped.
    """
    catalog = await load_catalog(services.kv.snapshot(Timestamp(backup.at)), 0)
    try:
        target.resolve(catalog, base=None)
    except SqlError as error:
        raise sql_error(error.code, f'backup "{backup.name}" is written, but {error.message}') from None


async def _plan_scheduled(
    services: SqlServices, archive: Archive, details: BackupDetails, claim: Claim
) -> None:
    """Plan a scheduled backup, and store the plan with its job.

    It is a full backup if the schedule calls for one, or if there is no usable earlier backup for an incremental one to
    build on.
    """
    # An older node that starts a schedule's job drops the field `unencrypted`.
    if services.kv.version_in_use >= Since.UNENCRYPTED_BACKUPS:
        await check_encryption(services, details)
    schedule = await read_schedule(services.kv.snapshot(), claim.record.schedule_id)
    last = await latest_backup(services, archive, details)
    chain = None
    if details.is_incremental and schedule and last:
        chain = await _chain_of_schedule(services, archive, schedule, last)
    details.is_incremental = chain is not None
    plan = details.plan = await _make_plan(services, archive, details, chain or last)
    plan.manifest.schedule = claim.record.schedule_id

    def store(txn: Txn, record: JobRecord) -> None:
        txn.put(state_key(claim.id, DETAILS_SLOT), msgspec.msgpack.encode(details))
        plan.protect(txn, claim.id)
        if details.is_incremental:
            record.description = record.description.replace(" INTO '", " INTO LATEST IN '", 1)

    await archive.location.write(plan.manifest.name + STARTED, plan.manifest.started_text)
    await claim.update(store)


async def _chain_of_schedule(
    services: SqlServices, archive: Archive, schedule: Schedule, last: Manifest
) -> Chain | None:
    """Return the chain that ends with `last`, or None if the schedule's next backup must be a full one."""
    time = services.kv.clock.time
    now_us = time.now_us()
    limits = services.kv.limits
    if physical_us(Timestamp(last.at)) <= now_us - max(limits.backup_hold_us, limits.versions_us):
        return None
    if last.is_continuous:
        return None
    if last.cluster != services.admin.cluster_name or await why_not_continued(services.kv, last):
        return None
    if (chain := await usable_chain(archive, last)) is None:
        return None
    full_us = physical_us(Timestamp(chain.full.at))
    return None if schedule.needs_full(full_us - time.offset_us, now_us - time.offset_us) else chain


class BackupUse(msgspec.Struct):
    """A partial decoding of any job's details, to find the backup that the job needs: the one that a restore reads, or
    the one that an incremental backup builds on.
    """

    marker: str = ""
    backup: str = ""
    at: int = 0
    plan: BackupPlan | None = None


async def _apply_retention(services: SqlServices, archive: Archive, backup: Manifest, claim: Claim) -> None:
    async def fence() -> list[str]:
        await claim.fenced_timestamp()
        uses = await read_active_details(services.kv.snapshot(), BackupUse)
        return [use.plan.manifest.base if use.plan else use.backup for use in uses]

    schedule = await read_schedule(services.kv.snapshot(), backup.schedule)
    if schedule is not None and schedule.retention_us:
        cutoff = make_timestamp(max(0, physical_us(Timestamp(backup.at)) - schedule.retention_us))
        archive.progress.phase = "verify"
        try:
            await delete_expired(archive, backup, cutoff, fence)
        except SqlError as error:
            error.message = f'backup "{backup.name}" is written, but old backups are kept: {error.message}'
            raise


class _BackupRun:
    """One run of a backup job. It resumes from the last checkpoint, if any, copies the data and writes the manifest."""

    def __init__(
        self, session: Session, archive: Archive, details: BackupDetails, claim: Claim | None
    ) -> None:
        assert details.plan is not None
        self._session = session
        self._archive = archive
        self._plan = details.plan
        self._no_hold = details.no_hold
        self._claim = claim
        self._saves_checkpoints = True
        self._protected_timestamps = ProtectedTimestamps(session.services.kv, archive.location.address)

    async def run(self) -> Manifest:
        services = self._session.services
        backup = self._plan.manifest
        claim = self._claim
        at = Timestamp(backup.at)
        protected = ProtectedTimestamp(at, self._plan.spared)
        writer = BackupWriter(self._archive, backup, claim.run if claim else 1, services.random_bytes)
        if claim is None:
            await self._unless_disk_full(self._protected_timestamps.add(protected))
        try:
            saved = await claim.read_checkpoints(BackupCheckpoint) if claim else []
            await self._copy(writer, saved)
            await self._check_still_valid()
            if claim is not None and not self._no_hold:  # the job's own protected timestamp ends with it
                await self._unless_disk_full(self._protected_timestamps.add(protected))
            await writer.write_manifest()
        except (TxndbError, asyncio.CancelledError):
            if claim is None:
                services.host.spawn(
                    self._release(at, at), "releasing the protected timestamp of a failed backup"
                )
            raise
        if not backup.schedule:
            self._session.guard.defer_interrupts()
        expired = make_timestamp(max(0, physical_us(at) - services.kv.limits.backup_hold_us))
        await self._release(0, at if self._no_hold else at - 1, expired)
        return backup

    async def _copy(self, writer: BackupWriter, saved: list[BackupCheckpoint]) -> None:
        services = self._session.services
        memory = BackupMemory(self._session.holdings.reservation(MemoryKind.BACKUP))
        copy = BackupCopy(services.kv, self._archive, self._plan.manifest, writer, memory, self._save)
        try:
            with closing(memory):
                await copy.run(set(self._plan.known), services.admin.ranges, saved)
        except SnapshotTooOldError as error:
            if not self._plan.manifest.base:
                raise sql_error(error.code, error.message) from None
            message = "row versions since the latest backup were collected: an incremental backup would miss deletions"
            raise sql_error(error.code, message, hint=_TAKE_FULL) from None

    async def _check_still_valid(self) -> None:
        """Raise an error if the backup has lost its base or its history while it was copied or paused."""
        backup = self._plan.manifest
        await require_bases(self._archive, backup)
        if await was_recovered_since(self._session.services.kv, backup):
            message = (
                "a forced recovery has happened since the backup began, so its data may not be consistent"
            )
            raise sql_error(SqlState.SNAPSHOT_TOO_OLD, message, hint=_TAKE_FULL)

    async def _save(self, checkpoint: BackupCheckpoint, number: int) -> None:
        if self._claim is not None and self._saves_checkpoints:
            try:
                await self._claim.save_checkpoint(checkpoint, number)
            except DiskFullError:  # the saved ones stay valid, and a full disk must not prevent a backup
                self._saves_checkpoints = False

    async def _unless_disk_full(self, write: Awaitable[None]) -> None:
        try:
            await write
        except TxndbError as error:
            if error.code != SqlState.DISK_FULL:
                raise
            message = "the disk is full: old row versions are not protected for the next incremental backup"
            self._session.notice("WARNING", error.code, message)

    async def _release(self, first: int, last: int, expired: int = 0) -> None:
        with best_effort():  # they also expire on their own
            await self._protected_timestamps.release(first, last, expired=expired)
