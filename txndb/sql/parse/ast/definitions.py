"""Syntax-tree nodes for the objects that are defined by a list of options: range types and text search objects."""

from __future__ import annotations

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.parse.ast.kinds import ObjectKind
from txndb.sql.parse.ast.queries import Name, Node, Statement, TypeName


class DefinitionOption(Node, frozen=True, eq=False):
    """`name = value`. The grammar reads a value that is a name as the name of a type."""

    name: str
    value: TypeName | str | None = None

    def as_name(self) -> Name:
        if self.value is None:
            raise sql_error(SqlState.SYNTAX_ERROR, f"{self.name} requires a parameter")
        return Name((self.value,) if isinstance(self.value, str) else self.value.parts)


class CreateRange(Statement, frozen=True, eq=False):
    name: Name
    options: tuple[DefinitionOption, ...]


class CreateSearchObject(Statement, frozen=True, eq=False):
    """CREATE TEXT SEARCH CONFIGURATION or DICTIONARY."""

    kind: ObjectKind
    name: Name
    options: tuple[DefinitionOption, ...]


class AlterSearchDictionary(Statement, frozen=True, eq=False):
    name: Name
    options: tuple[DefinitionOption, ...]


class SetMapping(Node, frozen=True, eq=False):
    """ADD MAPPING, or with `overrides` ALTER MAPPING … WITH."""

    token_types: tuple[str, ...]
    dictionaries: tuple[Name, ...]
    overrides: bool = False


class ReplaceDictionary(Node, frozen=True, eq=False):
    """ALTER MAPPING … REPLACE. Without token types, it applies to all."""

    old: Name
    new: Name
    token_types: tuple[str, ...] = ()


class DropMapping(Node, frozen=True, eq=False):
    token_types: tuple[str, ...]
    if_exists: bool = False


class AlterSearchConfiguration(Statement, frozen=True, eq=False):
    name: Name
    change: SetMapping | ReplaceDictionary | DropMapping
