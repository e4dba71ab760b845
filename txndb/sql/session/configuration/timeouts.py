"""How long a session may wait: PostgreSQL's timeouts, read from its settings.

| setting | limits | ends with |
|---|---|---|
| `lock_timeout` | each wait for a lock; 0: the node's own limit | 55P03, the statement fails |
| `statement_timeout` | a statement, from its start to its end | 57014, the statement fails |
| `transaction_timeout` | a transaction, running or idle | 25P04, the session ends |
| `idle_in_transaction_session_timeout` | idle time inside a transaction | 25P03, the session ends |
| `idle_session_timeout` | idle time outside one | 57P05, the session ends |

PostgreSQL 15 documentation, 20.11.1 "Statement Behavior" (`transaction_timeout`: 17). 0 means no limit. No timeout ends
a commit once its deciding request is sent (rule M7): the statement reports the recorded outcome.
"""

from __future__ import annotations

import asyncio
import math
from typing import Final

from txndb.exceptions import LockTimeoutError, QueryCanceledError, RetryError, SessionTimeoutError, TxndbError
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.session.configuration.settings import Settings

Bound = tuple[float, TxndbError]
"""A timeout: the seconds left and the error to raise."""

MS: Final = 1000


class Timeouts:
    """A session's timeout settings, as numbers. Each attribute's suffix gives its unit, and zero means no limit."""

    def __init__(self, settings: Settings) -> None:
        self.statement_s = int(settings.get("statement_timeout")) / MS
        self.transaction_s = int(settings.get("transaction_timeout")) / MS
        self.idle_s = int(settings.get("idle_session_timeout")) / MS
        self.idle_transaction_s = int(settings.get("idle_in_transaction_session_timeout")) / MS
        self.lock_us = int(settings.get("lock_timeout")) * MS
        self.wal_sender_s = int(settings.get("wal_sender_timeout")) / 1000
        self.deadlock_us = int(settings.get("deadlock_timeout")) * MS
        self.reader_yield_us = int(settings.get("txndb.reader_yield_after")) * MS
        self.has_idle_timeout = bool(self.idle_s or self.idle_transaction_s or self.transaction_s)

    def running(self, statement_s: float, transaction_s: float) -> Bound | None:
        """Return the earliest timeout of a statement that is `statement_s` old, in a transaction `transaction_s`
        old."""
        timeout: Bound | None = None
        if self.statement_s:
            left_s = self.statement_s - statement_s
            timeout = (left_s, QueryCanceledError("canceling statement due to statement timeout"))
        return self._cap_by_transaction_timeout(timeout, transaction_s)

    def idle(self, in_transaction: bool, transaction_s: float) -> Bound | None:
        """Return the earliest timeout of an idle period that begins now."""
        if not in_transaction:
            if not self.idle_s:
                return None
            return self.idle_s, SessionTimeoutError(
                SqlState.IDLE_SESSION_TIMEOUT, "terminating connection due to idle-session timeout"
            )
        timeout: Bound | None = None
        if self.idle_transaction_s:
            text = "terminating connection due to idle-in-transaction timeout"
            timeout = (
                self.idle_transaction_s,
                SessionTimeoutError(SqlState.IDLE_IN_TRANSACTION_SESSION_TIMEOUT, text),
            )
        return self._cap_by_transaction_timeout(timeout, transaction_s)

    def _cap_by_transaction_timeout(self, timeout: Bound | None, transaction_s: float) -> Bound | None:
        if not self.transaction_s:
            return timeout
        left_s = self.transaction_s - transaction_s
        if timeout is not None and timeout[0] <= left_s:
            return timeout
        return left_s, SessionTimeoutError(
            SqlState.TRANSACTION_TIMEOUT, "terminating connection due to transaction timeout"
        )


class RetryDeadline:
    """The deadline for retrying a statement in the server: `lock_wait_us` from now, or never for 0."""

    def __init__(self, lock_wait_us: int) -> None:
        self._until_s = asyncio.get_running_loop().time() + lock_wait_us / 1e6 if lock_wait_us else math.inf

    def check_deadline(self, conflict: RetryError | LockTimeoutError) -> None:
        """Raise `LockTimeoutError`, with the detail of the latest conflict, if the deadline has passed."""
        if asyncio.get_running_loop().time() >= self._until_s:
            raise LockTimeoutError(detail=conflict.detail) from None
