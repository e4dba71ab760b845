"""Tells the client of a statement that has waited a second which idle transaction it is waiting for. A migration is
told of a busy one too, but later.

Statements have no timer for this. Once a second, the node looks for sessions with an unanswered lock request, and
watches only those. Other nodes are asked only about a statement that is a second old and makes no progress.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from operator import methodcaller
from typing import Final, TypeVar

from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.activity import ClusterActivity, SessionState
from txndb.sql.session.api import Notice
from txndb.sql.session.shared.registry import PendingWait, RegisteredSession, Sessions

NOTICE_AFTER_US: Final = 1_000_000
BUSY_NOTICE_AFTER_US: Final = 5_000_000
"""A shorter wait is ordinary if it is for a busy transaction, or for a row for which PostgreSQL would wait too."""
IDLE_US_MIN: Final = 500_000
"""A transaction that has paused for less than this is merely between two statements."""
POLL_S: Final = 0.1
POLLS_MAX: Final = 10
MANY_SESSIONS: Final = 100
"""A survey costs every node time for each session. With more sessions than this, a node makes only one a second."""

Waits = dict[RegisteredSession, PendingWait]
S = TypeVar("S")


def unexplained_waits(sessions: Sessions) -> Waits:
    """Return the sessions that may be waiting for a lock, and whose statements have had no notice."""
    return {session: wait for session in sessions.here if (wait := session.unexplained_wait()) is not None}


async def watch(sessions: Sessions, waits: Waits, wall_us: Callable[[], int]) -> None:
    """Watch these statements for a second, and send a notice to each that turns out to wait for an idle transaction."""
    await poll(sessions, waits, methodcaller("unexplained_wait"), _explain, wall_us)


async def poll(
    sessions: Sessions,
    waits: dict[S, PendingWait],
    wait_of: Callable[[S], PendingWait | None],
    on_stuck: Callable[[dict[S, PendingWait], ClusterActivity, int], None],
    wall_us: Callable[[], int],
) -> None:
    """For a second, pass `on_stuck` the statements that are old enough and make no progress, a survey and the time."""
    for _ in range(POLLS_MAX):
        if not waits:
            return
        await asyncio.sleep(POLL_S)
        stuck: dict[S, PendingWait] = {}
        for session, earlier in list(waits.items()):
            wait = wait_of(session)
            if wait is None or wait.statement_us != earlier.statement_us:
                del waits[session]
            elif wait == earlier and wall_us() - wait.statement_us >= NOTICE_AFTER_US:
                stuck[session] = waits.pop(session)
            else:
                waits[session] = wait
        if stuck:
            survey = await sessions.survey()
            on_stuck(stuck, survey, wall_us())
            if len(survey.sessions) > MANY_SESSIONS:
                return


def _explain(stuck: Waits, survey: ClusterActivity, now_us: int) -> None:
    idle_blockers = _idle_blockers(survey, now_us)
    for session, wait in stuck.items():
        blocker = idle_blockers.get(session.process_id)
        is_long = now_us - wait.statement_us >= BUSY_NOTICE_AFTER_US
        if wait.is_expected and not is_long and blocker and blocker.no_wound and not blocker.changes_schema:
            continue
        notice = None if blocker is None else _notice_about(blocker)
        if notice is None and is_long:
            notice = _notice_for_migration(wait.attempt, survey)
        if notice is not None and session.unexplained_wait() == wait:
            session.explain_wait(notice)


def _notice_for_migration(attempt: bytes, survey: ClusterActivity) -> Notice | None:
    """Name the oldest transaction that a request for a metadata lock waits for, although that one is not idle."""
    sessions = survey.by_attempt()
    blockers = [
        wait.blocker for wait in survey.metadata_waits if wait.attempt == attempt and wait.blocker in sessions
    ]
    if not blockers:
        return None
    message = (
        f"waiting for process {sessions[min(blockers)].process_id}, which uses an object that is to be locked"
    )
    hint = "Its statement is in pg_stat_activity. Setting lock_timeout limits such waits."
    return Notice("NOTICE", SqlState.SUCCESSFUL_COMPLETION, message, "", hint)


def _idle_blockers(survey: ClusterActivity, now_us: int) -> dict[int, SessionState]:
    """Map process ids to an idle transaction that they wait for, directly or behind other waiting sessions."""
    waiters: dict[int, list[int]] = {session.process_id: [] for session in survey.sessions}
    for process_id, blockers in survey.blocking().items():
        for blocker in blockers:
            waiters[blocker].append(process_id)
    causes: dict[int, SessionState] = {}
    for session in survey.sessions:
        if session.state.startswith("idle in transaction") and now_us - session.changed_us >= IDLE_US_MIN:
            causes[session.process_id] = session
    reached = list(causes)
    for blocker in reached:  # The list grows during this breadth-first search.
        for waiter in waiters[blocker]:
            if waiter not in causes:
                causes[waiter] = causes[blocker]
                reached.append(waiter)
    return causes


def _notice_about(blocker: SessionState) -> Notice:
    hint = (
        f"Commit or roll back that transaction, or end it with pg_terminate_backend({blocker.process_id}). "
    )
    if blocker.has_only_read and not blocker.advisory:
        hint += "It has only read, so txndb.reader_yield_after = '100ms' in its session avoids such waits."
    else:
        hint += "Setting idle_in_transaction_session_timeout limits such waits."
    message = f"waiting for process {blocker.process_id}, which is idle in a transaction"
    return Notice("NOTICE", SqlState.SUCCESSFUL_COMPLETION, message, "", hint)
