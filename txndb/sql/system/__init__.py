"""pg_catalog and information_schema: virtual tables and functions that describe the catalog as PostgreSQL 15 does.

Clients (psql, drivers, object mappers) ask these relations what exists. Every relation PostgreSQL 15 has is here with
its columns; those about what is not supported are empty, as are those in `without_effect.toml`.
Nothing is read from storage: rows come from the statement's catalog and the session.

Invariants
1. Oids of types, system relations and operator classes are PostgreSQL's; those of stored objects are their ids.
2. Rows do not depend on the node that makes them.

Driven by the planner, which finds tables and functions in the registry that `system_schemas` makes, once a node.
Reference: PostgreSQL 15 documentation, chapters 37 and 54.
"""

from __future__ import annotations

from functools import cache, partial
from typing import Final

import msgspec

from txndb.sql.catalog.virtual import VirtualSchemas, VirtualTable
from txndb.sql.functions.definition import CatalogFunction
from txndb.sql.functions.registry import overloads_of
from txndb.sql.system import (
    activity,
    builtin,
    comments,
    dependencies,
    domains,
    extensions,
    information_schema,
    information_schema_acl,
    information_schema_types,
    information_schema_usage,
    objects,
    partitions,
    roles,
    views,
)
from txndb.sql.system.builtin import Builtins, Function
from txndb.sql.system.functions import function_functions, general_functions
from txndb.sql.system.names import BuiltinNames
from txndb.sql.system.privileges import privilege_functions
from txndb.sql.system.relations import Maker, read_relations, virtual_table
from txndb.sql.system.routines import (
    info_parameters,
    info_routines,
    stored_aggregates,
    stored_procs,
    with_user_functions,
)
from txndb.sql.system.statistics import pg_statistic_ext, statistics_functions
from txndb.sql.system.triggers import info_triggered_update_columns, info_triggers, pg_trigger

_MAKERS: Final[dict[str, Maker]] = {
    "pg_am": builtin.pg_am,
    "pg_attrdef": objects.pg_attrdef,
    "pg_attribute": objects.pg_attribute,
    "pg_cast": builtin.pg_cast,
    "pg_class": objects.pg_class,
    "pg_collation": builtin.pg_collation,
    "pg_constraint": domains.pg_constraint,
    "pg_database": objects.pg_database,
    "pg_db_role_setting": objects.pg_db_role_setting,
    "pg_rewrite": dependencies.pg_rewrite,
    "pg_description": comments.pg_description,
    "pg_index": objects.pg_index,
    "pg_indexes": views.pg_indexes,
    "pg_inherits": partitions.pg_inherits,
    "pg_partitioned_table": partitions.pg_partitioned_table,
    "pg_language": builtin.pg_language,
    "pg_matviews": views.pg_matviews,
    "pg_namespace": objects.pg_namespace,
    "pg_opclass": builtin.pg_opclass,
    "pg_operator": builtin.pg_operator,
    "pg_opfamily": builtin.pg_opfamily,
    "pg_sequence": objects.pg_sequence,
    "pg_shdescription": comments.pg_shdescription,
    "pg_stat_all_indexes": views.pg_stat_user_indexes,
    "pg_stat_all_tables": views.pg_stat_user_tables,
    "pg_stat_database": views.pg_stat_database,
    "pg_stat_user_indexes": views.pg_stat_user_indexes,
    "pg_stat_user_tables": views.pg_stat_user_tables,
    "pg_statio_user_tables": views.pg_stat_user_tables,
    "pg_statio_all_tables": views.pg_stat_user_tables,
    "pg_statistic_ext": pg_statistic_ext,
    "pg_tables": views.pg_tables,
    "pg_enum": builtin.pg_enum,
    "pg_range": builtin.pg_range,
    "pg_tablespace": builtin.pg_tablespace,
    "pg_ts_config": views.pg_ts_config,
    "pg_trigger": pg_trigger,
    "triggers": info_triggers,
    "triggered_update_columns": info_triggered_update_columns,
    "routines": info_routines,
    "parameters": info_parameters,
    "pg_views": views.pg_views,
    "check_constraints": information_schema.info_check_constraints,
    "columns": information_schema.info_columns,
    "constraint_column_usage": information_schema.info_constraint_column_usage,
    "constraint_table_usage": information_schema.info_constraint_table_usage,
    "information_schema_catalog_name": information_schema.info_catalog_name,
    "key_column_usage": information_schema.info_key_column_usage,
    "referential_constraints": information_schema.info_referential_constraints,
    "schemata": information_schema.info_schemata,
    "sequences": information_schema.info_sequences,
    "table_constraints": information_schema.info_table_constraints,
    "tables": information_schema.info_tables,
    "views": information_schema.info_views,
}
_SESSION_MAKERS: Final[dict[str, Maker]] = {
    "pg_cursors": views.pg_cursors,
    "pg_sequences": views.pg_sequences,
    "pg_settings": views.pg_settings,
    "pg_timezone_abbrevs": views.pg_timezone_abbrevs,
    "pg_timezone_names": views.pg_timezone_names,
    "pg_prepared_statements": views.pg_prepared_statements,
    **activity.MAKERS,
}


def catalog_functions() -> list[CatalogFunction]:
    """Return all catalog functions except those that describe the built-in ones."""
    subjects = (
        comments.comment_functions,
        partitions.partition_functions,
        privilege_functions,
        statistics_functions,
    )
    return [*general_functions(), *(one for functions in subjects for one in functions())]


def system_schemas() -> VirtualSchemas:
    """Return a node's registry of all system relations and catalog functions."""
    tables, functions, names = _built_in()
    registry = VirtualSchemas(tables, functions)
    registry.names = names
    return registry


@cache
def _built_in() -> tuple[list[VirtualTable], list[CatalogFunction], BuiltinNames]:
    """Return the immutable tables and functions that all nodes of a process share."""
    functions = catalog_functions()
    builtins = Builtins(
        Function(0, f.name, f.args, f.result.oid, "f", f.strict, "s")
        for one in functions
        for f in overloads_of(one)
    )
    makers: dict[str, Maker] = {
        **_MAKERS,
        **roles.MAKERS,
        **extensions.MAKERS,
        **information_schema_acl.MAKERS,
        **information_schema_types.MAKERS,
        **information_schema_usage.MAKERS,
        "pg_aggregate": lambda view: (*builtins.pg_aggregate(view), *stored_aggregates(builtins, view)),
        "pg_proc": lambda view: (*builtins.pg_proc(view), *stored_procs(view)),
        "pg_depend": partial(dependencies.pg_depend, builtins),
        "pg_type": builtins.pg_type,
    }
    relations = read_relations()
    tables = []
    for relation in relations:
        session_maker = _SESSION_MAKERS.get(relation.name)
        maker = session_maker or makers.get(relation.name)
        if maker is not None and relation.schema == "information_schema":
            maker = partial(information_schema_acl.accessible, maker)
        built_in = builtins.pg_proc if relation.name == "pg_proc" else tuple
        table = virtual_table(
            relation, relations, maker, per_session=session_maker is not None, built_in=built_in
        )
        of_cluster, of_sequences = relation.name in activity.MAKERS, relation.name == "pg_sequences"
        tables.append(msgspec.structs.replace(table, of_cluster=of_cluster, of_sequences=of_sequences))
    return (
        tables,
        list(map(with_user_functions, [*functions, *function_functions(builtins)])),
        BuiltinNames(builtins),
    )


__all__ = ["system_schemas"]
