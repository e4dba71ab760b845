"""Replays the statements that txndb ran on PostgreSQL, with one connection for each session.

Sessions under snapshot isolation run at REPEATABLE READ, and all others at READ COMMITTED.
"""

from __future__ import annotations

import select
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from typing import Final

import psycopg
from psycopg import pq

from tests.fuzz.concurrent.script import (
    CLIENTS,
    CONTROL,
    READ_COMMITTED,
    REPEATABLE_READ,
    Event,
    Reply,
    Script,
)

_DATABASE: Final = "concurrent_sessions"
_OPTIONS: Final = "-c deadlock_timeout=1h -c client_min_messages=error -c jit=off -c constraint_exclusion=off"
"""The settings of the PostgreSQL connections.

The long `deadlock_timeout` keeps PostgreSQL from breaking deadlocks, since its choice of victim depends on timing.
Constraint exclusion is off, because it would skip the rows of a snapshot that is older than a partition's CHECK.
"""
_POLL_S: Final = 0.002
_BOUND_S: Final = 60


@contextmanager
def connect(url: str) -> Iterator[Oracle]:
    """Yield an `Oracle` that is connected to a new PostgreSQL database, and drop the database afterwards."""
    with ExitStack() as stack:
        monitor = stack.enter_context(psycopg.connect(url, autocommit=True))
        monitor.execute(f"CREATE DATABASE {_DATABASE}")
        stack.callback(monitor.execute, f"DROP DATABASE {_DATABASE} WITH (FORCE)")
        sessions = {}
        for name in (*CLIENTS, CONTROL):
            connection = psycopg.connect(
                url, dbname=_DATABASE, options=_OPTIONS, autocommit=True, prepare_threshold=None
            )
            sessions[name] = stack.enter_context(closing(connection))
        yield Oracle(monitor, sessions)


class Oracle:
    def __init__(self, monitor: psycopg.Connection, sessions: dict[str, psycopg.Connection]) -> None:
        self._monitor = monitor
        self._sessions = sessions
        self._snapshot_sessions: set[str] = set()
        self.waiting: dict[str, Event] = {}
        """The statement that each PostgreSQL session has sent but has no reply to yet, by session name."""

    def reset(self, script: Script) -> None:
        """Roll back open transactions, empty the PostgreSQL database, and create the fuzzer script's tables."""
        self.end_other_transactions(CONTROL, "ROLLBACK")
        self._snapshot_sessions = {name for name in CLIENTS if script.level_of(name) == REPEATABLE_READ}
        cleanup = ("SELECT pg_advisory_unlock_all()", "DROP SCHEMA public CASCADE", "CREATE SCHEMA public")
        self._sessions[CONTROL].execute(";".join((*cleanup, *script.tables, *script.extras, *script.pauses)))

    def send(self, event: Event) -> list[tuple[Event, Reply]]:
        """Send a statement, and return the replies that arrive until every session is idle or blocked.

        A client's statement opens a transaction block if none is open."""
        session = event.step.session
        connection = self._sessions[session]
        if session != CONTROL and connection.info.transaction_status == pq.TransactionStatus.IDLE:
            level = REPEATABLE_READ if session in self._snapshot_sessions else READ_COMMITTED
            connection.execute(f"BEGIN ISOLATION LEVEL {level}")
        if event.skipped_duplicate:
            connection.execute("SAVEPOINT before_insert")
        connection.pgconn.send_query(event.step.postgres_sql.encode())
        self.waiting[session] = event
        return self._settle()

    def cancel(self, session: str) -> list[tuple[Event, Reply]]:
        """Cancel a blocked statement, and return the replies of the statements that waited for it."""
        self._sessions[session].cancel()
        self._receive(self.waiting.pop(session))
        return self._settle()

    def end_other_transactions(self, session: str, command: str) -> None:
        """Cancel the blocked statements, and send COMMIT or ROLLBACK to all sessions but the given one."""
        while self.waiting:
            self.cancel(next(iter(self.waiting)))
        for other in CLIENTS:
            if other != session:
                self._sessions[other].execute(command)

    def is_deadlocked(self) -> bool:
        blockers = self._blockers()
        for _ in CLIENTS:
            blockers = {pid: others for pid, others in blockers.items() if blockers.keys() & others}
        return bool(blockers)

    def _blockers(self) -> dict[int, list[int]]:
        pids = [self._sessions[session].info.backend_pid for session in self.waiting]
        return dict(
            self._monitor.execute("SELECT p, pg_blocking_pids(p) FROM unnest(%s::int[]) p", [pids]).fetchall()
        )

    def _settle(self) -> list[tuple[Event, Reply]]:
        replies = []
        previous = None
        deadline = time.monotonic() + _BOUND_S
        while self.waiting:
            assert time.monotonic() < deadline, "PostgreSQL neither answers nor waits for a lock"
            sockets = {self._sessions[session].fileno(): session for session in self.waiting}
            readable, _, _ = select.select(list(sockets), [], [], _POLL_S)
            for socket in readable:
                event = self.waiting.pop(sockets[socket])
                replies.append((event, self._receive(event)))
            if not readable:
                # The sessions are not inspected at one instant, so two inspections have to agree.
                blockers = self._blockers()
                if blockers == previous and all(blockers.values()):
                    break
                previous = blockers
        return replies

    def _receive(self, event: Event) -> Reply:
        connection = self._sessions[event.step.session]
        (result,) = iter(connection.pgconn.get_result, None)
        if sqlstate := result.error_field(pq.DiagnosticField.SQLSTATE):
            connection.execute("ROLLBACK TO before_insert" if event.skipped_duplicate else "ROLLBACK")
            return Reply(
                sqlstate.decode(), message=result.error_field(pq.DiagnosticField.MESSAGE_PRIMARY).decode()
            )
        rows = [
            [result.get_value(row, column) for column in range(result.nfields)]
            for row in range(result.ntuples)
        ]
        return Reply.of_rows(result.command_status.decode(), rows)
