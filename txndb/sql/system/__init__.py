"""pg_catalog and information_schema: virtual tables and functions that describe the catalog as PostgreSQL does.

Clients (psql, drivers, ORMs) query these relations to learn which objects exist. Every system relation of PostgreSQL 15
and 18 is here with its columns (see `relations`). The relations that describe unsupported features are empty, as are
those in `without_effect.toml`.

Rows come from the statement's catalog, the session and the node's statistics. Only sizes and large objects are stored.
The planner finds the tables and functions in a registry, which `system_schemas` creates once for each node.

Invariants
1. Built-in types, system relations and operator classes have PostgreSQL's oids. The oid of a stored object is its id.
2. Rows do not depend on the node that computes them.

Reference: PostgreSQL 15 documentation, chapters 37 and 54.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import cache, partial
from typing import Final

from msgspec.structs import replace

from txndb.sql.catalog.virtual import VirtualSchemas, VirtualTable
from txndb.sql.executor.large_objects import large_object_functions
from txndb.sql.functions.definition import CatalogFunction
from txndb.sql.functions.registry import overloads_of
from txndb.sql.parse.keywords import words
from txndb.sql.statistics.restore import restore_functions
from txndb.sql.system import (
    activity,
    buckets,
    builtin,
    collations,
    comments,
    database_statistics,
    dependencies,
    extensions,
    information_schema,
    information_schema_acl,
    information_schema_types,
    information_schema_usage,
    inputs,
    object_identity,
    objects,
    partitions,
    properties,
    publications,
    roles,
    routines,
    sizes,
    statements,
    statistics,
    subscriptions,
    table_statistics,
    text_search,
    transactions,
    triggers,
    views,
)
from txndb.sql.system.builtin import Builtins, described
from txndb.sql.system.functions import function_functions, general_functions
from txndb.sql.system.large_objects import STORED_ROWS
from txndb.sql.system.names import BuiltinNames
from txndb.sql.system.privileges import privilege_functions
from txndb.sql.system.relations import Maker, Row, read_relations, virtual_table
from txndb.sql.system.view_functions import view_functions
from txndb.sql.types.postgres_versions import POSTGRES_VERSIONS, PostgresVersion

_MODULES: Final = (
    activity,
    builtin,
    collations,
    comments,
    dependencies,
    extensions,
    objects,
    partitions,
    publications,
    roles,
    subscriptions,
    text_search,
    views,
)
_WAITING: Final = (database_statistics, statements, table_statistics)
"""The modules whose relations are computed anew for each scan, which may take long or have to wait."""
_MAKERS: Final[dict[str, Maker]] = {
    name.removeprefix("info_"): make
    for module in (*_MODULES, *_WAITING, information_schema, routines, statistics, triggers)
    for name, make in vars(module).items()
    if name.startswith(("pg_", "info_"))
}
"""The function that produces the rows of each system relation, by the relation's name.

They are found by naming convention: `pg_x` produces pg_catalog.pg_x, and `info_x` produces information_schema.x.
"""
_OF_SESSION: Final = words(
    "pg_cursors pg_sequences pg_settings pg_subscription pg_timezone_abbrevs pg_timezone_names pg_prepared_statements"
)
"""The relations, besides those about activity and statistics, whose rows can change while the catalog does not."""


def catalog_functions() -> list[CatalogFunction]:
    """Return the SQL functions that read the catalog or the session, except those of `function_functions`.

    Those are added later, because they describe built-in functions and so need this list first.
    """
    found = [*general_functions(), *comments.comment_functions(), *partitions.partition_functions()]
    return [
        *found,
        *collations.collation_functions(),
        *inputs.input_functions(),
        *object_identity.identity_functions(),
        *large_object_functions(),
        *privilege_functions(),
        *properties.property_functions(),
        *publications.publication_functions(),
        *transactions.transaction_functions(),
        *statistics.statistics_functions(),
        *restore_functions(),
        *sizes.size_functions(),
        *statements.statement_functions(),
        *table_statistics.counter_functions(),
        *view_functions(),
        routines.ARGUMENT_DEFAULT,
        buckets.BUCKET_FUNCTION,
    ]


def system_schemas() -> VirtualSchemas:
    """Return a node's registry of all system relations and catalog functions."""
    return VirtualSchemas(*_built_in())


@cache
def _built_in() -> tuple[list[VirtualTable], list[CatalogFunction], BuiltinNames]:
    """Return the immutable tables and functions that all nodes of a process share."""
    functions = catalog_functions()
    builtins = Builtins(described(f) for one in functions for f in overloads_of(one))
    makers: dict[str, Maker] = {
        **_MAKERS,
        **information_schema_acl.MAKERS,
        **information_schema_types.MAKERS,
        **information_schema_usage.MAKERS,
        "pg_aggregate": lambda view: (
            *builtins.pg_aggregate(view),
            *routines.stored_aggregates(builtins, view),
        ),
        "pg_proc": lambda view: (*builtins.pg_proc(view), *routines.stored_procs(view)),
        "pg_depend": partial(dependencies.pg_depend, builtins),
        "pg_type": builtins.pg_type,
    }
    tables = [table for version in POSTGRES_VERSIONS.values() for table in _tables(version, makers, builtins)]
    functions += function_functions(builtins)
    return tables, list(map(routines.with_user_functions, functions)), BuiltinNames(builtins)


def _tables(
    postgres: PostgresVersion, makers: dict[str, Maker], builtins: Builtins
) -> Iterator[VirtualTable]:
    """Yield the system relations of one version of PostgreSQL."""
    relations = read_relations(postgres.major)
    constant_rows: dict[str, Callable[[], Iterable[Row]]] = {
        "pg_attribute": partial(
            objects.system_attributes, [one for one in relations if not one.extension], postgres
        ),
        "pg_collation": partial(collations.built_in_collations, postgres),
        "pg_proc": builtins.pg_proc,
        "pg_type": partial(builtins.built_in_types, relations),
    }
    for relation in relations:
        maker = makers.get(relation.name)
        if maker is not None and relation.schema == "information_schema":
            maker = partial(information_schema_acl.accessible, maker)
        built_in = constant_rows.get(relation.name, tuple)
        of_cluster = hasattr(activity, relation.name)
        of_sequences = relation.name == "pg_sequences"
        may_wait = any(hasattr(module, relation.name) for module in _WAITING)
        per_session = of_cluster or may_wait or relation.name in _OF_SESSION
        table = virtual_table(relation, postgres, maker, per_session=per_session, built_in=built_in)
        if relation.name == "pg_class":
            table = replace(table, rows=table_statistics.with_sizes(relation, table.rows))
        table = replace(table, stored_rows=STORED_ROWS.get(relation.name))
        yield replace(table, of_cluster=of_cluster, of_sequences=of_sequences, may_wait=may_wait)
