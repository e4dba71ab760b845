"""The lasting job of a continuous schedule (rules J17 and J18).

A run has three tasks, so that nothing delays an increment. One takes the increments, one starts the jobs of full
backups (`continuous_fulls`), and one merges increments and deletes expired backups. An error ends none of them: the
job's record shows it until that task succeeds again.

Invariants:
1. An increment begins where a durable one ends, unless the history has changed or the versions have been collected.
2. Between reading an increment's data and writing its manifest, one transaction shows that the claim holds and that the
   history is still the same. It also stores a mark, and protects the increment's start.
3. After an increment that is marked as the last, none is written in that history (rule J23).
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

import msgspec

from txndb.encoding.keys import KEY_MAX, TABLES
from txndb.exceptions import (
    DiskFullError,
    SnapshotTooOldError,
    SqlError,
    TxndbError,
    best_effort,
    log_if_internal,
    sql_error,
)
from txndb.exceptions.sqlstate import SqlState
from txndb.memory.budget import MemoryKind
from txndb.primitives.ids import Timestamp, make_timestamp, physical_us
from txndb.resources.scheduler import for_same_tenant
from txndb.sql.backup import merges
from txndb.sql.backup.archive import Archive, BackupTarget, BackupWriter, History, Manifest, discard
from txndb.sql.backup.backup import BackupCopy
from txndb.sql.backup.history import (
    MARK_BYTES,
    has_mark_of,
    mark_in,
    read_history,
    read_recovered_us,
    record_recovery,
)
from txndb.sql.backup.link_retention import LinkRetention, Use, delete_failed_fulls
from txndb.sql.backup.links import HistoryName, link_name, links_among, name_prefix
from txndb.sql.backup.memory import BackupMemory
from txndb.sql.backup.protected_timestamps import ProtectedTimestamp, schedule_protected_timestamp_key
from txndb.sql.backup.retention import delete_files
from txndb.sql.backup.system_rows import KnownCatalog, SystemRows
from txndb.sql.job_types.backup_job import (
    BackupDetails,
    BackupUse,
    check_encryption,
    check_same_target,
    latest_backup,
)
from txndb.sql.job_types.continuous_fulls import FullBackups
from txndb.sql.jobs.claims import Claim, ClaimLostError
from txndb.sql.jobs.records import JobError, JobRecord, read_active_details
from txndb.sql.jobs.schedules import Schedule, read_schedule
from txndb.sql.jobs.standby_state import read_position_us
from txndb.sql.session.session import Session
from txndb.storage.history import Period
from txndb.txn.api import Txn

RETRY_S: Final = 0.5
RETRY_MAX_S: Final = 10.0
FOREIGN_SHOWN_US: Final = 600_000_000
"""Another cluster's increment is reported until the schedule is this far past it."""
_ALL_TABLES: Final = (TABLES, KEY_MAX)
_INCREMENTS, _FULL_BACKUPS, _UPKEEP = _TASKS = ("increments", "full backups", "merges and retention")


class _HistoryEndedError(Exception):
    """A forced recovery or a promotion has begun a new history."""


@dataclass
class _Sequence:
    """Increments without a gap in one history."""

    history: HistoryName
    position: Timestamp
    """Where the next increment begins."""
    catalog: KnownCatalog
    """The catalog as of `position`."""
    last: Manifest | None
    """The increment that ends at `position`, if there is one."""
    began_at: Timestamp
    """When this run took up the sequence."""

    @property
    def is_complete(self) -> bool:
        return self.last is not None and self.last.is_last


async def run_continuous_backup(session: Session, claim: Claim) -> None:
    services = session.services
    details = await services.jobs.read_details(claim.id, BackupDetails)
    if (schedule := await read_schedule(services.kv.snapshot(), claim.record.schedule_id)) is None:
        raise ClaimLostError
    await _ContinuousRun(session, claim, schedule, details).run()


def _whole_microsecond(at: int) -> Timestamp:
    """Round down, so that the time which is shown names exactly the state of a backup."""
    return make_timestamp(physical_us(Timestamp(at)))


