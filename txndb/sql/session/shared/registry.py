"""The session registry: activity, cancellation, termination and deadlock detection across the cluster."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final, NamedTuple, Protocol

from txndb.exceptions import TxndbError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.memory.shortage import Holder
from txndb.primitives.datum import Datum
from txndb.ranges.contention import ContentionLog
from txndb.resources.scheduler import Tenant
from txndb.sql.bridge import wait
from txndb.sql.catalog.activity import ClusterActivity, SessionState
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.virtual import CatalogContext, ClusterSessions
from txndb.sql.functions.definition import CatalogFunction
from txndb.sql.session.api import Notice
from txndb.sql.types.core import BOOL, INT4, INT8, array_of

POLL_INTERVAL_S: Final = 0.05
BLOCKERS_REUSE_S: Final = 0.1
"""A statement's calls of pg_blocking_pids share a survey for this long, because queries call it for every session."""


class PendingWait(NamedTuple):
    """Identifies a wait by the start of its statement, and by its transaction attempt and lock request, if any."""

    statement_us: int
    attempt: bytes = b""
    request_number: int = 0
    is_expected: bool = False
    """Whether the client expects to wait for rows without being told, as in PostgreSQL."""


class PatientWait(NamedTuple):
    """Identifies a wait that wound-wait does not end: one for an advisory lock, or for a row under READ COMMITTED."""

    attempt: bytes
    """The waiting attempt, or nothing for an advisory lock."""
    number: int
    """The number of its request, or 0 if it is shut out by a metadata lock."""
    give_way: Callable[[], None] | None = None

    @property
    def wanted(self) -> str:
        if not self.attempt:
            return "an advisory lock"
        return "a row" if self.number else "a metadata lock"


class RegisteredSession(Holder, Protocol):
    """A session as other sessions see it."""

    @property
    def process_id(self) -> int:
        """The backend process id."""

    @property
    def tenant(self) -> Tenant:
        """The tenant (role or database) to which admission control charges the session's processor time."""

    def update_tenant(self, catalog: Catalog) -> None:
        """Update the session's share and limits in admission control from a new version of the catalog."""

    def on_site_role(self) -> None:
        """Note that the cluster has been demoted or promoted."""

    def state(self) -> SessionState:
        """Report the session's current activity."""

    def timestamps_in_use(self) -> list[int]:
        """Return the timestamps whose row versions the session may still read (rule Z5)."""

    def patient_wait(self) -> PatientWait | None:
        """Return the session's wait if it never wounds its blocker, and others could be waiting for the session."""

    def fail_wait(self, error: TxndbError) -> None:
        """End the session's patient wait with `error`."""

    def unexplained_wait(self) -> PendingWait | None:
        """Return the wait of a statement that may be blocked by another session, unless it has had its notice."""

    def explain_wait(self, notice: Notice) -> None:
        """Tell the client why its statement waits, once for each statement."""

    def signal(self, *, terminate: bool) -> None:
        """Cancel the running statement or terminate the session."""


class Peers(Protocol):
    """Access to the sessions on the other nodes of the cluster."""

    async def survey(self) -> ClusterActivity:
        """Collect the activity of all nodes that respond, including this one."""

    async def signal(self, process_id: int, *, terminate: bool) -> bool:
        """Signal a session on another node, and return whether it exists."""


