"""The PEP 249 driver: `connect`, the exceptions, the type objects and `run_transaction`.

The driver always talks to the database through the PostgreSQL wire protocol. That includes an in-process (embedded)
database, which it starts through `txndb.server.embedded`.
"""

from __future__ import annotations

from txndb.client.connection import Connection, connect
from txndb.client.cursor import Cursor
from txndb.client.errors import (
    ConnectionWarning,
    DatabaseError,
    DataError,
    Error,
    IntegrityError,
    InterfaceError,
    InternalError,
    NotSupportedError,
    OperationalError,
    ProgrammingError,
    TransactionRetryError,
    Warning,
)
from txndb.client.retry import run_transaction, transaction
from txndb.client.values import (
    BINARY,
    DATETIME,
    NUMBER,
    ROWID,
    STRING,
    Binary,
    Date,
    DateFromTicks,
    Time,
    TimeFromTicks,
    Timestamp,
    TimestampFromTicks,
)
from txndb.client.wrapped import Json, Multirange, Range

apilevel = "2.0"
threadsafety = 2
paramstyle = "pyformat"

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
    "Json",
    "Multirange",
    "NotSupportedError",
    "OperationalError",
    "ProgrammingError",
    "Range",
    "Time",
    "TimeFromTicks",
    "Timestamp",
    "TimestampFromTicks",
    "TransactionRetryError",
    "Warning",
    "apilevel",
    "connect",
    "paramstyle",
    "run_transaction",
    "threadsafety",
    "transaction",
]
