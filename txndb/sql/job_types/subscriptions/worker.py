"""One run of a subscription's job.

    load the checkpoint → connect → check the slot → copy the new tables → connect and check again → stream
            ↑                                                                                          │ any error
            └───────────────────────────────────── report it, and wait ────────────────────────────────┘

The stream has a connection of its own. PostgreSQL caches the definition of each table that a session's queries open,
and would decode older changes with it. After a change of a column's type, it would then send wrong values.

Nothing in memory survives an error except the report, so an unknown outcome needs no special case (rule X19). The run
ends when its claim is lost, which every ALTER SUBSCRIPTION causes.
"""

from __future__ import annotations

import asyncio
import traceback
from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from txndb.exceptions import InternalError, TxndbError, best_effort, log_if_internal, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.bridge import bridged
from txndb.sql.catalog.descriptors import SubscriptionDesc, TableDesc
from txndb.sql.catalog.publications import lists_jobs
from txndb.sql.ddl.context import DdlContext
from txndb.sql.job_types.subscriptions.applier import Applier, is_transient
from txndb.sql.job_types.subscriptions.definition import connected, other_system, run_ddl_step, store
from txndb.sql.job_types.subscriptions.table_copy import TableCopy
from txndb.sql.job_types.subscriptions.tables import schema_name_of
from txndb.sql.jobs.claims import Claim, ClaimLostError
from txndb.sql.jobs.records import JobError
from txndb.sql.session.guard import CANCEL_AGAIN_S
from txndb.sql.session.session import Session
from txndb.sql.session.shared.services import SqlServices
from txndb.sql.subscriptions.publisher import ColumnName, Publisher
from txndb.sql.subscriptions.receiver import FEEDBACK_S, Receiver
from txndb.sql.subscriptions.state import Checkpoint, Failure, Member, Progress, Report, Secrets
from txndb.sql.subscriptions.status import REPORT_LIFETIME_US
from txndb.sql.types.lsn import format_lsn
from txndb.txn.api import Txn
from txndb.txn.run import run

RETRY_MIN_S: Final = 0.1
RETRY_MAX_S: Final = 5.0
REPORT_S: Final = 1.0
UNCHANGED_REPORT_US: Final = REPORT_LIFETIME_US // 2
"""A report in which only time has passed is stored after this long."""
IDLE_CHECKPOINT_S: Final = 0.5
"""A position that only keepalives have advanced is stored at most this often."""
_QUIET_US: Final = round(3e6 * FEEDBACK_S)
_SETTINGS: Final = {
    "session_replication_role": "replica",
    "default_transaction_isolation": "serializable",
    "datestyle": "ISO, MDY",
    "intervalstyle": "postgres",
    "extra_float_digits": "3",
    "role": "none",
}
_NEW_SLOT_HINT: Final = (
    "Changes may be missing. Create the subscription again, "
    "or accept the slot with ALTER SUBSCRIPTION ... SET (slot_name = ...)."
)


async def _run_together(*work: Coroutine[Any, Any, None]) -> None:
    """Run tasks until one fails. A task that is committing ignores a cancellation, so that is repeated (rule M7)."""
    tasks = list(map(asyncio.create_task, work))
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_EXCEPTION)
        for task in filter(asyncio.Task.done, tasks):
            task.result()
    finally:
        for task in tasks:
            _cancel_until_done(task)
        await asyncio.gather(*tasks, return_exceptions=True)


def _cancel_until_done(task: asyncio.Task[None]) -> None:
    if not task.done():
        if not task.cancelling():
            task.cancel()
        task.get_loop().call_later(CANCEL_AGAIN_S, _cancel_until_done, task)


async def run_subscription(services: SqlServices, claim: Claim) -> None:
    services.statements.log(f"this node took over subscription job {claim.id}, starting run {claim.run}")
    session = await services.startup.open_maintenance_session(
        services, f"job {claim.id}", database_id=claim.record.owner.database_id
    )
    session.backend_status.query = claim.record.description
    try:
        await Worker(session, claim).run()
    finally:
        await session.close()