class Sessions:
    """The registry of one node's sessions."""

    def __init__(self) -> None:
        self.here: dict[RegisteredSession, None] = {}
        self.peers: Peers | None = None
        self._waiting: dict[RegisteredSession, PatientWait] = {}
        self._tenants_version = 0

    def update_tenants(self, catalog: Catalog | None) -> None:
        """If the catalog's version has changed, update every session's share and limits in admission
        control from it.
        """
        if catalog is not None and catalog.version != self._tenants_version:
            self._tenants_version = catalog.version
            for session in self.here:
                session.update_tenant(catalog.tracking(None))

    def tenants(self) -> list[Tenant]:
        return [session.tenant for session in self.here]

    def states(self) -> list[SessionState]:
        """Return the states of this node's sessions."""
        return [session.state() for session in self.here]

    async def survey(self) -> ClusterActivity:
        """Collect the activity of the whole cluster."""
        return ClusterActivity(self.states()) if self.peers is None else await self.peers.survey()

    def signal_here(self, process_id: int, *, terminate: bool) -> bool:
        """Signal a session on this node, and return whether it exists."""
        targets = [session for session in self.here if session.process_id == process_id]
        for session in targets:
            session.signal(terminate=terminate)
        return bool(targets)

    async def signal(self, process_id: int, *, terminate: bool) -> bool:
        """Signal a session on any node, and return whether it exists."""
        if self.signal_here(process_id, terminate=terminate):
            return True
        return self.peers is not None and await self.peers.signal(process_id, terminate=terminate)

    def has_stuck_request(self) -> bool:
        """Return whether a session is in the same patient wait as at the last call, about a second ago. If so, it may
        be deadlocked.
        """
        before = self._waiting
        self._waiting = {session: request for session in self.here if (request := session.patient_wait())}
        return any(before.get(session) == request for session, request in self._waiting.items())

    async def end_deadlocks(self, contention: ContentionLog) -> None:
        """Look for deadlocks across the cluster, and fail the chosen victims on this node with 40P01.

        A victim is spared if its lock wait has ended in the meantime.
        """
        waiting = self._waiting
        survey = await self.survey()
        victims = survey.deadlocked()
        blocking = survey.blocking()
        for session, request in waiting.items():
            if session.process_id in victims and session.patient_wait() == request:
                if request.give_way is not None:
                    request.give_way()
                    continue
                blockers = ", ".join(map(str, blocking[session.process_id]))
                wanted = request.wanted
                detail = f"Process {session.process_id} waits for {wanted}; blocked by process {blockers}."
                session.fail_wait(sql_error(SqlState.DEADLOCK_DETECTED, "deadlock detected", detail=detail))
                for lock in survey.locks:
                    if lock.attempt == request.attempt and lock.conflict is not None:
                        contention.count_abort(lock.conflict)


def _signal_function(*, terminate: bool) -> Callable[..., Datum]:
    def signal(context: CatalogContext, process_id: int, wait_ms: int = 0) -> Datum:
        info = context.info

        async def send() -> bool:
            if not (
                await _may_signal(context, process_id)
                and await info.backend.sessions.signal(process_id, terminate=terminate)
            ):
                info.backend.locks.warn(f"PID {process_id} is not a PostgreSQL backend process")
                return False
            await asyncio.sleep(0)  # the target may be this session
            return not wait_ms or await _has_ended(info.backend.sessions, process_id, wait_ms / 1000)

        if wait_ms < 0:
            raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, '"timeout" must not be negative')
        return wait(send())

    return signal


async def _may_signal(context: CatalogContext, process_id: int) -> bool:
    """Return False if the session's owner is unknown. Raise 42501 if the user may not signal that owner."""
    acl_checker = context.info.acl_checker(context.catalog)
    if acl_checker.superuser:
        return True
    survey = await context.info.backend.sessions.survey()
    owners = [session.role_id for session in survey.sessions if session.process_id == process_id]
    for role_id in owners:
        acl_checker.must_be_able_to_signal(role_id)
    return bool(owners)


async def _has_ended(sessions: ClusterSessions, process_id: int, within_s: float) -> bool:
    for _ in range(math.ceil(within_s / POLL_INTERVAL_S)):
        await asyncio.sleep(min(within_s, POLL_INTERVAL_S))
        if all(session.process_id != process_id for session in (await sessions.survey()).sessions):
            return True
    return False


def _blocking_pids(context: CatalogContext, process_id: int) -> Datum:
    async def find() -> list[int]:
        info = context.info
        loop = asyncio.get_running_loop()
        if info.blocking is None or loop.time() - info.blocking[0] > BLOCKERS_REUSE_S:
            blockers = (await info.backend.sessions.survey()).blocking()
            info.blocking = loop.time(), blockers
        return list(info.blocking[1].get(process_id, ()))

    return wait(find())


def session_functions() -> Iterator[CatalogFunction]:
    volatile = partial(CatalogFunction, volatility="v")
    yield volatile("pg_cancel_backend", (INT4,), BOOL, _signal_function(terminate=False))
    yield volatile("pg_terminate_backend", (INT4, INT8), BOOL, _signal_function(terminate=True), optional=1)
    yield volatile("pg_blocking_pids", (INT4,), array_of(INT4), _blocking_pids)
