"""The labels by which the metric `txndb_shortcut_exits_total` counts the statements that left a shortcut."""

from __future__ import annotations

import enum

from txndb.exceptions import InternalError, LockTimeoutError, RetryError, TxndbError
from txndb.sql.bridge import CannotWaitError
from txndb.sql.executor.by_key.access import NeedsExecutorError
from txndb.sql.executor.execution_sets import NotASetError
from txndb.sql.executor.read_committed import RestartStatementError


class Shortcut(enum.StrEnum):
    """The ways of running a statement that may give it up."""

    BATCH = "batch"
    SET = "set"
    BY_KEY = "by_key"
    TRANSACTION_CONTROL = "transaction_control"


class ExitReason(enum.StrEnum):
    """Why a shortcut has given a statement up."""

    ERROR = "error"
    """The statement has failed, and only the general route reports errors (rule B8)."""
    CONFLICT = "conflict"
    """It has met another transaction's lock or write, or its batch has failed."""
    UNSUPPORTED = "unsupported"
    """It needs something that the shortcut cannot do, such as yielding to the event loop."""


def exit_reason(cause: Exception | None) -> ExitReason | None:
    """Classify the exception that has stopped a shortcut, if any. Return None if it shows a bug."""
    match cause:
        case None | LockTimeoutError() | RetryError() | RestartStatementError():
            return ExitReason.CONFLICT
        case NeedsExecutorError() | NotASetError() | CannotWaitError():
            return ExitReason.UNSUPPORTED
        case TxndbError() | RecursionError() if not isinstance(cause, InternalError):
            return ExitReason.ERROR
    return None
