"""EXCLUDE constraints, and the keys WITHOUT OVERLAPS that they implement, in CREATE TABLE and ALTER TABLE."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from txndb.exceptions import FeatureNotSupportedError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.descriptors import IndexDesc, TableDesc, column_type
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.index_data.backfill import each_row
from txndb.sql.ddl.index_data.index_columns import computing_virtual
from txndb.sql.ddl.integrity.foreign_keys import DEFERRALS, add_foreign_key
from txndb.sql.ddl.integrity.not_nulls import set_not_null
from txndb.sql.ddl.lookup import column_of
from txndb.sql.ddl.options import with_storage
from txndb.sql.ddl.relations.create import (
    choose_name,
    constraint_name,
    create_table,
    numbered_apart,
    second_primary_key,
)
from txndb.sql.ddl.relations.indexes import create_index, without_class
from txndb.sql.ddl.relations.repeated_keys import without_repeated_keys
from txndb.sql.executor.codegen import Row
from txndb.sql.executor.exclusion import Exclusion
from txndb.sql.executor.spill.sizes import rows_bytes
from txndb.sql.executor.spill.spool import Spool
from txndb.sql.executor.table import TableCodec
from txndb.sql.parse import ast
from txndb.sql.parse.column_names import output_name
from txndb.sql.types.index_methods import BTREE, GIST, INDEX_METHODS, IndexMethod, Storage


async def create_table_with_exclusions(c: DdlContext, node: ast.CreateTable) -> str:
    """Run CREATE TABLE without its EXCLUDE constraints and temporal keys, then add them to the new table.

    Its temporal foreign keys come last, because they may refer to one of those keys.
    """
    before = c.catalog
    later = [
        one for one in node.constraints if isinstance(one, ast.Exclude) or getattr(one, "has_period", False)
    ]
    others = tuple(one for one in node.constraints if not any(one is other for other in later))
    tag = await create_table(c, replace(node, constraints=others))
    for one in sorted(
        without_repeated_keys(later), key=lambda constraint: isinstance(constraint, ast.ForeignKey)
    ):
        for old, made in c.changes_since(before):
            if isinstance(made, TableDesc) and old is None:
                c.apply([await _add_later(c, made, one)])
    return tag


async def _add_later(c: DdlContext, table: TableDesc, node: ast.Constraint) -> TableDesc:
    if isinstance(node, ast.ForeignKey):
        name = constraint_name(table, node.name, [table.name, *node.columns], "fkey")
        return await add_foreign_key(c, table, node, name, await c.new_oid(), empty=True)
    if isinstance(node, ast.Exclude):
        return await add_exclusion(c, table, node)
    assert isinstance(node, ast.PrimaryKey | ast.Unique)
    return await add_temporal_key(c, table, node)


async def add_temporal_key(c: DdlContext, table: TableDesc, node: ast.PrimaryKey | ast.Unique) -> TableDesc:
    """Return the table with a key WITHOUT OVERLAPS, which is EXCLUDE (a WITH =, …, period WITH &&)."""
    columns = [column_of(table, name) for name in node.columns]
    if column_type(columns[-1]).category != "R":
        message = f'column "{columns[-1].name}" in WITHOUT OVERLAPS is not a range or multirange type'
        raise sql_error(SqlState.DATATYPE_MISMATCH, message, position=node.pos)
    if len(columns) < 2:
        raise sql_error(SqlState.SYNTAX_ERROR, "constraint using WITHOUT OVERLAPS needs at least two columns")
    if isinstance(node, ast.PrimaryKey):
        if table.declared_primary_key is not None:
            raise second_primary_key(table.name, node.pos)
        for name in node.columns:
            table = await set_not_null(c, table, ast.SetNotNull(name, not_null=True, origin="IMPLIED"))
        c.apply([table])
        kind, parts, suffix = "PRIMARY KEY", [table.name], "pkey"
    elif node.nulls_distinct:
        kind, parts, suffix = "UNIQUE", [table.name, *numbered_apart([*node.columns, *node.include])], "key"
    else:
        raise FeatureNotSupportedError(
            "WITHOUT OVERLAPS with NULLS NOT DISTINCT is not supported", position=node.pos
        )
    index = ast.CreateIndex(
        ast.Name(()),
        tuple(ast.IndexElement(ast.ColumnRef((name,))) for name in node.columns),
        method=GIST.name,
        include=node.include,
        storage=node.storage,
    )
    name = node.name or choose_name(c, table.schema_id, parts, suffix, table.constraint_names)
    operators = (*["="] * (len(columns) - 1), "&&")
    return await add_exclusion(
        c, table, ast.Exclude(name, index, operators, node.deferral, pos=node.pos), kind
    )


def _checked_method(node: ast.Exclude) -> IndexMethod:
    """Return the index method of an exclusion constraint. Raise if it cannot enforce the constraint."""
    name = node.index.method
    method = INDEX_METHODS.get(name)
    if method is None or not method.can_exclude:
        raise FeatureNotSupportedError(
            f"exclusion constraints USING {name} are not supported", position=node.pos
        )
    if method.storage is Storage.ORDERED and set(node.operators) != {"="}:
        raise sql_error(
            SqlState.WRONG_OBJECT_TYPE, f"an exclusion constraint USING {name} supports only the = operator"
        )
    return method


async def add_exclusion(
    c: DdlContext, table: TableDesc, node: ast.Exclude, temporal_key: str = ""
) -> TableDesc:
    """Return the table with the exclusion constraint added, after validating its rows."""
    method = _checked_method(node)
    keys = [output_name(one.expr).replace("?column?", "expr") for one in node.index.elements]
    parts = [table.name, *numbered_apart([*keys, *node.index.include])]
    name = node.name or choose_name(c, table.schema_id, parts, "excl", table.constraint_names)
    on = ast.Name((c.catalog.descriptors[table.schema_id].name, table.name))

    def as_constraint(plain: IndexDesc) -> IndexDesc:
        index = replace(
            plain,
            name=constraint_name(table, name, parts, "excl"),
            constraint=True,
            method=method.name,
            operators=node.operators,
            deferral=DEFERRALS[node.deferral],
            temporal_key=temporal_key,
        )
        return with_storage(c, index, node.index.storage)

    ordered = replace(node.index, table=on, name=name, method=BTREE.name, storage=ast.Storage())
    if method.storage is not Storage.ORDERED:
        ordered = replace(
            ordered, elements=tuple(without_class(c, table, one, method) for one in ordered.elements)
        )
    await create_index(c, ordered, as_constraint)
    table = c.current(table)
    await test_exclusions(c, table, table.indexes[-1:])
    return table


async def test_exclusions(c: DdlContext, table: TableDesc, indexes: Iterable[IndexDesc]) -> None:
    """Raise 23P01 if the rows violate an exclusion constraint among `indexes`."""
    for index in indexes:
        if index.operators:
            await _test_exclusion(c, table, index)


async def _test_exclusion(c: DdlContext, table: TableDesc, index: IndexDesc) -> None:
    codec = TableCodec(table)
    exclusion = Exclusion(codec, codec.index_codec(index.id))
    complete = computing_virtual(c, table, [index])
    entries: Spool[list[Row]] = Spool(rows_bytes)

    async def collect(rows: list[Row]) -> None:
        entries.append(exclusion.entries_of(await complete(rows)), c.x.budget)

    await each_row(c, codec, collect)
    async for pair in exclusion.conflicts_among(entries, c.x):
        raise exclusion.violation(pair, c.env)
