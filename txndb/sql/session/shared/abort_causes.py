"""The causes by which the metric `txndb_transaction_aborts_total` counts the transactions that did not commit."""

from __future__ import annotations

import enum
from typing import Final

from txndb.exceptions import RetryError, TxndbError
from txndb.exceptions.retry_causes import RetryCause
from txndb.exceptions.sqlstate import SqlState


class AbortCause(enum.StrEnum):
    """The values of the label `cause`. They are few and fixed, although a function can raise any SQLSTATE."""

    SERIALIZATION_FAILURE = enum.auto()
    DEADLOCK = enum.auto()
    LOCK_TIMEOUT = enum.auto()
    CANCELED = enum.auto()
    CONSTRAINT = enum.auto()
    RESOURCES = enum.auto()
    UNAVAILABLE = enum.auto()
    OUTCOME_UNKNOWN = enum.auto()
    ERROR = enum.auto()
    ROLLBACK = enum.auto()


CAUSES_BY_SQLSTATE: Final[dict[str, AbortCause]] = {
    SqlState.SERIALIZATION_FAILURE: AbortCause.SERIALIZATION_FAILURE,
    SqlState.DEADLOCK_DETECTED: AbortCause.DEADLOCK,
    SqlState.LOCK_NOT_AVAILABLE: AbortCause.LOCK_TIMEOUT,
    SqlState.QUERY_CANCELED: AbortCause.CANCELED,
    SqlState.ADMIN_SHUTDOWN: AbortCause.CANCELED,
    SqlState.IDLE_IN_TRANSACTION_SESSION_TIMEOUT: AbortCause.CANCELED,
    SqlState.TRANSACTION_TIMEOUT: AbortCause.CANCELED,
    "23": AbortCause.CONSTRAINT,
    "53": AbortCause.RESOURCES,
    "54": AbortCause.RESOURCES,
    SqlState.CANNOT_CONNECT_NOW: AbortCause.UNAVAILABLE,
    SqlState.CONNECTION_FAILURE: AbortCause.UNAVAILABLE,
    SqlState.TRANSACTION_RESOLUTION_UNKNOWN: AbortCause.OUTCOME_UNKNOWN,
}
"""A key of two characters stands for a whole class of SQLSTATEs."""


def abort_cause(error: BaseException) -> AbortCause | RetryCause:
    """Return the cause under which a transaction is counted if this error ends it. 40001 has finer causes."""
    if not isinstance(error, TxndbError):
        return AbortCause.ERROR if isinstance(error, Exception) else AbortCause.CANCELED
    if error.code == SqlState.SERIALIZATION_FAILURE:
        return error.cause if isinstance(error, RetryError) else RetryCause.OTHER
    return CAUSES_BY_SQLSTATE.get(error.code) or CAUSES_BY_SQLSTATE.get(error.code[:2], AbortCause.ERROR)