class _ContinuousRun:
    """One run of a continuous schedule's job."""

    def __init__(self, session: Session, claim: Claim, schedule: Schedule, details: BackupDetails) -> None:
        self._session = session
        self._services = session.services
        self._kv = session.services.kv
        self._claim = claim
        self._schedule = schedule
        self._details = details
        self._archive: Archive | None = None
        self._sequence: _Sequence | None = None
        self._collected_at = 0
        """The end of a backup from which no increment can continue, because the versions since then are collected."""
        self._fulls = FullBackups(session.services, claim, schedule, details)
        self._merger: merges.Merger | None = None
        self._retention = LinkRetention()
        self._advanced = asyncio.Event()
        self._problems: dict[str, JobError] = {}
        self._backed_up_us = claim.record.backed_up_us

    async def run(self) -> None:
        self._claim.progress = lambda: (None, self._status())
        self._claim.annotate = self._annotate
        tasks = [
            asyncio.create_task(for_same_tenant(work), name=f"{name} of job {self._claim.id}")
            for name, work in zip(
                _TASKS, (self._take_increments, self._start_full_backups, self._keep_up), strict=True
            )
        ]
        try:
            await asyncio.gather(*tasks)
        finally:
            for task in tasks:
                discard(task)

    # --- what the job's record shows

    def _status(self) -> str:
        if self._sequence is not None and not self._fulls.has_base:
            return "taking increments, which can be restored once a full backup is complete"
        if self._sequence is not None and self._sequence.is_complete:
            return "the cluster is demoted, and its last increment is written"
        return "taking increments"

    def _annotate(self, record: JobRecord) -> None:
        record.error = next((self._problems[task] for task in _TASKS if task in self._problems), None)
        record.backed_up_us = self._backed_up_us

    async def _attempt(self, task: str, work: Callable[[], Awaitable[JobError | None]]) -> bool:
        """Run one step of a task, and keep the problem that it returns or raises. Return whether there was none."""
        try:
            problem = await work()
        except TxndbError as error:
            log_if_internal(error)
            problem = JobError.of(error)
        before = self._problems.pop(task, None)
        if problem is not None:
            self._problems[task] = problem
            if before is None or before.code != problem.code:
                label = self._schedule.label
                self._services.statements.log(f'warning: schedule "{label}", {task}: {problem.message}')
        return problem is None

    async def _open_archive(self) -> Archive:
        """Return an archive for one task, because each has its own listing."""
        if self._archive is None:
            self._archive = await self._details.open_archive(self._services, "backup")
        return self._archive.reopened()

    def _new_memory(self) -> BackupMemory:
        return BackupMemory(self._session.holdings.reservation(MemoryKind.BACKUP))

    # --- increments

    async def _take_increments(self) -> None:
        loop = asyncio.get_running_loop()
        pause_s = RETRY_S
        while True:
            due_s = loop.time() + self._schedule.interval_us / 1e6
            if await self._attempt(_INCREMENTS, self._advance):
                pause_s = RETRY_S
            else:
                due_s = loop.time() + pause_s
                pause_s = min(2 * pause_s, RETRY_MAX_S)
            await asyncio.sleep(max(0.0, due_s - loop.time()))

    async def _advance(self) -> None:
        archive = await self._open_archive()
        while True:
            sequence = self._sequence = self._sequence or await self._begin(archive)
            try:
                if sequence.is_complete:
                    await self._confirm(sequence)
                elif not await self._take_increment(archive, sequence):
                    continue
                elif sequence.is_complete:
                    self._note_progress(sequence)
                    continue  # The confirmation stores that at once, because the demotion waits for it.
                break
            except SnapshotTooOldError:
                self._sequence = None
                if sequence.last is None:
                    raise
                self._note_gap(sequence.position)
            except _HistoryEndedError:
                self._sequence = None
        self._note_progress(sequence)
        self._advanced.set()

    def _note_progress(self, sequence: _Sequence) -> None:
        if self._fulls.has_base and sequence.last is not None:
            _, end_us = sequence.last.wall_times_us
            self._backed_up_us = self._services.wall_us() if sequence.is_complete else end_us

    def _note_gap(self, position: int) -> None:
        self._collected_at = position
        self._services.statements.log(
            f'warning: schedule "{self._schedule.label}" begins again with a full backup, because the row versions '
            f"since {name_prefix(position)} have been collected"
        )

    async def _begin(self, archive: Archive) -> _Sequence:
        """Find the last durable increment of the cluster's history, or else begin at the present (rule J18)."""
        services = self._services
        self._fulls.forget_base()
        await self._require_marker(archive)
        await check_encryption(services, self._details)
        latest = await latest_backup(services, archive, self._details)
        check_same_target(archive, latest, self._details.target)
        history = HistoryName(services.admin.cluster_name, await read_recovered_us(self._kv.snapshot()))
        last = await anext(
            archive.intact(link.name for link in links_among(archive.listed, history)[::-1]), latest
        )
        now = _whole_microsecond(self._kv.snapshot().fix())
        if last is not None and last.history_name == history and last.at != self._collected_at:
            try:
                if await self._continues(last):
                    position = Timestamp(last.at)
                    catalog = KnownCatalog() if last.is_last else await self._read_catalog(position)
                    return _Sequence(history, position, catalog, last if last.is_continuous else None, now)
            except SnapshotTooOldError:
                self._note_gap(last.at)
            else:
                services.statements.log(
                    f'warning: schedule "{self._schedule.label}" begins a new history: the data directories were '
                    f'replaced by older copies, or a copy of them took backup "{last.name}"'
                )
                await self._claim.update(lambda txn, _: record_recovery(txn, self._kv.clock.time.now_us()))
                return await self._begin(archive)
        return _Sequence(history, now, await self._read_catalog(now), None, now)

    async def _continues(self, last: Manifest) -> bool:
        try:
            return await has_mark_of(self._kv, last)
        except SnapshotTooOldError:
            if not last.is_last:
                raise
        # No increment follows the last one, so only the demotion needs to be true of this cluster.
        return (await self._read_catalog(self._kv.snapshot().fix())).is_demoted

    async def _require_marker(self, archive: Archive) -> None:
        """Leave the job to another node if this node sees a different directory at the same path (rule J7)."""
        try:
            await archive.location.read(self._details.marker)
        except SqlError as error:
            if error.code != SqlState.UNDEFINED_FILE:
                raise
            error.message += "; if that file was deleted, put an empty one in its place"
            self._problems[_INCREMENTS] = JobError.of(error)
            await self._claim.release(error)
            raise ClaimLostError from None

    async def _read_catalog(self, at: Timestamp) -> KnownCatalog:
        catalog = KnownCatalog()
        rows = SystemRows(catalog)
        async for _ in rows.pages(self._kv.snapshot(at), Period(at, whole=True)):
            pass
        catalog.advance(rows)
        return catalog

    async def _take_increment(self, archive: Archive, sequence: _Sequence) -> bool:
        """Write the next increment. Return False if the clock has not passed the last one yet."""
        services = self._services
        window = await services.feed.next_window([_ALL_TABLES], sequence.position)
        if (at := _whole_microsecond(window.end)) <= sequence.position:
            return False
        changed = await services.feed.changed_spans(_ALL_TABLES, sequence.position, window)
        backup = self._new_manifest(sequence, at)
        writer = BackupWriter(archive, backup, 1, services.random_bytes)
        try:
            with closing(self._new_memory()) as memory:
                copy = BackupCopy(self._kv, archive, backup, writer, memory)
                rows = await copy.run_increment(sequence.catalog, changed, services.admin.ranges)
            for table in rows.lost_tables.values():
                table.refuse_lost_data()
            if rows.is_standby:
                backup.standby_position_us = await read_position_us(self._kv.snapshot(at))
            backup.history = await self._confirm(sequence, at)
        except (TxndbError, _HistoryEndedError):
            if writer.has_stored_files:
                with best_effort():  # They are also deleted later.
                    await delete_files(archive, backup.name)
            raise
        backup.cluster_version = self._kv.promised_version
        backup.is_last = rows.is_demoted
        await writer.write_manifest()
        sequence.catalog.advance(rows)
        sequence.position = at
        sequence.last = backup
        return True

    def _new_manifest(self, sequence: _Sequence, at: Timestamp) -> Manifest:
        time = self._kv.clock.time
        key = self._details.key
        return Manifest(
            cluster_version=self._kv.version_in_use,
            cluster=sequence.history.cluster,
            name=link_name(sequence.history, sequence.position, at, self._services.random_bytes(4)),
            base="",
            target=BackupTarget(),
            since=sequence.position,
            at=at,
            encryption=key.derivation if key else None,
            schedule=self._schedule.id,
            time_offset_us=time.offset_us,
            time_offset_changed_us=time.offset_changed_us,
            is_continuous=True,
            is_first=sequence.last is None,
        )

    async def _confirm(self, sequence: _Sequence, at: Timestamp = Timestamp(0)) -> History:
        """Run the transaction of invariant 2 for an increment that ends at `at`, and return that one's history."""
        mark = self._services.random_bytes(MARK_BYTES)
        began_us = sequence.history.began_us

        async def write(txn: Txn, _record: JobRecord) -> None:
            txn.follow(at)
            if await mark_in(txn, mark) != began_us:
                raise _HistoryEndedError
            protected = ProtectedTimestamp(sequence.position, ())
            txn.put(schedule_protected_timestamp_key(self._schedule.id), msgspec.msgpack.encode(protected))

        with suppress(DiskFullError):  # A full disk must not prevent a backup.
            history = History(began_us, mark, await self._claim.update(write))
            self._claim.skip_renewal()
            return history
        await self._claim.fenced_timestamp()
        history = await read_history(self._kv, at)
        if history.recovered_us != began_us:
            raise _HistoryEndedError
        return history

    # --- the other tasks

    async def _start_full_backups(self) -> None:
        async def check() -> JobError | None:
            if (sequence := self._sequence) is None or sequence.last is None:
                return self._problems.get(_FULL_BACKUPS)
            damaged = self._merger.damaged if self._merger else {}
            problem = await self._fulls.start_if_due(await self._open_archive(), sequence.last, damaged)
            if sequence is self._sequence:
                self._note_progress(sequence)
            return problem

        while True:
            await self._advanced.wait()
            self._advanced.clear()
            await self._attempt(_FULL_BACKUPS, check)

    async def _keep_up(self) -> None:
        while True:
            await asyncio.sleep(merges.PERIODS_US[0] / 1e6)
            if (sequence := self._sequence) is not None:
                await self._attempt(_UPKEEP, partial(self._merge_and_expire, sequence))

    async def _merge_and_expire(self, sequence: _Sequence) -> JobError | None:
        if (last := sequence.last) is None:
            return None
        merger = self._merger = self._merger or merges.Merger(
            self._kv,
            await self._open_archive(),
            self._new_memory(),
            self._services.random_bytes,
            self._claim.fenced_timestamp,
        )
        archive = merger.archive
        known_damage = set(merger.damaged)
        await archive.names()
        try:
            await merger.run(last)
            await delete_failed_fulls(
                archive, last, last.at - make_timestamp(merges.LEFTOVER_US), self._read_uses
            )
            if self._schedule.retention_us and self._fulls.has_base:
                cutoff = make_timestamp(max(0, physical_us(Timestamp(last.at)) - self._schedule.retention_us))
                await self._retention.delete_expired(
                    archive, last, cutoff, self._read_uses, merger.note_fault
                )
        finally:
            for name in sorted(merger.damaged.keys() - known_damage):
                self._services.statements.log(
                    f'warning: schedule "{self._schedule.label}" cannot use backup "{name}": '
                    f"{merger.damaged[name].message}"
                )
            self._fulls.check_base(archive, last, merger.damaged)
        return self._foreign_problem(merger, sequence, last)

    async def _read_uses(self) -> list[Use]:
        await self._claim.fenced_timestamp()
        uses = await read_active_details(self._kv.snapshot(), BackupUse)
        return [
            Use(use.plan.manifest.name, use.plan.manifest.at) if use.plan else Use(use.marker, use.at)
            for use in uses
        ]

    def _foreign_problem(self, merger: merges.Merger, sequence: _Sequence, last: Manifest) -> JobError | None:
        recent = last.at - make_timestamp(FOREIGN_SHOWN_US)
        prefix = name_prefix(max(recent, sequence.began_at))
        others = links_among(name for name in merger.archive.listed if name > prefix)
        foreign = [link for link in others if link.tag != last.link.tag]
        foreign += [link for link in merger.foreign if link.at > recent]
        if not foreign:
            return None
        error = sql_error(
            SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE,
            f'another cluster writes to {self._details.location} too, for example backup "{max(foreign).name}"',
            hint="It may run on copies of this cluster's data directories. Drop its schedule. A standby that follows "
            "this location may have mixed the two, and must be replaced.",
        )
        return JobError.of(error)
