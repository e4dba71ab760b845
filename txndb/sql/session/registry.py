"""The session registry: activity, cancellation, termination and deadlock detection across the cluster."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final, Protocol

from txndb.datum import Datum
from txndb.errors import TxndbError, sql_error
from txndb.scheduler import Tenant
from txndb.sql.bridge import wait
from txndb.sql.catalog.activity import ClusterActivity, SessionState
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.virtual import CatalogContext, ClusterSessions
from txndb.sql.functions.definition import CatalogFunction
from txndb.sql.types.core import BOOL, INT4, INT8, array_of
from txndb.sqlstate import SqlState

POLL_INTERVAL_S: Final = 0.05


class RegisteredSession(Protocol):
    """A session as other sessions see it."""

    @property
    def process_id(self) -> int:
        """The backend process id."""

    @property
    def role_id(self) -> int:
        """The id of the login role."""

    @property
    def tenant(self) -> Tenant:
        """The tenant that its statements are charged to."""

    def update_tenant(self, catalog: Catalog) -> None:
        """Apply the weights and limits of a new catalog."""

    def state(self) -> SessionState:
        """Report the session's current activity."""

    def shared_snapshots(self) -> dict[str, int]:
        """Return the session's `SessionState.snapshots`."""

    def no_wound_request(self) -> tuple[bytes, int] | None:
        """Return the lock request that the session is waiting on under READ COMMITTED, if any."""

    def interrupt(self, error: TxndbError) -> None:
        """End the running statement with `error`."""

    def signal(self, *, terminate: bool) -> None:
        """Cancel the running statement or terminate the session."""


class Peers(Protocol):
    """The rest of the cluster."""

    async def survey(self) -> ClusterActivity:
        """Collect the activity of all nodes that respond, including this one."""

    async def signal(self, process_id: int, *, terminate: bool) -> bool:
        """Signal a session on another node, and return whether it exists."""


class Sessions:
    """The registry of one node's sessions."""

    def __init__(self) -> None:
        self.here: dict[RegisteredSession, None] = {}
        self.peers: Peers | None = None
        self._waiting: dict[RegisteredSession, tuple[bytes, int]] = {}
        self._tenants_version = 0

    def update_tenants(self, catalog: Catalog | None) -> None:
        """Apply the weights and limits of the node's catalog to all sessions, if it has changed."""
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
        """Return whether a READ COMMITTED lock request has waited since the last call, about a second ago."""
        before = self._waiting
        self._waiting = {session: request for session in self.here if (request := session.no_wound_request())}
        return any(before.get(session) == request for session, request in self._waiting.items())

    async def end_deadlocks(self) -> None:
        """Raise 40P01 in the local deadlock victims that still wait on the same request."""
        waiting = self._waiting
        survey = await self.survey()
        victims = survey.deadlocked()
        for session, request in waiting.items():
            if session.process_id in victims and session.no_wound_request() == request:
                blockers = ", ".join(map(str, survey.blocking()[session.process_id]))
                detail = f"Process {session.process_id} waits for a row; blocked by process {blockers}."
                session.interrupt(sql_error(SqlState.DEADLOCK_DETECTED, "deadlock detected", detail=detail))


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
        survey = await context.info.backend.sessions.survey()
        return survey.blocking().get(process_id, [])

    return wait(find())


def session_functions() -> Iterator[CatalogFunction]:
    volatile = partial(CatalogFunction, volatility="v")
    yield volatile("pg_cancel_backend", (INT4,), BOOL, _signal_function(terminate=False))
    yield volatile("pg_terminate_backend", (INT4, INT8), BOOL, _signal_function(terminate=True), optional=1)
    yield volatile("pg_blocking_pids", (INT4,), array_of(INT4), _blocking_pids)
