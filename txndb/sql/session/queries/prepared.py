"""Prepared statements."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, MutableMapping, Sequence
from functools import partial
from sys import getsizeof
from typing import Final, NamedTuple

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.memory.budget import MemoryKind
from txndb.memory.holdings import Charge, Holdings
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.executor.executable import Executable
from txndb.sql.session.api import ColumnInfo
from txndb.sql.session.planning.source import Source
from txndb.sql.types.core import SqlType, array_of, type_by_oid

STATEMENT_BYTES: Final = 1500
"""The memory of a prepared statement without its text, its columns, its syntax tree and its plan."""
COLUMN_BYTES: Final = 150
SYNTAX_BYTES_MIN: Final = 8192
SYNTAX_BYTES_PER_CHAR: Final = 50
"""The memory of a syntax tree and a plan, for each character outside strings."""
_STRINGS: Final = re.compile(r"'[^']*'|\$(\w{0,20})\$(?s:.*?)(?:\$\1\$|\Z)")
_EXAMINED_CHARS: Final = 1_000_000


def syntax_bytes(text: str) -> int:
    """Estimate the memory of a statement's syntax tree and plan, from the beginning of its text."""
    examined = _STRINGS.sub("'", text[:_EXAMINED_CHARS] + "'")
    return getsizeof(text) + SYNTAX_BYTES_MIN + SYNTAX_BYTES_PER_CHAR * len(examined)


class ConstrainedParameter(NamedTuple):
    """A parameter that was declared as a domain, as a row type, whose fields may be domains, or as an array of one."""

    position: int
    """Its number, counting from 0."""
    oid: int
    type_name: str


def declared_domains(catalog: Catalog, oids: Sequence[int]) -> tuple[list[int], list[ConstrainedParameter]]:
    """Return the types of a Parse message with base types in place of domains, and the parameters that had domains."""
    base_oids = list(oids)
    constrained = []
    for position, oid in enumerate(oids):
        domain = catalog.type_by_oid(oid)
        if domain is not None and domain.base_oid:
            base = type_by_oid(domain.base_oid)
            base_oids[position] = base.oid if oid == domain.oid else array_of(base).oid
            constrained.append(ConstrainedParameter(position, oid, domain.name))
    return base_oids, constrained


class PreparedStatement:
    """A prepared statement: its text, syntax and the types that were described to the client."""

    __slots__ = (
        "_charges",
        "columns",
        "constrained",
        "created_us",
        "keyed_plan",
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
        self.constrained: Sequence[ConstrainedParameter] = ()
        self.columns: tuple[ColumnInfo, ...] | None = None
        """The result columns that were described to the client, if any."""
        self.keyed_plan: Executable | None = None
        """The cached plan by key that an unnamed statement was described from."""
        self._charges: tuple[object, ...] = ()

    def count_in(self, holdings: Holdings, syntax_charges: MutableMapping[int, Charge]) -> None:
        """Count the statement's memory for as long as it exists. Raises 53200 if the statement has a name.

        A syntax tree that several sessions share is counted once, in `syntax_charges`.
        """
        charge = partial(holdings.charge, MemoryKind.PREPARED_STATEMENTS, may_refuse=bool(self.name))
        node = self.source.node
        shared = syntax_charges.get(id(node))
        if shared is None:
            shared = syntax_charges[id(node)] = charge(syntax_bytes(self.text))
        size = STATEMENT_BYTES + getsizeof(self.name) + getsizeof(self.text)
        size += COLUMN_BYTES * (len(self.columns or ()) + len(self.param_types))
        self._charges = node, shared, charge(size)  # The tree must keep its identity.

    def describe(self, param_types: tuple[SqlType, ...], columns: tuple[ColumnInfo, ...] | None) -> None:
        """Record the parameter types and result columns that planning found."""
        self.param_types = self.source.fix_types(param_types)
        self.param_oids = tuple([type_.oid for type_ in self.param_types])
        self.set_described(columns)

    @property
    def declared_oids(self) -> list[int]:
        """The types of the parameters as they are described to the client, who may have declared domains."""
        oids = list(self.param_oids)
        for parameter in self.constrained:
            oids[parameter.position] = parameter.oid
        return oids

    def set_described(self, columns: tuple[ColumnInfo, ...] | None) -> None:
        """Record the columns described to the client. Later results must match them."""
        self.columns = self.source.described_columns = columns


class PreparedStatements:
    """The statements prepared by Parse messages and by PREPARE. Names are unique within each kind, and EXECUTE and
    DEALLOCATE search both."""

    def __init__(self) -> None:
        self.by_message: dict[str, PreparedStatement] = {}
        self.by_statement: dict[str, PreparedStatement] = {}
        self.on_deallocate: Callable[[str], object] = lambda name: None
        """Tells the connection that SQL has removed a statement which a Parse message had prepared."""

    def find(self, name: str) -> PreparedStatement | None:
        """Return the statement that EXECUTE refers to by `name`."""
        return self.by_statement.get(name) or self.by_message.get(name)

    def rows(self) -> Iterator[tuple[str, str, int, list[int], list[int] | None, bool]]:
        """Yield (name, text, time, parameter and result types, whether PREPARE created it) for each named statement."""
        for statements, from_sql in ((self.by_statement, True), (self.by_message, False)):
            for prepared in statements.values():
                if prepared.name:
                    yield (
                        prepared.name,
                        prepared.text,
                        prepared.created_us,
                        prepared.declared_oids,
                        None
                        if prepared.columns is None
                        else [column.type_oid for column in prepared.columns],
                        from_sql,
                    )

    def deallocate(self, name: str) -> None:
        """Deallocate one statement, or raise 26000 if there is none."""
        if self.by_statement.pop(name, None) is not None:
            return
        if self.by_message.pop(name, None) is None:
            raise sql_error(
                SqlState.INVALID_SQL_STATEMENT_NAME, f'prepared statement "{name}" does not exist'
            )
        self.on_deallocate(name)

    def clear(self) -> None:
        """Deallocate all prepared statements, for DEALLOCATE ALL."""
        self.by_statement.clear()
        while self.by_message:
            self.on_deallocate(self.by_message.popitem()[0])
