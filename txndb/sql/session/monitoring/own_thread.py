"""Keeps a statement of an embedded node from waiting for an idle connection that only its own thread could use.

Such a wait would last until the node's limit on lock waits. After a second, the program gets a warning that names the
blocker. If the blocker has only read, it then yields (rule K10).

Invariants:
1. A reader yields only after the warning has been issued. If the program treats warnings as errors, its statement is
   therefore still waiting when the driver cancels it, and has had no effect.
2. Nothing happens if a timeout of either session, or wound-wait, will end the wait.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from txndb.sql.catalog.activity import ClusterActivity, SessionState
from txndb.sql.session.monitoring import wait_notices
from txndb.sql.session.monitoring.backend_status import BackendStatus
from txndb.sql.session.shared.registry import PendingWait, Sessions

QUOTED_QUERY_CHARS: Final = 80

Waits = dict[BackendStatus, PendingWait]


def suspect_waits(sessions: Sessions) -> Waits:
    """Return the sessions that may be waiting for a lock, while their callers have other connections."""
    embedded = _embedded_sessions(sessions)
    return {
        session: wait
        for session in embedded
        if (wait := session.unlimited_wait()) is not None and any(map(session.keeps_waiting, embedded))
    }


async def watch(sessions: Sessions, waits: Waits, wall_us: Callable[[], int]) -> None:
    """Watch these statements for a second, and warn those that turn out to wait for their own threads."""
    await wait_notices.poll(sessions, waits, BackendStatus.unlimited_wait, partial(_warn, sessions), wall_us)


def _embedded_sessions(sessions: Sessions) -> list[BackendStatus]:
    return [session for session in sessions.here if isinstance(session, BackendStatus) and session.caller]


def _warn(sessions: Sessions, stuck: Waits, survey: ClusterActivity, now_us: int) -> None:
    embedded = {session.process_id: session for session in _embedded_sessions(sessions)}
    for waiter, wait in stuck.items():
        if waiter.unlimited_wait() != wait:
            continue
        for blocked, state in _idle_blockers(survey, waiter.process_id):
            blocker = embedded.get(state.process_id)
            if blocker is None or not waiter.keeps_waiting(blocker) or blocker.has_idle_timeout():
                continue
            # Yielding does not release an advisory lock.
            can_yield = state.has_only_read and blocked.wants is None
            if can_yield and blocker.yields_by_itself():
                continue
            afterward = blocker.yield_locks if can_yield else lambda: None
            waiter.warn_caller(_describe(blocked, state, can_yield=can_yield), afterward)


def _idle_blockers(survey: ClusterActivity, process_id: int) -> Iterator[tuple[SessionState, SessionState]]:
    """Yield the idle sessions that a process waits for, directly or behind others, each after one that it blocks."""
    states = {state.process_id: state for state in survey.sessions}
    waits = survey.blocking()
    reached = [process_id]
    for waiter_id in reached:  # The list grows during this breadth-first search.
        for blocker_id in waits.get(waiter_id, ()):
            if blocker_id in reached or _will_wound(states[waiter_id], states[blocker_id]):
                continue
            reached.append(blocker_id)
            if states[blocker_id].state.startswith("idle"):
                yield states[waiter_id], states[blocker_id]


def _will_wound(waiter: SessionState, blocker: SessionState) -> bool:
    """Return whether the waiter takes the blocker's row lock after `deadlock_timeout` (rule K3)."""
    return bool(waiter.asking) and waiter.age < blocker.age and not (waiter.no_wound and blocker.no_wound)


def _describe(blocked: SessionState, blocker: SessionState, *, can_yield: bool) -> str:
    query = " ".join(blocker.query.split())
    if len(query) > QUOTED_QUERY_CHARS:
        query = query[:QUOTED_QUERY_CHARS] + "..."
    subject = f"another connection of the same thread (process {blocker.process_id}, last statement: {query})"
    if can_yield:
        return (
            f"this statement has waited for {subject}. That connection has only read, so it now gives up its locks, "
            "and its transaction can no longer write. To avoid the wait, call commit() after reading, or connect with "
            "autocommit=True"
        )
    if blocked.wants is not None:
        return f"this statement is waiting for an advisory lock of {subject}. Interrupt it, and release that lock"
    return (
        f"this statement is waiting for {subject}, whose open transaction has written, or cannot give up its locks. "
        "Interrupt it, and call commit() or rollback() on that connection"
    )
