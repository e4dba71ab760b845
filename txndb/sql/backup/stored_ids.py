"""Renumbers the ids that rows hold, after RESTORE or CREATE DATABASE has given their objects new ids.

Such ids are the values of `regclass` and the similar types, also inside arrays and composite values, and the roles of
large objects. An enum's values are no ids. The rows were copied unchanged, and are rewritten here, in the transaction
that creates the objects, because only then are all new ids certain.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from msgspec.structs import replace

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.backup.in_database import attempt_in_database
from txndb.sql.backup.selection import Selection
from txndb.sql.catalog.definitions import renumbered_oid
from txndb.sql.catalog.descriptors import (
    FIRST_USER_ID,
    ColumnDesc,
    IndexDesc,
    TableDesc,
)
from txndb.sql.catalog.large_objects import LargeObjectStore
from txndb.sql.catalog.oids import oid_of
from txndb.sql.catalog.renumber import holds_object_ids, renumbered
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.index_data.backfill import rewrite_table
from txndb.sql.ddl.objects.collations import record_collation_versions
from txndb.sql.ddl.relations.indexes import rebuild_indexes
from txndb.sql.executor.composites import of_elements
from txndb.sql.executor.routine_runtime import routines_of
from txndb.sql.executor.table import Row, TableCodec
from txndb.sql.executor.writes.writer import read_index_values
from txndb.sql.types.collations import built_in_by_oid
from txndb.sql.types.core import REGCOLLATION, REGTYPE, USER_TYPES, type_by_oid, type_owner
from txndb.txn.api import Lock, Txn

NO_OBJECT: Final = 1 << 31
"""This bit is set in a restored value whose object was not restored, so that it never names another object."""


def _large_object_stores(selection: Selection, ids: Mapping[int, int]) -> list[LargeObjectStore]:
    return [
        LargeObjectStore(renumbered(database, lambda old: ids.get(old, old)))
        for database in selection.with_large_objects
    ]


async def large_object_roles(txn: Txn, selection: Selection, ids: Mapping[int, int]) -> list[int]:
    """Return the old ids of the roles that the copied large objects name."""
    role_ids: set[int] = set()
    for store in _large_object_stores(selection, ids):
        async for batch in store.objects(txn):
            role_ids.update(*(large_object.role_ids for large_object in batch))
    return sorted(role_ids)


async def renumber_large_objects(txn: Txn, selection: Selection, ids: Mapping[int, int]) -> None:
    """Give the copied large objects the new ids of their roles."""
    changed = {role.id for role in selection.source.roles() if ids.get(role.id, role.id) != role.id}
    for store in _large_object_stores(selection, ids) if changed else ():
        async for large_object in store.naming_roles(txn, changed):
            store.put(txn, renumbered(large_object, lambda old: ids.get(old, old)))


class _Values:
    """Maps the values of the types that name objects."""

    def __init__(self, selection: Selection, ids: Mapping[int, int]) -> None:
        self._selection = selection
        self._ids = ids

    def _new_id(self, old_id: int) -> int:
        return self._ids.get(old_id) or self._selection.id_of_unselected(old_id)

    def _of_object(self, oid: int) -> int:
        return oid if oid < FIRST_USER_ID else oid_of(self._new_id(oid)) or oid | NO_OBJECT

    def _of_type(self, oid: int) -> int:
        if oid < USER_TYPES:
            return oid
        return renumbered_oid(oid, self._new_id) if self._new_id(type_owner(oid)) else oid | NO_OBJECT

    def _of_collation(self, oid: int) -> int:
        return oid if oid in built_in_by_oid() else self._of_object(oid)

    def _of_column(self, column: ColumnDesc) -> Callable[[Datum], Datum]:
        type_ = type_by_oid(column.type_oid)
        by_type = {REGTYPE.oid: self._of_type, REGCOLLATION.oid: self._of_collation}
        convert: Callable[[Datum], Datum] = by_type.get(type_.element or type_.oid, self._of_object)
        if column.fields:
            convert = self.of_tuple(dict(enumerate(column.fields)))
        return partial(of_elements, convert) if type_.element else convert

    def of_tuple(self, columns: Mapping[int, ColumnDesc]) -> Callable[[Row], Row]:
        """Return the function that maps a row or a composite value, which has these columns by position."""
        converters = [
            (at, self._of_column(column)) for at, column in columns.items() if holds_object_ids(column)
        ]

        def convert_all(row: Row) -> Row:
            cells = list(row)
            for at, convert in converters:
                if cells[at] is not None:
                    cells[at] = convert(cells[at])
            return type(row)(cells)

        return convert_all


async def renumber_columns(c: DdlContext, selection: Selection, ids: Mapping[int, int]) -> None:
    """Rewrite the new tables that have columns of a type such as `regclass`."""
    before = c.catalog
    rewrites: list[tuple[TableDesc, TableDesc]] = []
    index_ids: dict[int, int] = {}
    for old_id in selection.made:
        table = c.catalog.descriptors.get(ids[old_id])
        if isinstance(table, TableDesc) and not table.strategy and any(map(holds_object_ids, table.columns)):
            rewritten = await c.with_new_index_ids(table)
            rewrites.append((table, rewritten))
            pairs = zip(table.all_indexes, rewritten.all_indexes, strict=True)
            index_ids |= {first.id: final.oid for first, final in pairs}
    if rewrites:
        values = _Values(selection, {old_id: index_ids.get(new_id, new_id) for old_id, new_id in ids.items()})
        for table, rewritten in rewrites:
            await _rewrite(c, table, rewritten, values)
        # A user's function may read any of the tables, so it runs when all of them have their final rows.
        for _, rewritten in rewrites:
            for index in _outdated_indexes(rewritten):
                await _rebuild(
                    c,
                    c.current(rewritten),
                    index.name,
                    may_fail=not index.unique or selection.skips_failed_indexes,
                )
        record_collation_versions(c, before)


async def _rewrite(c: DdlContext, table: TableDesc, rewritten: TableDesc, values: _Values) -> None:
    """Renumber a table's rows. Its outdated indexes are left empty and invalid."""
    codec = TableCodec(table)
    convert = values.of_tuple({column.position: column for column in table.columns})

    async def change(rows: list[Row]) -> list[Row]:
        return list(map(convert, await read_index_values(codec, c.txn, rows, Lock.SHARED)))

    for index in _outdated_indexes(rewritten):
        rewritten = rewritten.with_index(replace(index, valid=False))
    await rewrite_table(c, table, rewritten, change, computed=())
    c.apply([rewritten])


