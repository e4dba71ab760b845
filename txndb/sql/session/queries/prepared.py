"""Prepared statements."""

from __future__ import annotations

from collections.abc import Iterator

from txndb.errors import sql_error
from txndb.sql.parse import ast
from txndb.sql.session.api import ColumnInfo
from txndb.sql.session.planning.source import Source
from txndb.sql.types.core import SqlType
from txndb.sqlstate import SqlState


class PreparedStatement:
    """A prepared statement: its text, syntax and the types that were described to the client."""

    __slots__ = (
        "columns",
        "constrained",
        "created_us",
        "name",
        "param_oids",
        "param_types",
        "source",
        "text",
    )

    def __init__(self, name: str, source: Source, text: str) -> None:
        self.name = name
        self.text = text
        """The text as the client sent it."""
        self.created_us = 0
        self.source = source
        self.param_types: tuple[SqlType, ...] = ()
        self.param_oids: tuple[int, ...] = ()
        self.constrained: list[tuple[int, int, ast.TypeName]] = []
        """The parameters that PREPARE declared with a domain or row type, as (number, type id, type name)."""
        self.columns: tuple[ColumnInfo, ...] | None = None
        """The result columns that were described to the client, if any."""

    def describe(self, param_types: tuple[SqlType, ...], columns: tuple[ColumnInfo, ...] | None) -> None:
        """Record the parameter types and result columns that planning found."""
        self.param_types = self.source.fix_types(param_types)
        self.param_oids = tuple([type_.oid for type_ in self.param_types])
        self.set_described(columns)

    def set_described(self, columns: tuple[ColumnInfo, ...] | None) -> None:
        """Record the columns described to the client. Later results must match them."""
        self.columns = self.source.described_columns = columns


class PreparedStatements:
    """The statements prepared by Parse messages and by PREPARE. Names are unique within each kind, and EXECUTE and
    DEALLOCATE search both."""

    def __init__(self) -> None:
        self.by_message: dict[str, PreparedStatement] = {}
        self.by_statement: dict[str, PreparedStatement] = {}

    def find(self, name: str) -> PreparedStatement | None:
        """Return the statement that EXECUTE refers to by `name`."""
        return self.by_statement.get(name) or self.by_message.get(name)

    def rows(self) -> Iterator[tuple[str, str, int, list[int], bool]]:
        """Yield (name, text, time, parameter types, whether PREPARE created it) for each named statement."""
        for statements, from_sql in ((self.by_statement, True), (self.by_message, False)):
            for prepared in statements.values():
                if prepared.name:
                    yield (
                        prepared.name,
                        prepared.text,
                        prepared.created_us,
                        list(prepared.param_oids),
                        from_sql,
                    )

    def deallocate(self, name: str) -> None:
        """Deallocate one statement, or raise 26000 if there is none."""
        if self.by_statement.pop(name, None) is None and self.by_message.pop(name, None) is None:
            raise sql_error(
                SqlState.INVALID_SQL_STATEMENT_NAME, f'prepared statement "{name}" does not exist'
            )

    def clear(self) -> None:
        """Deallocate all prepared statements, for DEALLOCATE ALL."""
        self.by_statement.clear()
        self.by_message.clear()
