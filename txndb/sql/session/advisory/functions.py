"""The SQL functions for advisory locks, such as pg_advisory_lock."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from txndb.primitives.datum import Datum
from txndb.sql.bridge import wait
from txndb.sql.catalog.virtual import CatalogContext, LockAction, LockRequest
from txndb.sql.functions.definition import CatalogFunction
from txndb.sql.session.advisory.table import lock_name
from txndb.sql.types.context import EvalContext
from txndb.sql.types.core import BOOL, FLOAT8, INT4, INT8, INTERVAL, TIMESTAMPTZ, VOID, SqlType
from txndb.sql.types.datetime.calendar import SECOND_US
from txndb.sql.types.datetime.interval import Interval, sort_key

_FUNCTIONS: Final[tuple[tuple[str, LockAction, bool, SqlType], ...]] = (
    ("pg_advisory_lock", "take", False, VOID),
    ("pg_advisory_xact_lock", "take", True, VOID),
    ("pg_try_advisory_lock", "try", False, BOOL),
    ("pg_try_advisory_xact_lock", "try", True, BOOL),
    ("pg_advisory_unlock", "free", False, BOOL),
)


def _lock_function(action: LockAction, *, shared: bool, of_transaction: bool) -> Callable[..., Datum]:
    def take(context: CatalogContext, *numbers: int) -> Datum:
        taken = wait(
            context.info.backend.locks.serve(
                LockRequest(action, lock_name(context.info.database_id, numbers), shared, of_transaction)
            )
        )
        return "" if action == "take" else taken

    return take


def _free_all(context: CatalogContext) -> Datum:
    return wait(context.info.backend.locks.free_all())


def _sleep(context: CatalogContext, seconds: float) -> Datum:
    """Run pg_sleep like a lock wait, so that a cancel or a timeout ends it."""
    wait(asyncio.sleep(max(seconds, 0.0)))
    return ""


def _sleep_for(context: CatalogContext, span: Interval) -> Datum:
    return _sleep(context, sort_key(span) / SECOND_US)


def _sleep_until(env: EvalContext, moment_us: int) -> Datum:
    while (left_us := moment_us - env.clock_us()) > 0:  # Timers count milliseconds, and may fire early.
        wait(asyncio.sleep(max(left_us, 1000) / SECOND_US))
    return ""


def sleep_functions() -> list[CatalogFunction]:
    """Return pg_sleep, pg_sleep_for and pg_sleep_until."""
    return [
        CatalogFunction("pg_sleep", (FLOAT8,), VOID, _sleep, volatility="v"),
        CatalogFunction("pg_sleep_for", (INTERVAL,), VOID, _sleep_for, volatility="v"),
        CatalogFunction("pg_sleep_until", (TIMESTAMPTZ,), VOID, _sleep_until, volatility="v", with_env=True),
    ]


def advisory_functions() -> list[CatalogFunction]:
    """Return the advisory lock functions, each for one bigint key and for two integer keys."""
    functions = [CatalogFunction("pg_advisory_unlock_all", (), VOID, _free_all, volatility="v")]
    for args in ((INT8,), (INT4, INT4)):
        for shared in (False, True):
            suffix = "_shared" if shared else ""
            for name, action, of_transaction, result in _FUNCTIONS:
                function = _lock_function(action, shared=shared, of_transaction=of_transaction)
                functions.append(CatalogFunction(name + suffix, args, result, function, volatility="v"))
    return functions
