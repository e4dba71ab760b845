"""How operations have ended, and what the exception of any driver says about that."""

from __future__ import annotations

from typing import Any, Final

import msgspec

from txndb.client.errors import Error, InterfaceError
from txndb.exceptions.sqlstate import SqlState
from txndb.tools.retryfilter import INJECTED_MESSAGE

_LOST_CONNECTION: Final = ("08", SqlState.ADMIN_SHUTDOWN, SqlState.CANNOT_CONNECT_NOW)
_CONNECTION_ERRORS: Final = frozenset(("OperationalError", "InterfaceError", "ConnectionError"))
"""The classes with which drivers report a lost connection if they have no SQLSTATE for it."""


class Outcomes(msgspec.Struct):
    """The operations of one run, in the order in which they ended."""

    ok: list[Any] = []
    """The values that they returned."""
    failed: list[BaseException] = []
    """The exceptions that were allowed, or that report a transaction which a fault has rolled back."""
    unknown: list[BaseException] = []
    """The exceptions of lost connections. These operations may or may not have committed."""


def causes_of(error: BaseException | None) -> list[BaseException]:
    """Return an exception and those that it wraps, as SQLAlchemy's and Django's wrap the driver's."""
    causes: list[BaseException] = []
    while error is not None and error not in causes:
        causes.append(error)
        error = error.__cause__
    return causes


def contexts_of(error: BaseException | None) -> list[BaseException]:
    """Return an exception and those that were being handled when it was raised."""
    contexts: list[BaseException] = []
    while error is not None and error not in contexts:
        contexts.append(error)
        error = error.__context__
    return contexts


def leaves_of(error: BaseException) -> list[BaseException]:
    """Return the members of an exception group, as a `TaskGroup` raises it, or else the exception itself."""
    if isinstance(error, BaseExceptionGroup):
        return [leaf for member in error.exceptions for leaf in leaves_of(member)]
    return [error]


def class_name_of(error: BaseException) -> str:
    """Return the name of an exception's class. For txndb's driver, that is the class of PEP 249."""
    classes = [base for base in type(error).__mro__ if base.__module__ != "txndb.errors"]
    return classes[0].__name__ if isinstance(error, Error) else type(error).__name__


def sqlstate_of(error: BaseException) -> str:
    """Return the first SQLSTATE among an exception and its causes, or ""."""
    for cause in causes_of(error):
        if code := getattr(cause, "sqlstate", None) or getattr(cause, "pgcode", None):
            return str(code)
    return ""


def is_lost_connection(error: BaseException) -> bool:
    if code := sqlstate_of(error):
        return code.startswith(_LOST_CONNECTION)
    if isinstance(causes_of(error)[-1], InterfaceError):  # txndb's driver reports only misuse in this way.
        return False
    return any(
        base.__name__ in _CONNECTION_ERRORS for cause in causes_of(error) for base in type(cause).__mro__
    )


def may_have_committed(error: BaseException) -> bool:
    """Return whether a lost connection has led to the exception, even if the application has replaced its error."""
    return any(is_lost_connection(context) for leaf in leaves_of(error) for context in contexts_of(leaf))


def is_injected_retry_error(error: BaseException) -> bool:
    is_retry_error = sqlstate_of(error) == SqlState.SERIALIZATION_FAILURE
    return is_retry_error and any(INJECTED_MESSAGE in str(cause) for cause in causes_of(error))
