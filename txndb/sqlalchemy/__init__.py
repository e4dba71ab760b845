"""Support for SQLAlchemy 2.0 and 2.1: the dialect for `txndb://` URLs, and functions that retry transactions."""

from __future__ import annotations

from txndb.sqlalchemy.replay import run_transaction, run_transaction_async

__all__ = ["run_transaction", "run_transaction_async"]
