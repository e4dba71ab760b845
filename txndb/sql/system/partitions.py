"""pg_inherits, pg_partitioned_table, and the functions that describe partitions."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from txndb.sql.binder.printing import definition_sql
from txndb.sql.catalog.descriptors import BoundDatum, PartitionBound, TableDesc
from txndb.sql.catalog.inheritance import (
    ancestors_of,
    children_of,
    hierarchy_of,
    parent_index,
    parents_of,
    visible_columns,
)
from txndb.sql.catalog.names import by_oid
from txndb.sql.catalog.partition_bounds import bounds_of, datum_value, key_types
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.virtual import CatalogContext, session_of
from txndb.sql.functions.definition import CatalogFunction
from txndb.sql.parse.deparse import quote_literal
from txndb.sql.system.builtin import btree_class, type_facts
from txndb.sql.system.lookup import table_having
from txndb.sql.system.objects import element_text
from txndb.sql.system.relations import Row, View
from txndb.sql.system.sections import each, later
from txndb.sql.types import format_text
from txndb.sql.types.context import EvalContext
from txndb.sql.types.core import BOOL, INT4, OID, RECORD, REGCLASS, TEXT, SqlType


def _links(catalog: Catalog, table: TableDesc) -> Iterator[tuple[int, list[int]]]:
    """Yield the oid and the parents' oids of a table, and of each of its indexes."""
    yield table.id, list(table.parent_ids)
    for index in table.named_indexes:
        above = parent_index(catalog, table, index)
        yield index.oid, [above.oid] if above else []


@each(TableDesc)
def pg_inherits(view: View, table: TableDesc) -> Iterator[Row]:
    """List the parents of a table and of its indexes."""
    for child, parents in _links(view.catalog, table):
        for number, parent in enumerate(parents, 1):
            yield {"inhrelid": child, "inhparent": parent, "inhseqno": number}


@each(TableDesc)
def pg_partitioned_table(view: View, table: TableDesc) -> Iterator[Row]:
    if key := table.partition_key:
        yield {
            "partrelid": table.id,
            "partstrat": table.strategy[0],
            "partnatts": len(key),
            "partdefid": bounds_of(view.catalog, table).default,
            "partattrs": [
                visible_columns(table)[part.column].position + 1 if part.column else 0 for part in key
            ],
            "partclass": [btree_class(part.type_oid) for part in key],
            "partcollation": [type_facts(part.type_oid).collation for part in key],
            "partexprs": later(_key_expressions, table),
        }


def _key_expressions(context: CatalogContext, table: TableDesc) -> str | None:
    expressions = (part.expression for part in table.partition_key if not part.column)
    return ", ".join(definition_sql(context, one, table) for one in expressions) or None


def _key_texts(context: CatalogContext, table: TableDesc) -> list[str]:
    return [element_text(context, table, part.expression) for part in table.partition_key]


def _key_definition(context: CatalogContext, oid: int) -> str | None:
    table = by_oid(context, oid)
    if not isinstance(table, TableDesc) or not table.strategy:
        return None
    return f"{table.strategy.upper()} ({', '.join(_key_texts(context, table))})"


def _literals(env: EvalContext, parent: TableDesc, datums: Sequence[BoundDatum]) -> list[str]:
    types = key_types(parent)
    return [datum.word or _literal(env, types[at % len(types)], datum) for at, datum in enumerate(datums)]


def _literal(env: EvalContext, type_: SqlType, datum: BoundDatum) -> str:
    value = datum_value(type_, datum)
    if type_.oid == BOOL.oid:
        return "true" if value else "false"
    text = format_text(type_, value, env)
    bare = text[:1].isdigit() and (type_.oid == INT4.oid or (type_.name == "numeric" and "." in text))
    return text if bare else quote_literal(text)


def bound_definition(env: EvalContext, oid: int) -> str | None:
    """Return the FOR VALUES clause of a partition, or None if `oid` is not a partition.

    Times are printed in the session's time zone.
    """
    table = by_oid(session_of(env), oid)
    if not isinstance(table, TableDesc) or table.bound is None:
        return None
    (parent,) = parents_of(session_of(env).catalog, table)
    return bound_sql(env, parent, table.bound)


def bound_sql(env: EvalContext, parent: TableDesc, bound: PartitionBound) -> str:
    values, upper = (", ".join(_literals(env, parent, some)) for some in (bound.values, bound.upper))
    if bound.modulus:
        return f"FOR VALUES WITH (modulus {bound.modulus}, remainder {bound.remainder})"
    return (
        f"FOR VALUES FROM ({values}) TO ({upper})"
        if upper
        else f"FOR VALUES IN ({values})"
        if values
        else "DEFAULT"
    )


