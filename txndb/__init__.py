"""txndb: a distributed transactional SQL database in typed Python.

The package is also a PEP 249 (DB-API) module, so `txndb.connect` works. These names come from the driver,
`txndb.client`, and are imported on first use, so that a server process does not load the driver. `__all__` repeats the
driver's list, because reading that would import the driver. A test checks that the two lists agree.
"""
# ruff: noqa: F405

from __future__ import annotations

import importlib
from typing import TYPE_CHECKING, Any

from txndb.releases.versions import RELEASE

if TYPE_CHECKING:
    from txndb.client import *  # noqa: F403 - `__all__` below says which

__version__ = RELEASE

__all__ = [
    "BINARY",
    "DATETIME",
    "NUMBER",
    "ROWID",
    "STRING",
    "Binary",
    "Connection",
    "ConnectionWarning",
    "Cursor",
    "DataError",
    "DatabaseError",
    "Date",
    "DateFromTicks",
    "Error",
    "IntegrityError",
    "InterfaceError",
    "InternalError",
    "IsolationLevel",
    "Json",
    "Multirange",
    "NotSupportedError",
    "OperationalError",
    "ProgrammingError",
    "Range",
    "Rollback",
    "Row",
    "Time",
    "TimeFromTicks",
    "Timestamp",
    "TimestampFromTicks",
    "Transaction",
    "TransactionRetryError",
    "Warning",
    "__version__",
    "apilevel",
    "class_row",
    "connect",
    "dict_row",
    "namedtuple_row",
    "paramstyle",
    "run_transaction",
    "scalar_row",
    "threadsafety",
    "transaction",
    "tuple_row",
]


def __getattr__(name: str) -> Any:
    """Import a name from the driver, or the module `errors`, on first use (PEP 562)."""
    if name == "errors":
        return importlib.import_module(f"{__name__}.{name}")
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    value = globals()[name] = getattr(importlib.import_module("txndb.client"), name)
    return value


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
