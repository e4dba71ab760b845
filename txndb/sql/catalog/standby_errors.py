"""PostgreSQL's errors for what a standby refuses (rule J22). It calls that state *recovery*."""

from __future__ import annotations

from txndb.exceptions import FeatureNotSupportedError, SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState


def during_recovery(what: str, hint: str = "") -> SqlError:
    """Return the error for a statement that only a standby refuses, and no other read-only transaction."""
    return sql_error(SqlState.READ_ONLY_SQL_TRANSACTION, f"cannot execute {what} during recovery", hint=hint)


def read_write_during_recovery() -> FeatureNotSupportedError:
    return FeatureNotSupportedError("cannot set transaction read-write mode during recovery")