def _constraint_definition(env: EvalContext, oid: int) -> str | None:
    """Implement pg_get_partition_constraintdef: return the condition that all rows of a partition satisfy.

    It combines the partition's own bound with the bounds of its ancestors.
    """
    table = by_oid(session_of(env), oid)
    found = list[str]()
    if not isinstance(table, TableDesc) or table.bound is None:
        return None
    for parent in ancestors_of(session_of(env).catalog, table):
        assert table.bound is not None  # only partitioned tables are above a partition
        found = _conditions(env, parent, table.bound) + found
        table = parent
    return _joined("AND", found) if found else None


def _joined(word: str, parts: Sequence[str]) -> str:
    return parts[0] if len(parts) == 1 else "(" + f" {word} ".join(parts) + ")"


def _conditions(env: EvalContext, parent: TableDesc, bound: PartitionBound) -> list[str]:
    key = _key_texts(session_of(env), parent)
    if bound.is_default:
        others = [
            one.bound
            for one in children_of(session_of(env).catalog, parent)
            if one.bound and one.bound != bound
        ]
        taken = [_joined("AND", _conditions(env, parent, other)) for other in others]
        return [f"(NOT {_joined('OR', taken)})"] if taken else []
    if bound.modulus:
        return [
            f"satisfies_hash_partition('{parent.id}'::oid, {bound.modulus}, {bound.remainder}, {', '.join(key)})"
        ]
    found = [f"({part} IS NOT NULL)" for part in key]
    if not bound.upper:
        values = _literals(env, parent, bound.values)
        among = _joined("OR", [f"({key[0]} {'IS' if value == 'NULL' else '='} {value})" for value in values])
        return [among] if "NULL" in values else [*found, among]
    for end, usual, beyond in ((bound.values, ">=", ">"), (bound.upper, "<", "<=")):
        if values := _literals(env, parent, [datum for datum in end if not datum.word]):
            operator = beyond if end[-1].word == "MAXVALUE" else usual
            found.append(f"({_joined(',', key[: len(values)])} {operator} {_joined(',', values)})")
    return found


def _tree_nodes(catalog: Catalog, tables: Iterable[TableDesc]) -> dict[int, tuple[int | None, bool]]:
    """Map each partitioned relation or partition among tables and their indexes to its parent and whether it is a
    leaf.
    """
    return {
        oid: (parents[0] if parents else None, not table.strategy)
        for table in tables
        for oid, parents in _links(catalog, table)
        if table.strategy or (parents and table.bound)
    }


def _ancestors(context: CatalogContext, oid: int | None) -> list[tuple[int]]:
    catalog = context.catalog
    table = None if oid is None else table_having(context, oid)
    nodes = _tree_nodes(catalog, (table, *ancestors_of(catalog, table)) if table else ())
    found = []
    while oid in nodes:
        found.append((oid,))
        oid = nodes[oid][0]
    return found


def _root(context: CatalogContext, oid: int) -> int | None:
    return next((one for (one,) in reversed(_ancestors(context, oid))), None)


def _tree(context: CatalogContext, oid: int) -> list[tuple[int, int | None, bool, int]]:
    catalog = context.catalog
    table = table_having(context, oid)
    nodes = dict(sorted(_tree_nodes(catalog, hierarchy_of(catalog, table) if table else ()).items()))
    found = [(oid, *nodes[oid], 0)] if oid in nodes else []
    for above, _, leaf, level in found:
        if not leaf:
            found += [(one, *node, level + 1) for one, node in nodes.items() if node[0] == above]
    return found


def partition_functions() -> Iterator[CatalogFunction]:
    f = CatalogFunction
    tree = ((REGCLASS, "relid"), (REGCLASS, "parentrelid"), (BOOL, "isleaf"), (INT4, "level"))
    yield f("pg_get_partkeydef", (OID,), TEXT, _key_definition)
    yield f("pg_get_partition_constraintdef", (OID,), TEXT, _constraint_definition, with_env=True)
    yield f("pg_partition_root", (REGCLASS,), REGCLASS, _root)
    yield f("pg_partition_ancestors", (REGCLASS,), RECORD, _ancestors, columns=tree[:1])
    yield f("pg_partition_tree", (REGCLASS,), RECORD, _tree, columns=tree)
