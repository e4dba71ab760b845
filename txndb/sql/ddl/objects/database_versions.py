"""The options FUNCTION_VERSION and STEMMER_VERSION of a database, which say how its stored values are computed.

Indexes, partitions and `tsvector` columns hold such values, so the options change only while there is no table.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.definitions import Node, Value, nodes_of
from txndb.sql.catalog.descriptors import DatabaseDesc, TableDesc, column_type
from txndb.sql.catalog.templates import BUILT_IN_TEMPLATES
from txndb.sql.ddl.context import DdlContext
from txndb.sql.functions.definition import Function, RevisionScope
from txndb.sql.functions.registry import FUNCTIONS, OPERATORS
from txndb.sql.types.core import TSQUERY, TSVECTOR
from txndb.sql.types.postgres_versions import BY_MAJOR, NEWEST_VERSIONS, POSTGRES_15, DatabaseVersions

VERSION_OPTIONS: Final = frozenset(DatabaseVersions.__struct_fields__)


def new_versions(c: DdlContext, template: DatabaseDesc | None, given: Mapping[str, str]) -> DatabaseVersions:
    """Return the versions for CREATE DATABASE, from its options and its template."""
    if template is None or (template.name in BUILT_IN_TEMPLATES and not c.catalog.tables(template.id)):
        return _with_options(NEWEST_VERSIONS, given)
    return changed_versions(c, template, given)


def changed_versions(c: DdlContext, database: DatabaseDesc, given: Mapping[str, str]) -> DatabaseVersions:
    """Return a database's versions with the given options applied, or raise 55000 if its tables forbid that."""
    versions = _with_options(database.versions, given)
    if versions != database.versions and c.catalog.tables(database.id):
        raise sql_error(
            SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE,
            f'the tables of database "{database.name}" need {database.versions}',
            hint="Restore a dump into a new database, and compute its stored tsvector values again.",
        )
    return versions


def with_versions(
    database: DatabaseDesc, versions: DatabaseVersions, given: Mapping[str, str], origin: DatabaseDesc | None
) -> DatabaseDesc:
    """Return a database with these versions, which come from the options `given` or else from `origin`."""
    is_asked_for = "function_version" in given or (origin is not None and origin.asks_for_results_of_15)
    is_15 = versions.function_version == POSTGRES_15.major
    return replace(database, versions=versions, asks_for_results_of_15=is_asked_for and is_15)


def _with_options(versions: DatabaseVersions, given: Mapping[str, str]) -> DatabaseVersions:
    earlier = versions
    choices = [str(major) for major in BY_MAJOR]
    for name in sorted(VERSION_OPTIONS & given.keys()):
        if given[name] not in choices:
            raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f"{name} must be {' or '.join(choices)}")
        versions = replace(versions, **{name: int(given[name])})
    if versions.stemmer_version != earlier.stemmer_version and "unaccent_version" not in given:
        versions = replace(versions, unaccent_version=versions.stemmer_version)
    return versions


def has_lexemes(table: TableDesc) -> bool:
    types = map(column_type, table.columns)
    return any((type_.element or type_.oid) in (TSVECTOR.oid, TSQUERY.oid) for type_ in types)


def depends_on_versions(table: TableDesc) -> bool:
    """Whether a table's rows or indexes may rely on a result that depends on the versions of its database."""
    definitions = (
        *(column.generated for column in table.columns),
        *(check.expression for check in table.checks),
        *(part.expression for part in table.partition_key),
    )
    trees = [definition.tree for definition in definitions if definition and definition.tree]
    return has_lexemes(table) or any(_is_versioned(part) for tree in trees for part in nodes_of(tree))


def _is_versioned(part: Node) -> bool:
    match part.kind, part.fields:
        case ("function", _) | ("call", ("json_query" | "json_value", *_)):
            return True
        case "call", (str(name), Node(fields=args), *_):
            return any(_may_differ(function, args) for function in FUNCTIONS.get(name, ()))
        case kind, (str(symbol), *operands) if kind != "literal":
            return any(_may_differ(operator, operands) for operator in OPERATORS.get(symbol, ()))
    return False


def _may_differ(function: Function, args: Sequence[Value]) -> bool:
    revision = function.revision
    if revision is None or revision.scope is not RevisionScope.RESULTS:
        return function.takes_search_objects
    match args[revision.argument :]:
        case [Node(kind="constant" | "literal", fields=(_, str(text))), *_] if revision.concerns:
            return revision.concerns(text)
    return True
