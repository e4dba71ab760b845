"""The SQL functions that return the sizes of tables, indexes and databases, such as pg_relation_size.

A size counts the current keys and values of one replica, without compression or old versions. A table is stored in its
primary index, so the bytes of that index are divided: its values count as the table's size, and its keys as the size of
the primary key's index.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import partial
from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.bridge import wait, yield_point
from txndb.sql.catalog.acl.lists import CONNECT, CREATE
from txndb.sql.catalog.descriptors import (
    READ_ALL_STATS_ID,
    Descriptor,
    IndexDesc,
    SequenceDesc,
    TableDesc,
    TablespaceDesc,
    encode_descriptor,
)
from txndb.sql.catalog.names import by_oid, relation_by_oid
from txndb.sql.catalog.store import sequence_key
from txndb.sql.catalog.tablespaces import (
    BUILT_IN_TABLESPACES,
    REFERENCE_TABLESPACE,
    find_tablespace,
    reference_tables,
    tablespace_oid,
)
from txndb.sql.catalog.templates import database_or_template
from txndb.sql.catalog.virtual import CatalogContext
from txndb.sql.functions.definition import CatalogFunction
from txndb.sql.functions.lookup import by_name_or_oid
from txndb.sql.types.core import ANY, INT8, REGCLASS, TEXT

_FORKS: Final = ("main", "fsm", "vm", "init")
_TABLESPACES: Final = {oid: name for name, oid in BUILT_IN_TABLESPACES.items()}


def _stored(context: CatalogContext, table: TableDesc, index: IndexDesc) -> tuple[int, int]:
    """Return the bytes of an index's keys and those of its values."""
    running = context.info.running
    yield_point(200)
    return wait(context.info.backend.storage.index_bytes(running.txn if running else None, table, index))


def _table_bytes(context: CatalogContext, table: TableDesc) -> int:
    keys, values = _stored(context, table, table.primary)
    return values if table.has_primary_key else keys + values


def _index_bytes(context: CatalogContext, table: TableDesc, index: IndexDesc) -> int:
    keys, values = _stored(context, table, index)
    return keys if index.id == table.primary.id else keys + values


def _total_bytes(context: CatalogContext, table: TableDesc) -> int:
    return sum(sum(_stored(context, table, index)) for index in table.all_indexes)


def _untracked(context: CatalogContext) -> CatalogContext:
    """Return a copy of `context` that does not record its catalog look-ups as dependencies of the transaction.

    A size query then never conflicts with concurrent DDL.
    """
    return CatalogContext(context.catalog.tracking(None), context.info, virtual=context.virtual)


def _size(part: str, context: CatalogContext, oid: int, fork: str = "main") -> int | None:
    """Return the size of a relation in bytes, or None if there is no such relation.

    `part` says what to count: "table" for the relation itself, "indexes" for its indexes, or "total" for both.
    """
    context = _untracked(context)
    catalog = context.catalog
    here = context.info.database_id
    named = relation_by_oid(context, oid)
    if named is None:
        return None
    if fork not in _FORKS:
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE,
            "invalid fork name",
            hint='Valid fork names are "main", "fsm", "vm", and "init".',
        )
    found = by_oid(context, oid)
    schema = catalog.schema(named[0], here)
    if fork != "main":
        return 0
    if isinstance(found, TableDesc):
        if part == "indexes":
            return sum(_index_bytes(context, found, index) for index in found.named_indexes)
        return _table_bytes(context, found) if part == "table" else _total_bytes(context, found)
    if part == "indexes":
        return 0
    if isinstance(found, SequenceDesc):
        return len(sequence_key(oid)) + INT8.length
    index = catalog.index(here, named[1], schema.id) if schema is not None else None
    return _index_bytes(context, *index) if index is not None else 0


def _objects_bytes(context: CatalogContext, objects: Iterable[Descriptor]) -> int:
    """Return the size of the objects' descriptors and data."""
    return sum(
        len(encode_descriptor(one)) + (_total_bytes(context, one) if isinstance(one, TableDesc) else 0)
        for one in objects
    )


def _database_size(context: CatalogContext, name: str | int) -> int | None:
    context = _untracked(context)
    catalog = context.catalog
    may = context.info.acl_checker(context.catalog)
    database = database_or_template(catalog, name)
    if database is None:
        if isinstance(name, str):
            raise sql_error(SqlState.INVALID_CATALOG_NAME, f'database "{name}" does not exist')
        return None
    if not may.acts_for(READ_ALL_STATS_ID):
        may.must_have(database, CONNECT)
    return _objects_bytes(context, [database, *catalog.contents(database.id)])


def _tablespace_size(context: CatalogContext, name: str | int) -> int | None:
    context = _untracked(context)
    catalog = context.catalog
    found = name if isinstance(name, str) else _TABLESPACES.get(name)
    if found == "pg_default":
        objects = (found for one in catalog.databases() for found in (one, *catalog.contents(one.id)))
        return _objects_bytes(
            context, [one for one in objects if not (isinstance(one, TableDesc) and tablespace_oid(one))]
        )
    if found == REFERENCE_TABLESPACE:
        return _objects_bytes(context, reference_tables(catalog))
    if found == "pg_global":
        if not context.info.acl_checker(catalog).acts_for(READ_ALL_STATS_ID):
            raise sql_error(SqlState.INSUFFICIENT_PRIVILEGE, "permission denied for tablespace pg_global")
        return _objects_bytes(context, catalog.roles())
    group = find_tablespace(catalog, name) if isinstance(name, str) else catalog.by_id(name)
    if not isinstance(group, TablespaceDesc):
        return None
    if not (may := context.info.acl_checker(catalog)).acts_for(READ_ALL_STATS_ID):
        may.must_have(group, CREATE)
    return _objects_bytes(context, catalog.dependents(group.id))


def size_functions() -> Iterator[CatalogFunction]:
    f = partial(CatalogFunction, volatility="v")
    yield f("pg_relation_size", (REGCLASS, TEXT), INT8, partial(_size, "table"), optional=1)
    yield f("pg_table_size", (REGCLASS,), INT8, partial(_size, "table"))
    yield f("pg_indexes_size", (REGCLASS,), INT8, partial(_size, "indexes"))
    yield f("pg_total_relation_size", (REGCLASS,), INT8, partial(_size, "total"))
    for name, size_of in (("pg_database_size", _database_size), ("pg_tablespace_size", _tablespace_size)):
        yield f(name, (ANY,), INT8, by_name_or_oid(name, size_of))
