"""Makes a new cluster a standby, and runs the job that keeps it following (rules J19 and J20)."""

from __future__ import annotations

import asyncio
import traceback
from typing import Final

from msgspec.structs import replace

from txndb.exceptions import (
    InternalError,
    OutcomeUnknownError,
    QueryCanceledError,
    TxndbError,
    best_effort,
    log_if_internal,
    sql_error,
)
from txndb.exceptions.sqlstate import SqlState
from txndb.releases.versions import Since
from txndb.sql.backup.archive import MANIFEST, Archive, BadFileError, Manifest
from txndb.sql.backup.coverage import GapError
from txndb.sql.backup.history import read_recovered_us
from txndb.sql.bridge import bridged
from txndb.sql.catalog.descriptors import FIRST_USER_ID, StandbyDesc
from txndb.sql.catalog.large_objects import LargeObjectStore
from txndb.sql.catalog.slots import read_slots
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.store import NEXT_ID_KEY, encode_counter, write_changes
from txndb.sql.job_types.backup_job import schedule_marker
from txndb.sql.job_types.cron_switch import turn_cron_off
from txndb.sql.job_types.job_runner import new_record, owner_of, showing_progress, store_job
from txndb.sql.job_types.restore_job import find_covering_backup
from txndb.sql.job_types.standby.steps import StandbyDetails, Stepper, change_standby, require_cluster_version
from txndb.sql.jobs.claims import Claim, ClaimLostError
from txndb.sql.jobs.records import JobError, JobType
from txndb.sql.jobs.standby_state import StandbyState, put_standby_state, read_standby_state
from txndb.sql.session.blocks.block import Block
from txndb.sql.session.session import Session
from txndb.sql.session.shared.services import SqlServices
from txndb.txn.api import Lock, Txn
from txndb.txn.run import run

POLL_S: Final = 0.5
"""How long a standby that has caught up waits before it lists the location again."""
RETRY_S: Final = 2.0
SILENT_POLLS: Final = 60
"""After so many listings without an increment, a standby checks that the location still has its backups."""

_NEW_STANDBY: Final = "This standby can still be read, and promoted WITH force."
_REMEDIES: Final = {
    SqlState.DISK_FULL: "Add disk space or nodes to the standby. It then goes on by itself.",
    SqlState.INVALID_PASSWORD: (
        f"Put the file back from a copy. If the key has changed, set up a new standby with it. {_NEW_STANDBY}"
    ),
}


async def start_following(session: Session, archive: Archive, description: str) -> int:
    """Turn the cluster into a standby of the backups in `archive`, and return the id of its job."""
    services = session.services
    if services.kv.version_in_use < Since.STANDBY:
        raise sql_error(
            SqlState.FEATURE_NOT_SUPPORTED, "a standby needs all members of the cluster to run this release"
        )
    last, _ = await find_covering_backup(archive, None)
    _check_source(session, last)
    full = (await archive.chain(last))[0]
    record = await new_record(services, JobType.STANDBY, description, owner_of(session))
    key = await archive.key_for(full.name, full.encryption)
    address = archive.location.address
    marker = schedule_marker(last.cluster, last.schedule) if last.schedule else full.name + MANIFEST

    async def begin(block: Block, txn: Txn) -> None:
        catalog = await block.catalog_use.tracking_catalog()
        await _require_new_cluster(txn, catalog)
        recovered_us = await read_recovered_us(txn)
        details = StandbyDetails(
            location=address, marker=marker, key=key, full_backup=full.name, recovered_us=recovered_us
        )
        store_job(txn, record, details)
        turn_cron_off(block)
        put_standby_state(txn, StandbyState(location=address, job_id=record.id, history=full.history_name))
        write_changes(txn, [mark := StandbyDesc()], ())
        block.catalog_use.set_catalog(catalog.with_changes([mark], ()))

    await change_standby(session, begin)
    services.jobs.alarm.ring()
    return record.id


def _check_source(session: Session, last: Manifest) -> None:
    require_cluster_version(session.services.kv, last)
    if last.target.databases:
        raise sql_error(
            SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE,
            f"a standby follows only backups of a whole cluster, and these are of {last.target.text}",
        )
    if last.cluster_version < Since.STANDBY:
        raise sql_error(
            SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE,
            f"a standby cannot follow backups of cluster version {last.cluster_version}",
            hint="Upgrade the first site, and take a full backup.",
        )
    if not last.is_continuous:
        session.notice(
            "WARNING",
            SqlState.WARNING,
            "these backups are not continuous, so the standby will stop at the next full backup",
            "At the first site, create a schedule that is RECURRING '2 seconds'.",
        )


async def _require_new_cluster(txn: Txn, catalog: Catalog) -> None:
    """Raise 55000 unless the cluster has nothing that could collide or mix with the source's data."""
    if catalog.standby is not None:
        message = "the cluster is already a standby"
    elif await txn.get([NEXT_ID_KEY], Lock.EXCLUSIVE) != [encode_counter(FIRST_USER_ID)]:
        message = "objects have been created in this cluster"
    elif await read_standby_state(txn) is not None:
        message = "the cluster has been promoted"
    elif not all([await LargeObjectStore(one).is_empty(txn) for one in catalog.databases()]):
        message = "the cluster has large objects"
    elif await read_slots(txn):
        message = "the cluster has replication slots"
    else:
        return
    raise sql_error(
        SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE,
        f"only a new cluster can follow backups, but {message}",
        hint="Start a cluster on empty data directories, and create no database, role or table in it.",
    )


