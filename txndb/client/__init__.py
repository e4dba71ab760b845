"""The PEP 249 driver: `connect`, the exceptions, the type objects and `run_transaction`.

The driver always talks to the database through the PostgreSQL wire protocol. That includes an in-process (embedded)
database, which it starts through `txndb.server.embedded`.
"""

from __future__ import annotations

from txndb.client.blocks import Rollback, Transaction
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
from txndb.client.modes import IsolationLevel
from txndb.client.retry import run_transaction, transaction
from txndb.client.rows import Row, class_row, dict_row, namedtuple_row, scalar_row, tuple_row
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
