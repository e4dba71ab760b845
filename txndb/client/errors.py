"""The PEP 249 exception classes. An error's SQLSTATE selects its class, and the exception keeps the fields of the
server's ErrorResponse.
"""

from __future__ import annotations

import sys
import warnings
from typing import Final

from txndb.errors import TxndbError
from txndb.errors.sqlstate import SqlState


class ConnectionWarning(UserWarning):
    """The category of Python warnings about a use of the driver that probably does not do what was meant."""


_BETWEEN_PROGRAM_AND_SERVER: Final = ("txndb.client.", "txndb.aio.", "txndb.sqlalchemy.", "sqlalchemy.")


def warn(message: str) -> None:
    """Issue a `ConnectionWarning` at the line of the program that has called the driver."""
    frame = sys._getframe()
    level = 1
    while frame.f_back and frame.f_globals.get("__name__", "").startswith(_BETWEEN_PROGRAM_AND_SERVER):
        frame = frame.f_back
        level += 1
    warnings.warn(message, ConnectionWarning, stacklevel=level)


class Warning(Exception):
    """An important warning (never raised by this driver, which keeps notices in `Connection.notices`)."""


class Error(Exception):
    """The base class of the driver's errors. `sqlstate` may be empty for an error that the driver itself detects."""

    def __init__(
        self,
        message: str,
        *,
        sqlstate: str = "",
        detail: str = "",
        hint: str = "",
        position: int = 0,
        fields: dict[str, str] | None = None,
    ) -> None:
        super().__init__(message)
        self.message = message
        self.sqlstate = sqlstate
        self.detail = detail
        self.hint = hint
        self.position = position
        self.fields = fields or {}

    @property
    def retryable(self) -> bool:
        """Whether the transaction had no effect and a retry may succeed."""
        return self.sqlstate in RETRYABLE


class InterfaceError(Error):
    """The driver was used wrongly."""


class DatabaseError(Error):
    """The database reported an error."""


class DataError(DatabaseError):
    """A value is out of range or has the wrong form."""


class OperationalError(DatabaseError):
    """The error is operational, not a fault of the program: a lost connection, a limit, a shutdown or a conflict."""


class TransactionRetryError(OperationalError):
    """40001: the transaction conflicted with another one and should be retried, as `run_transaction` does."""


class IntegrityError(DatabaseError):
    """A constraint would be violated."""


class InternalError(DatabaseError):
    """The database found an error of its own, or the transaction's state does not allow the statement."""


class ProgrammingError(DatabaseError):
    """The statement is wrong: syntax, names, number of parameters."""


class NotSupportedError(DatabaseError):
    """The database does not support this feature."""


RETRYABLE: Final = frozenset(
    (
        SqlState.SERIALIZATION_FAILURE,
        SqlState.DEADLOCK_DETECTED,
        SqlState.INSUFFICIENT_RESOURCES,
        SqlState.CANNOT_CONNECT_NOW,
    )
)

_BY_CODE: Final[dict[str, type[DatabaseError]]] = {SqlState.SERIALIZATION_FAILURE: TransactionRetryError}
_BY_CLASS: Final[dict[str, type[DatabaseError]]] = {
    "08": OperationalError,
    "0A": NotSupportedError,
    "20": ProgrammingError,
    "21": ProgrammingError,
    "22": DataError,
    "23": IntegrityError,
    "24": InternalError,
    "25": InternalError,
    "26": ProgrammingError,
    "28": OperationalError,
    "2B": InternalError,
    "2D": InternalError,
    "34": ProgrammingError,
    "3B": InternalError,
    "3D": ProgrammingError,
    "3F": ProgrammingError,
    "40": OperationalError,
    "42": ProgrammingError,
    "44": IntegrityError,
    "53": OperationalError,
    "54": OperationalError,
    "55": OperationalError,
    "57": OperationalError,
    "58": OperationalError,
    "72": OperationalError,
    "XX": InternalError,
}


def from_node(error: TxndbError) -> DatabaseError:
    """Return the exception for an error that an embedded node raised before a connection existed."""
    fields = {"C": error.code, "M": error.message, "D": error.detail, "H": error.hint, "S": "FATAL"}
    return from_fields({code: text for code, text in fields.items() if text})


def from_fields(fields: dict[str, str]) -> DatabaseError:
    """Return the exception for the fields of an ErrorResponse. The SQLSTATE determines the exception's class."""
    state = fields.get("C", "")
    kind = _BY_CODE.get(state) or _BY_CLASS.get(state[:2], DatabaseError)
    position = fields.get("P", "")
    return kind(
        fields.get("M", "the server gave no message"),
        sqlstate=state,
        detail=fields.get("D", ""),
        hint=fields.get("H", ""),
        position=int(position) if position.isdecimal() else 0,
        fields=fields,
    )


def lost(message: str, sqlstate: str = SqlState.CONNECTION_FAILURE) -> OperationalError:
    """Return the error for a lost connection."""
    return OperationalError(message, sqlstate=sqlstate)


def unknown_outcome(error: OperationalError) -> OperationalError:
    """Return the error for a COMMIT whose response was lost with the connection."""
    unknown = "the connection was lost during COMMIT: the transaction may or may not have committed"
    return OperationalError(unknown, sqlstate=SqlState.TRANSACTION_RESOLUTION_UNKNOWN, detail=error.message)
