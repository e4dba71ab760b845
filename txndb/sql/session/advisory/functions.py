"""The SQL functions for advisory locks, such as pg_advisory_lock."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Final

from txndb.sql.bridge import wait
from txndb.sql.catalog.virtual import CatalogContext, CatalogFunction
from txndb.sql.session.advisory.held import Act, LockRequest
from txndb.sql.types.datetime.calendar import SECOND_US
from txndb.sql.types.datetime.interval import Interval, sort_key

_VOID: Final = 2278
_BOOL: Final = 16
_INT4: Final = 23
_INT8: Final = 20
_FLOAT8: Final = 701


_FUNCTIONS: Final[tuple[tuple[str, Act, bool, int], ...]] = (
    ("pg_advisory_lock", "take", False, _VOID),
    ("pg_advisory_xact_lock", "take", True, _VOID),
    ("pg_try_advisory_lock", "try", False, _BOOL),
    ("pg_try_advisory_xact_lock", "try", True, _BOOL),
    ("pg_advisory_unlock", "free", False, _BOOL),
)


def _name(context: CatalogContext, numbers: tuple[int, ...]) -> bytes:
    """Encode a lock's name. One-number and two-number keys are distinct, and each database has its own locks."""
    kind = len(numbers).to_bytes(1, "big")
    parts = [number.to_bytes(8, "big", signed=True) for number in (context.info.database_id, *numbers)]
    return kind + b"".join(parts)


def _lock_function(act: Act, *, shared: bool, of_transaction: bool) -> Callable[..., Any]:
    def take(context: CatalogContext, *numbers: int) -> Any:
        taken = wait(
            context.info.locks.serve(LockRequest(act, _name(context, numbers), shared, of_transaction))
        )
        return "" if act == "take" else taken

    return take


def _free_all(context: CatalogContext) -> Any:
    return wait(context.info.locks.free_all())


def _sleep(context: CatalogContext, seconds: float) -> Any:
    """Run pg_sleep like a lock wait, so that a cancel or a timeout ends it."""
    wait(asyncio.sleep(max(seconds, 0.0)))
    return ""


def _sleep_for(context: CatalogContext, span: Interval) -> Any:
    return _sleep(context, sort_key(span) / SECOND_US)


def sleep_functions() -> list[CatalogFunction]:
    """Return pg_sleep and pg_sleep_for."""
    return [
        CatalogFunction("pg_sleep", (_FLOAT8,), _VOID, _sleep, volatile=True),
        CatalogFunction("pg_sleep_for", (1186,), _VOID, _sleep_for, volatile=True),
    ]


def advisory_functions() -> list[CatalogFunction]:
    """Return the advisory lock functions, each for one bigint key and for two integer keys."""
    made = [CatalogFunction("pg_advisory_unlock_all", (), _VOID, _free_all, volatile=True)]
    for args in ((_INT8,), (_INT4, _INT4)):
        for shared in (False, True):
            suffix = "_shared" if shared else ""
            for name, act, of_transaction, result in _FUNCTIONS:
                function = _lock_function(act, shared=shared, of_transaction=of_transaction)
                made.append(CatalogFunction(name + suffix, args, result, function, volatile=True))
    return made
