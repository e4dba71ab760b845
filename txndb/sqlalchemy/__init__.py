"""The dialect behind SQLAlchemy's URLs `txndb://…`, and the replay of its transactions. Needs SQLAlchemy 2.1."""

from __future__ import annotations

from txndb.sqlalchemy.replay import run_transaction, run_transaction_async

__all__ = ["run_transaction", "run_transaction_async"]
