"""The driver's exception classes, under the name that psycopg has for its own.

Each condition of PostgreSQL has a class, such as `UniqueViolation`, which is created on first use.
"""

from __future__ import annotations

from txndb.client.errors import (
    DatabaseError,
    DataError,
    Error,
    IntegrityError,
    InterfaceError,
    InternalError,
    NotSupportedError,
    OperationalError,
    ProgrammingError,
    Warning,
    class_named,
    lookup,
)

__all__ = [
    "DataError",
    "DatabaseError",
    "Error",
    "IntegrityError",
    "InterfaceError",
    "InternalError",
    "NotSupportedError",
    "OperationalError",
    "ProgrammingError",
    "Warning",
    "lookup",
]


def __getattr__(name: str) -> type[DatabaseError]:
    """Return the class of a condition (PEP 562)."""
    if (found := class_named(name)) is None:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return found