class Worker:
    def __init__(self, session: Session, claim: Claim) -> None:
        self._session = session
        self._services = session.services
        self._claim = claim
        self._checkpoint = Checkpoint(claim)
        self._state = self._checkpoint.state
        self._report = Report()
        self._stored_report = Report()
        self._subscription: SubscriptionDesc | None = None
        self._receiver: Receiver | None = None
        self._applier = Applier(session, self._checkpoint)
        self._copying = ""
        self._retry_s = RETRY_MIN_S
        settings = session.context.settings
        settings.defaults |= {name: settings.check(name, value) for name, value in _SETTINGS.items()}
        session.context.apply_settings()

    async def run(self) -> None:
        claim = self._claim
        claim.progress = lambda: (None, self._report.activity)
        try:
            async with claim.renewing():
                self._report = await self._state.read(self._services.kv.snapshot(), Report)
                self._report.process_id = self._session.process_id
                await _run_together(self._keep_replicating(), self._keep_reporting())
        except (ClaimLostError, TxndbError) as error:
            log_if_internal(error)
            self._services.host.spawn(claim.release(), f"release of job {claim.id}")

    async def _keep_replicating(self) -> None:
        while True:
            try:
                await self._replicate()
            except ClaimLostError:
                raise
            except TxndbError as error:
                if self._session.guard.is_ending:
                    raise
                await self._on_error(error)
            except Exception as error:  # noqa: BLE001 - a bug must show in the subscription's status
                self._services.statements.log(
                    f"subscription job {self._claim.id} failed with an unexpected exception: {traceback.format_exc()}"
                )
                await self._on_error(InternalError(f"internal error: {type(error).__name__}"))
            await asyncio.sleep(self._retry_s)
            self._retry_s = min(2 * self._retry_s, RETRY_MAX_S)

    async def _as_statement(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Run work under admission control, where pg_cancel_backend() and pg_terminate_backend() can end it."""

        async def start() -> None:
            await bridged(work())

        await self._session.guard.run(start())

    async def _replicate(self) -> None:
        self._report.activity = "connecting to the publisher"
        self._report.copying_table_id = 0
        subscription, secrets = await run_ddl_step(self._session, None, self._load)
        self._subscription = subscription
        async with connected(self._session, subscription, secrets) as publisher:
            await self._check_slot(subscription, publisher)
            for member in list(self._checkpoint.members.values()):
                if member.needs_copy:
                    await self._as_statement(partial(self._copy, publisher, member.table_id))
            generated = await publisher.generated_columns()
        async with connected(self._session, subscription, secrets) as publisher:
            await self._check_slot(subscription, publisher)
            await self._stream(subscription, publisher, generated)

    def _find_subscription(self, c: DdlContext) -> SubscriptionDesc:
        for subscription in c.catalog.tracking(None).subscriptions():
            if subscription.job_number == self._claim.id:
                c.catalog.note((subscription.id,))
                return subscription
        raise ClaimLostError

    async def _load(self, c: DdlContext) -> tuple[SubscriptionDesc, Secrets]:
        subscription = self._find_subscription(c)
        c.acl_checker.of(subscription.owner_id).must_be_superuser("own a subscription")
        await self._checkpoint.load(c.txn)
        return subscription, await self._state.read(c.txn, Secrets)

    async def _save(self, progress: Progress, members: Sequence[Member] = ()) -> None:
        async def write(txn: Txn) -> None:
            await self._checkpoint.fence(txn)
            self._state.put(txn, progress)
            for member in members:
                self._state.put(txn, member)
            await txn.commit()

        await run(self._services.kv, write)
        self._checkpoint.progress = progress
        self._checkpoint.members |= {member.table_id: member for member in members}

    async def _check_slot(self, subscription: SubscriptionDesc, publisher: Publisher) -> None:
        """Make sure that the slot still has every commit from the stored position on (rule X20)."""
        progress = self._checkpoint.progress
        system_id = await publisher.system_id()
        if system_id != progress.system_id and not progress.has_new_slot:
            raise other_system(subscription, _NEW_SLOT_HINT)
        confirmed_lsn = await publisher.confirmed_lsn(subscription.slot_name)
        slot = f'replication slot "{subscription.slot_name}"'
        if not confirmed_lsn:
            raise sql_error(SqlState.UNDEFINED_OBJECT, f"{slot} does not exist on the publisher")
        if progress.has_new_slot:
            await self._accept_slot(system_id, confirmed_lsn)
        elif confirmed_lsn > progress.lsn:
            raise sql_error(
                SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE,
                f"{slot} is ahead of the subscription",
                detail=f"The slot is at {format_lsn(confirmed_lsn)}, the subscription at {format_lsn(progress.lsn)}.",
                hint=_NEW_SLOT_HINT,
            )

    async def _accept_slot(self, system_id: str, confirmed_lsn: int) -> None:
        """Start at a new slot's position. The stored positions stay valid only within the same system."""
        progress = replace(self._checkpoint.progress, has_new_slot=False)
        if system_id == progress.system_id:
            await self._save(replace(progress, lsn=max(progress.lsn, confirmed_lsn)))
        else:
            members = [replace(member, snapshot_lsn=0) for member in self._checkpoint.members.values()]
            await self._save(replace(progress, lsn=confirmed_lsn, system_id=system_id), members)
        self._report.failure = None

    async def _copy(self, publisher: Publisher, table_id: int) -> None:
        async with self._session.context.using_newest_catalog(None) as tracking:
            catalog = tracking.tracking(None)
        table = catalog.by_id(table_id)
        if not isinstance(table, TableDesc) or lists_jobs(catalog, table):
            return
        report = self._report
        self._copying = f"{schema_name_of(catalog, table)}.{table.name}"
        report.activity = f"copying table {self._copying}"
        report.copying_table_id = table_id
        report.copying_rows = 0
        if report.failure is not None and not report.failure.table:
            self._on_progress()
        await TableCopy(self._session, self._checkpoint, report, catalog, table).run(publisher)
        report.copying_table_id = 0
        self._on_progress()

    async def _stream(
        self, subscription: SubscriptionDesc, publisher: Publisher, generated: frozenset[ColumnName]
    ) -> None:
        services = self._services
        await publisher.start_stream(subscription.slot_name, self._checkpoint.progress.lsn)
        receiver = Receiver(
            publisher.connection, self._checkpoint, services.budget, services.wall_us, subscription.skip_lsn
        )
        self._receiver = receiver
        self._applier = Applier(self._session, self._checkpoint, generated)
        applying = partial(self._keep_applying, receiver, subscription.skip_lsn)
        try:
            await _run_together(
                receiver.keep_receiving(), receiver.keep_confirming(), self._as_statement(applying)
            )
        finally:
            receiver.close()

    async def _keep_applying(self, receiver: Receiver, skip_lsn: int) -> None:
        loop = asyncio.get_running_loop()
        checkpoint = self._checkpoint
        started_s = loop.time()
        started_lsn = checkpoint.progress.lsn
        next_save_s = started_s
        while True:
            if receiver.queue:
                await self._applier.apply(list(receiver.queue))
                receiver.release_applied()
            elif receiver.received_lsn > checkpoint.progress.lsn and loop.time() >= next_save_s:
                await self._save(replace(checkpoint.progress, lsn=receiver.received_lsn))
                receiver.confirm()
                next_save_s = loop.time() + IDLE_CHECKPOINT_S
            else:
                await receiver.wait()
            if checkpoint.progress.lsn > started_lsn or (
                receiver.oldest is None and loop.time() > started_s + REPORT_S
            ):
                self._on_progress()
            if 0 < skip_lsn < checkpoint.progress.lsn:
                await run_ddl_step(self._session, None, self._clear_skip)
                skip_lsn = 0

    async def _clear_skip(self, c: DdlContext) -> None:
        c.apply([replace(self._find_subscription(c), skip_lsn=0)])
        await self._checkpoint.fence(c.txn)

    # --- errors and reports

    def _on_progress(self) -> None:
        """Forget the last error, unless its transaction is still to come."""
        failure = self._report.failure
        if failure is not None and failure.lsn < self._checkpoint.progress.lsn:
            self._report.failure = None
            self._retry_s = RETRY_MIN_S

    def _describe(self, error: TxndbError) -> Failure:
        failure = Failure(JobError.of(error))
        attempt = self._applier.last_attempt
        oldest = None if self._receiver is None else self._receiver.oldest
        if self._report.copying_table_id and not is_transient(error):
            return replace(failure, table=self._copying)
        if attempt is None or oldest is None:
            return failure
        table = str(attempt.relation or (error.table and f"{error.schema}.{error.table}"))
        return replace(failure, table=table, key=attempt.failed_key, lsn=oldest.commit_lsn)

    async def _on_error(self, error: TxndbError) -> None:
        report = self._report
        failure = self._describe(error)
        if failure != report.failure:
            self._services.statements.log(
                f"subscription job {self._claim.id} has failed with SQLSTATE {error.code}: "
                "see txndb_internal.subscriptions"
            )
        report.failure = failure
        report.sync_error_count += bool(report.copying_table_id)
        report.apply_error_count += not report.copying_table_id
        self._measure()
        self._receiver = None
        report.activity = f"retrying after SQLSTATE {error.code}"
        await self._store_report()
        if self._subscription is not None and self._subscription.disable_on_error and not is_transient(error):
            await run_ddl_step(self._session, None, self._disable)
            raise ClaimLostError

    async def _disable(self, c: DdlContext) -> None:
        await self._claim.fence(c.txn)
        await store(self._session, c, replace(self._find_subscription(c), is_enabled=False))

    def _measure(self) -> None:
        report = self._report
        receiver = self._receiver
        report.reported_us = self._services.wall_us()
        if receiver is None or not receiver.received_us:
            return
        report.received_lsn = receiver.received_lsn
        report.received_us = receiver.received_us
        report.sent_us = receiver.sent_us
        report.activity = "waiting for the publisher"
        if (oldest := receiver.oldest) is not None:
            report.current_us = oldest.committed_us
            report.activity = self._describe_applying() if receiver.queue else "receiving a transaction"
        elif report.failure is None and report.reported_us - receiver.received_us < _QUIET_US:
            report.current_us = report.reported_us

    def _describe_applying(self) -> str:
        attempt = self._applier.last_attempt
        if attempt is None or attempt.relation is None:
            return "applying changes"
        verb = "locking rows of" if self._session.backend_status.state().asking else "applying changes to"
        return f"{verb} table {attempt.relation}"

    async def _store_report(self) -> None:
        report = replace(self._report)
        with best_effort():  # The next report follows soon.
            await self._claim.update(lambda txn, _: self._state.put(txn, self._report))
            self._stored_report = report

    async def _keep_reporting(self) -> None:
        while True:
            self._claim.check()
            self._measure()
            age_us = self._report.reported_us - self._stored_report.reported_us
            if not 0 <= age_us < UNCHANGED_REPORT_US or self._report.news() != self._stored_report.news():
                await self._store_report()
            await asyncio.sleep(REPORT_S)
