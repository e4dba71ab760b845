"""GRANT and REVOKE. Every role here may do everything, as a superuser of PostgreSQL: they change nothing."""

from __future__ import annotations

from typing import Any

from txndb.errors import sql_error
from txndb.sql.exec.ddl.find import schema_id_of
from txndb.sql.parse import ast
from txndb.sql.parse.righttree import Grant
from txndb.sql.session.api import Result
from txndb.sql.session.block import Block, reading
from txndb.sql.session.planning.source import Source
from txndb.sql.session.session import Session


async def grant(session: Session, node: Grant, _s: Source, _p: Any, block: Block | None) -> Result:
    """Look whether what is named exists."""
    info = session.context.info
    with reading(session.services, block) as used:
        catalog = await used.noting_catalog()
        for one in () if node.in_schemas else node.names:
            name = one if isinstance(one, ast.Name) else one.name
            if node.kind in ("TABLE", "SEQUENCE"):
                if not catalog.name_taken(info.database_id, schema_id_of(catalog, info, name), name.name):
                    raise sql_error("42P01", f'relation "{name}" does not exist')
            elif node.kind == "SCHEMA" and catalog.schema(name.name, info.database_id) is None:
                raise sql_error("3F000", f'schema "{name}" does not exist')
            elif node.kind == "FUNCTION" and not catalog.overloads(info.database_id, name.name):
                raise sql_error("42883", f'function "{name}" does not exist')
            elif node.kind == "DATABASE" and catalog.database(name.name) is None:
                raise sql_error("3D000", f'database "{name}" does not exist')
        for role in node.roles:
            if role not in ("", "public") and catalog.role(role) is None:
                raise sql_error("42704", f'role "{role}" does not exist')
    return Result("GRANT" if node.gives else "REVOKE")
