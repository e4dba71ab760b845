"""The PEP 249 exception classes. An error's SQLSTATE selects its class, and the exception keeps the fields of the
server's ErrorResponse.

Each condition of PostgreSQL has a subclass with its name, such as `UniqueViolation`. These are created on first use,
and programs reach them through `txndb.errors`.
"""

from __future__ import annotations

import sys
import warnings
from functools import cache
from typing import Final

from txndb.client.diagnostics import Diagnostics
from txndb.exceptions import TxndbError
from txndb.exceptions.conditions import codes_by_condition
from txndb.exceptions.sqlstate import SqlState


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
    """The base class of the driver's errors. `sqlstate` may be empty for an error that the driver itself detects.

    Its text is only the message. Tracebacks show the detail and the hint as notes.
    """

    sqlstate = ""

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
        self.sqlstate = sqlstate or self.sqlstate
        self.detail = detail
        self.hint = hint
        self.position = position
        self.fields = fields or {}
        if detail:
            self.add_note(f"DETAIL:  {detail}")
        if hint:
            self.add_note(f"HINT:  {hint}")

    @property
    def diag(self) -> Diagnostics:
        """The error's fields by name, such as `constraint_name`."""
        own = {"C": self.sqlstate, "M": self.message, "D": self.detail, "H": self.hint}
        return Diagnostics.of(self.fields | own)

    @property
    def pgcode(self) -> str | None:
        """The SQLSTATE under psycopg2's name, or None."""
        return self.sqlstate or None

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

_LATER_CONDITIONS: Final = {
    "invalid_argument_for_xquery": [SqlState.INVALID_ARGUMENT_FOR_XQUERY],
    "transaction_timeout": [SqlState.TRANSACTION_TIMEOUT],
    "datum_version_mismatch": [SqlState.DATUM_VERSION_MISMATCH],
    "file_name_too_long": [SqlState.FILE_NAME_TOO_LONG],
}
"""The conditions that PostgreSQL has added since version 15."""
_condition_classes: Final[dict[str, type[DatabaseError]]] = {}


@cache
def _class_names() -> dict[str, str]:
    """Map each SQLSTATE to the name of its class. The names are psycopg's, with a suffix where two would collide."""
    names = {}
    for condition, codes in (codes_by_condition() | _LATER_CONDITIONS).items():
        for code in codes:
            is_external = len(codes) > 1 and code.startswith(("38", "39"))
            names[code] = condition.title().replace("_", "") + "Ext" * is_external
    return names | {SqlState.INTERNAL_ERROR: "InternalError_"}


def class_of(sqlstate: str) -> type[DatabaseError]:
    """Return the class of a condition, or one of PEP 249 if the SQLSTATE has no name."""
    if sqlstate in _condition_classes:
        return _condition_classes[sqlstate]
    base = _BY_CODE.get(sqlstate) or _BY_CLASS.get(sqlstate[:2], DatabaseError)
    name = _class_names().get(sqlstate)
    if name is None:
        return base
    attributes = {"__module__": "txndb.errors", "__doc__": f"SQLSTATE {sqlstate}.", "sqlstate": sqlstate}
    # If two threads create the class at once, both get the same one.
    return _condition_classes.setdefault(sqlstate, type(name, (base,), attributes))


def lookup(sqlstate: str) -> type[DatabaseError]:
    """Return the class for a SQLSTATE or a condition name, such as "UNIQUE_VIOLATION". Raise `KeyError` if unknown."""
    wanted = sqlstate.replace("_", "").upper()
    for code, name in _class_names().items():
        if wanted in (code, name.rstrip("_").upper()):
            return class_of(code)
    raise KeyError(sqlstate)


def class_named(name: str) -> type[DatabaseError] | None:
    """Return the class of the condition that has this name in `txndb.errors`, if there is one."""
    return next((class_of(code) for code, class_name in _class_names().items() if class_name == name), None)


def from_node(error: TxndbError) -> DatabaseError:
    """Return the exception for an error that an embedded node raised before a connection existed."""
    fields = {"C": error.code, "M": error.message, "D": error.detail, "H": error.hint, "S": "FATAL"}
    return from_fields({code: text for code, text in fields.items() if text})


def from_fields(fields: dict[str, str]) -> DatabaseError:
    """Return the exception for the fields of an ErrorResponse. The SQLSTATE determines the exception's class."""
    state = fields.get("C", "")
    position = fields.get("P", "")
    return class_of(state)(
        fields.get("M", "the server gave no message"),
        sqlstate=state,
        detail=fields.get("D", ""),
        hint=fields.get("H", ""),
        position=int(position) if position.isdecimal() else 0,
        fields=fields,
    )


def lost(message: str, sqlstate: str = SqlState.CONNECTION_FAILURE) -> DatabaseError:
    """Return the error for a lost connection."""
    return class_of(sqlstate)(message, sqlstate=sqlstate)


def unknown_outcome(error: Error) -> DatabaseError:
    """Return the error for a COMMIT or an autocommit write whose response was lost with the connection."""
    unknown = "the connection was lost before the answer came: the transaction may or may not have committed"
    return class_of(SqlState.TRANSACTION_RESOLUTION_UNKNOWN)(unknown, detail=error.message)


def lost_session() -> DatabaseError:
    """Return the error for a statement on a lost connection that the driver must not replace by itself."""
    error = lost(
        "the connection was lost, and a new session may lack its settings, locks and temporary objects"
    )
    error.add_note(
        "Call reconnect(), and prepare the session again. Settings in the URL apply to every session."
    )
    return error
