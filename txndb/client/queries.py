"""The objects that a program may pass as a statement, and their conversion to text."""

from __future__ import annotations

from typing import Any, Protocol, TypeAlias

from txndb.client.errors import DataError, ProgrammingError
from txndb.exceptions.sqlstate import SqlState


class Composable(Protocol):
    """A statement that was built with `psycopg.sql`."""

    def as_string(self, context: Any, /) -> str: ...


Query: TypeAlias = str | bytes | Composable


def query_text(query: Query) -> str:
    """Return the text of a statement. Raise `ProgrammingError` for an object that is not a statement."""
    if isinstance(query, str):
        return query
    if isinstance(query, bytes):
        try:
            return query.decode()
        except UnicodeDecodeError as error:
            message = f"the statement is not UTF-8 text: {error}"
            raise DataError(message, sqlstate=SqlState.CHARACTER_NOT_IN_REPERTOIRE) from None
    modules = [base.__module__ for base in type(query).__mro__]
    if "psycopg.sql" in modules:
        return query.as_string(None)
    advice = "pass a str, with placeholders for its values"
    if "psycopg2.sql" in modules:
        advice = "psycopg2.sql needs a connection of psycopg2, so build it with psycopg.sql"
    elif any(module.startswith("sqlalchemy.") for module in modules):
        advice = 'run it on a connection from sqlalchemy.create_engine("txndb://...")'
    raise ProgrammingError(f"a statement cannot be of type {type(query).__name__}: {advice}")