async def wait_for_first_step(services: SqlServices) -> None:
    """Wait until the standby can be read, or raise the error that keeps it from loading."""
    while (state := await read_standby_state(services.kv.snapshot())) is not None and not state.position:
        if state.problem is not None:
            error = state.problem.to_error()
            error.detail = "The cluster is a standby now, and keeps trying. See txndb_internal.standby."
            raise error
        await asyncio.sleep(POLL_S / 2)


async def require_backups(archive: Archive, state: StandbyState) -> Manifest:
    """Return the latest backup, which must reach the position. An emptied location has no new increments either."""
    latest, at = await find_covering_backup(archive, None)
    if at < state.position:
        raise sql_error(
            SqlState.UNDEFINED_FILE, f"the latest backups have disappeared from {archive.location.address}"
        )
    return latest


def with_remedy(error: TxndbError) -> JobError:
    """Return what keeps a standby from advancing, with a hint that tells the operator what to do."""
    if isinstance(error, GapError):
        remedy = (
            "The first site has begun a new history, or increments were never written or have been deleted. "
            f"Set up a new standby. {_NEW_STANDBY}"
        )
    elif isinstance(error, BadFileError):
        remedy = f"Put the file back from a copy, or set up a new standby after the next full backup. {_NEW_STANDBY}"
    else:
        remedy = (
            _REMEDIES.get(error.code) or error.hint or "Remove the cause. The standby then goes on by itself."
        )
    return replace(JobError.of(error), hint=remedy)


async def run_standby(services: SqlServices, claim: Claim) -> None:
    """Run the job of a standby until the claim is lost, or the job's session is ended."""
    services.statements.log(f"this node took over standby job {claim.id}, starting run {claim.run}")
    session = await services.startup.open_maintenance_session(services, f"job {claim.id}")
    session.backend_status.query = claim.record.description
    try:
        async with claim.renewing():
            details = await services.jobs.read_details(claim.id, StandbyDetails)
            await _Follower(session, claim, details).run()
    except (ClaimLostError, TxndbError) as error:
        log_if_internal(error)
        services.host.spawn(claim.release(), f"release of job {claim.id}")
    finally:
        await session.close()


class _Follower:
    """Applies new increments as they appear. No error ends it."""

    def __init__(self, session: Session, claim: Claim, details: StandbyDetails) -> None:
        self._session = session
        self._services = session.services
        self._claim = claim
        self._details = details
        self._stepper: Stepper | None = None
        """None after an error, when nothing that is known of the standby's state or its location can be trusted."""
        self._silent_polls = 0

    async def run(self) -> None:
        while True:
            try:
                await self._session.guard.run(self._poll_as_statement())
            except ClaimLostError:
                raise
            except TxndbError as error:
                if self._session.guard.is_ending:
                    raise
                await self._on_error(error)
            except Exception as error:  # noqa: BLE001 - a bug must show as the standby's problem
                self._services.statements.log(
                    f"standby job {self._claim.id} failed with an unexpected exception: {traceback.format_exc()}"
                )
                await self._on_error(InternalError(f"internal error: {type(error).__name__}"))
            await asyncio.sleep(POLL_S)

    async def _poll_as_statement(self) -> None:
        await bridged(self._poll())

    async def _poll(self) -> None:
        if self._stepper is None:
            archive = await self._details.open_archive(self._services, "restore")
            self._stepper = Stepper(self._session, self._claim, self._details, archive)
            await self._stepper.resume()
        stepper = self._stepper
        before = stepper.state
        with showing_progress(self._session, self._claim, stepper.archive.progress):
            await stepper.catch_up()
        self._silent_polls = self._silent_polls + 1 if stepper.state.position == before.position else 0
        if stepper.state.problem is not None or self._silent_polls >= SILENT_POLLS:
            await require_backups(stepper.archive, stepper.state)
            self._silent_polls = 0
            stepper.state.problem = None
            await self._store_problem(None)

    async def _on_error(self, error: TxndbError) -> None:
        log_if_internal(error)
        self._stepper = None
        if not (error.retryable or isinstance(error, OutcomeUnknownError | QueryCanceledError)):
            with best_effort():  # The next attempt fails too, and stores it.
                await self._store_problem(with_remedy(error))
            await asyncio.sleep(RETRY_S)

    async def _store_problem(self, problem: JobError | None) -> None:
        """Store the problem without writing the job's record, so that this works on a full disk too."""

        async def store(txn: Txn) -> bool:
            await self._claim.fence(txn)
            state = await read_standby_state(txn)
            if state is None or state.problem == problem:
                return False
            put_standby_state(txn, replace(state, problem=problem))
            await txn.commit()
            return True

        if await run(self._services.kv, store) and problem is not None:
            self._services.statements.log(
                f"warning: the standby cannot advance: {problem.message}. {problem.hint}"
            )
