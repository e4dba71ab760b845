"""The dialect behind SQLAlchemy's URLs `txndb://…`, and retries of its transactions, for SQLAlchemy 2.0 and 2.1."""

from __future__ import annotations

from txndb.sqlalchemy.replay import run_transaction, run_transaction_async

__all__ = ["run_transaction", "run_transaction_async"]
