"""EXCLUDE constraints in CREATE TABLE and ALTER TABLE."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from txndb.errors import FeatureNotSupportedError, sql_error
from txndb.errors.sqlstate import SqlState
from txndb.sql.catalog.descriptors import IndexDesc, TableDesc
from txndb.sql.ddl.backfill import each_row
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.create import choose_name, constraint_name, create_table
from txndb.sql.ddl.foreign_keys import DEFERRALS
from txndb.sql.ddl.index_columns import computing_virtual
from txndb.sql.ddl.indexes import create_index
from txndb.sql.ddl.options import with_storage
from txndb.sql.executor.codegen import Row
from txndb.sql.executor.exclusion import Exclusion
from txndb.sql.executor.table import TableCodec
from txndb.sql.parse import ast
from txndb.sql.parse.column_names import output_name


async def create_table_with_exclusions(c: DdlContext, node: ast.CreateTable) -> str:
    """Run CREATE TABLE without its EXCLUDE constraints, then add them to the new table."""
    before = c.catalog
    others = tuple(one for one in node.constraints if not isinstance(one, ast.Exclude))
    tag = await create_table(c, replace(node, constraints=others))
    for one in node.constraints:
        if isinstance(one, ast.Exclude):
            for old, made in c.catalog.changes_since(before):
                if isinstance(made, TableDesc) and old is None:
                    c.apply([await add_exclusion(c, made, one)])
    return tag


async def add_exclusion(c: DdlContext, table: TableDesc, node: ast.Exclude) -> TableDesc:
    """Return the table with the exclusion constraint added, after validating its rows."""
    c.needs("exclusion constraints", node.pos)
    method = node.index.method
    if table.strategy or method not in ("btree", "hash", "gist"):
        where = "on partitioned tables" if table.strategy else f"USING {method}"
        raise FeatureNotSupportedError(f"exclusion constraints {where} are not supported", position=node.pos)
    if method != "gist" and set(node.operators) != {"="}:
        raise sql_error(
            SqlState.WRONG_OBJECT_TYPE, f"an exclusion constraint USING {method} supports only the = operator"
        )
    parts = [table.name, *(output_name(one.expr).replace("?column?", "expr") for one in node.index.elements)]
    name = node.name or choose_name(c, table.schema_id, parts, "excl", table.constraint_names)
    on = ast.Name((c.catalog.descriptors[table.schema_id].name, table.name))
    await create_index(c, replace(node.index, table=on, name=name, method="btree", storage=ast.Storage()))
    table = c.current(table)
    index = replace(
        table.indexes[-1],
        name=constraint_name(table, name, parts, "excl"),
        constraint=True,
        method=method,
        operators=node.operators,
        deferral=DEFERRALS[node.deferral],
    )
    table = table.with_index(with_storage(c, index, node.index.storage))
    await test_exclusions(c, table, [index])
    return table


async def test_exclusions(c: DdlContext, table: TableDesc, indexes: Iterable[IndexDesc]) -> None:
    """Raise 23P01 if the rows violate an exclusion constraint among `indexes`."""
    exclusions = [index for index in indexes if index.operators]
    if not exclusions:
        return
    codec = TableCodec(table)
    complete = computing_virtual(c, table, exclusions)
    batches = []

    async def collect(rows: list[Row]) -> None:
        batches.append(await complete(rows))

    await each_row(c, codec, collect)
    for index in exclusions:
        await Exclusion(codec, codec.index_codec(index.id)).check_table(batches, c.x)
