"""CLUSTER. Rows are always stored in the order of their primary key, so it only marks the index, and moves nothing."""

from __future__ import annotations

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.acl.lists import MAINTAIN
from txndb.sql.catalog.descriptors import IndexDesc, TableDesc, recorded
from txndb.sql.catalog.without_effect import warning
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.lookup import find_table, must_own_named
from txndb.sql.ddl.relations.alter_options import cluster_on, clustering_index
from txndb.sql.parse import ast


async def cluster(c: DdlContext, node: ast.Cluster) -> str:
    if node.table is None:
        for table in c.catalog.tables(c.info.database_id):
            if (index := _marked_index(table)) and c.acl_checker.has(table, MAINTAIN):
                _warn_unless_ordered(c, table, index)
        return "CLUSTER"
    must_own_named(c.catalog, c.info, node.table, or_have=MAINTAIN)
    table = find_table(c.catalog, c.info, node.table)
    index = clustering_index(table, node.index) or _marked_index(table)
    if index is None:
        raise sql_error(
            SqlState.UNDEFINED_OBJECT, f'there is no previously clustered index for table "{table.name}"'
        )
    if not table.strategy and index != _marked_index(table):
        c.apply([await cluster_on(c, table, ast.ClusterOn(index.name))])
    _warn_unless_ordered(c, table, index)
    return "CLUSTER"


def _marked_index(table: TableDesc) -> IndexDesc | None:
    return next((index for index in table.named_indexes if recorded(index).get("indisclustered")), None)


def _warn_unless_ordered(c: DdlContext, table: TableDesc, index: IndexDesc) -> None:
    if index.id != table.primary.id or table.sharding_of(index):
        c.warn(warning("statements", "cluster", f'CLUSTER of "{table.name}" on "{index.name}"'))
