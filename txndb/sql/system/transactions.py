"""SQL functions about the current transaction: txid_current, pg_current_xact_id and pg_export_snapshot."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from txndb.sql.catalog.standby_errors import during_recovery
from txndb.sql.catalog.virtual import CatalogContext, session_of
from txndb.sql.functions.definition import CatalogFunction
from txndb.sql.types.context import EvalContext
from txndb.sql.types.core import INT8, TEXT
from txndb.sql.types.datetime.calendar import UNIX_EPOCH_US


def _number(env: EvalContext) -> int:
    """Implement txid_current: return a unique number close to the transaction's start time in microseconds."""
    info = session_of(env).info
    if info.on_standby:
        raise during_recovery("pg_current_xact_id()")
    start_us = env.now_us() + UNIX_EPOCH_US
    if info.numbered[0] != start_us:
        info.numbered = start_us, info.backend.new_transaction_number(start_us)
    return info.numbered[1]


def _assigned_number(env: EvalContext) -> int | None:
    """Implement txid_current_if_assigned: return the same number as txid_current, or else None.

    The number counts as assigned once the transaction has written something or has called txid_current.
    """
    info = session_of(env).info
    txn = info.running and info.running.txn
    is_assigned = info.numbered[0] == env.now_us() + UNIX_EPOCH_US or (txn and txn.has_writes)
    return _number(env) if is_assigned else None


def _export_snapshot(context: CatalogContext) -> str:
    block = context.info.running
    assert block is not None
    return block.export_snapshot(context.info.backend_pid)


def transaction_functions() -> Iterator[CatalogFunction]:
    f = partial(CatalogFunction, with_env=True, reads_catalog=False, uses_transaction=True)
    for name in ("txid_current", "pg_current_xact_id"):
        yield f(name, (), INT8, _number)
        yield f(f"{name}_if_assigned", (), INT8, _assigned_number)
    yield CatalogFunction("pg_export_snapshot", (), TEXT, _export_snapshot, volatility="v")