def _outdated_indexes(table: TableDesc) -> list[IndexDesc]:
    """Return the indexes whose expressions must be evaluated again, because they read a column that is renumbered."""
    outdated = {
        column.position
        for column in table.columns
        if column.hidden
        and column.generated
        and any(holds_object_ids(table.column_at(position)) for position in column.generated.own_columns)
    }
    return [index for index in table.indexes if index.valid and not outdated.isdisjoint(index.inputs)]


async def _rebuild(c: DdlContext, table: TableDesc, name: str, *, may_fail: bool) -> None:
    """Build an index in its table's database. If it `may_fail`, it then stays invalid, because the rows matter more."""
    chosen = [index for index in table.indexes if index.name == name]
    build = partial(rebuild_indexes, c, table, chosen)
    if error := await attempt_in_database(c, table.database_id, build, lambda _: True):
        database = c.catalog.descriptors[table.database_id]
        if not may_fail:  # An invalid unique index would admit duplicates.
            raise sql_error(
                error.code,
                f'unique index "{name}" of database "{database.name}" could not be rebuilt: {error.message}',
                hint="Remove the cause. RESTORE … WITH skip_failed_indexes leaves the index invalid instead.",
            )
        message = f'index "{name}" of database "{database.name}" could not be rebuilt, and is invalid'
        hint = "Remove the cause, and run REINDEX."
        warning = sql_error(SqlState.WARNING, message, detail=error.message, hint=hint)
        routines_of(c.env).call_stack.notice("WARNING", warning)
