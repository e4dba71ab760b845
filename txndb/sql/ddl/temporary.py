"""Temporary schemas. A session that creates temporary tables gets a schema for them, which it searches first.

The tables are ordinary tables. `txndb.sql.session.temporary` drops the schema when the session ends.
"""

from __future__ import annotations

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.binder.scope import must_be_here, target_schema_id
from txndb.sql.catalog.acl.lists import TEMPORARY
from txndb.sql.catalog.descriptors import SchemaDesc
from txndb.sql.catalog.temporary import PREFIX
from txndb.sql.catalog.virtual import SessionInfo
from txndb.sql.ddl.context import DdlContext
from txndb.sql.parse import ast


def own_schema(info: SessionInfo) -> str:
    """Return the name of the session's temporary schema."""
    return f"{PREFIX}{info.backend_pid}_{info.incarnation}"


async def schema_for_table(c: DdlContext, node: ast.CreateTable | ast.CreateTableAs) -> int:
    """Return the id of the schema for a new table, which must be temporary if it has ON COMMIT."""
    is_temporary = node.persistence == "TEMPORARY" or c.info.creates_temporary(c.catalog, node.name.schema)
    if node.on_commit and not is_temporary:
        raise sql_error(SqlState.INVALID_TABLE_DEFINITION, "ON COMMIT can only be used on temporary tables")
    return await schema_for(c, node.name, node.persistence)


async def schema_for(c: DdlContext, name: ast.Name, persistence: str = "PERMANENT") -> int:
    """Return the id of the schema for a new object. The session's temporary schema is created on first use."""
    must_be_here(c.info, name)
    if persistence != "TEMPORARY" and not c.info.creates_temporary(c.catalog, name.schema):
        return target_schema_id(c.catalog, c.info, name)
    if persistence == "UNLOGGED":
        message = "only temporary relations may be created in temporary schemas"
        raise sql_error(SqlState.INVALID_TABLE_DEFINITION, message, position=name.pos)
    if name.schema not in (None, "pg_temp"):
        raise sql_error(
            SqlState.INVALID_TABLE_DEFINITION,
            "cannot create temporary relation in non-temporary schema",
            position=name.pos,
        )
    if not c.acl_checker.has(c.database, TEMPORARY):
        message = f'permission denied to create temporary tables in database "{c.info.database}"'
        raise sql_error(SqlState.INSUFFICIENT_PRIVILEGE, message, position=name.pos)
    schema_name = own_schema(c.info)
    found = c.catalog.schema(schema_name, c.info.database_id)
    if found is None:
        found = SchemaDesc(await c.new_oid(), schema_name, database_id=c.info.database_id)
        c.apply([found])
    if not c.info.temporary:
        c.info.temporary = schema_name
        c.info.search_along(c.info.search_path)
    return found.id
