"""CREATE and DROP EXTENSION: a database remembers which were asked for; their functions are built in."""

from __future__ import annotations

import msgspec

from txndb.errors import FeatureNotSupportedError, sql_error
from txndb.sql.catalog.descriptors import EXTENSIONS, DatabaseDesc
from txndb.sql.ddl.context import DdlContext
from txndb.sql.parse import ast


def _database(c: DdlContext) -> DatabaseDesc:
    found = c.catalog.by_id(c.info.database_id)
    assert isinstance(found, DatabaseDesc)
    return found


async def create_extension(c: DdlContext, node: ast.CreateExtension) -> str:
    """CREATE EXTENSION."""
    if node.name not in EXTENSIONS:
        raise FeatureNotSupportedError(
            f'extension "{node.name}" is not available',
            hint=f"There are {', '.join(EXTENSIONS)}.",
        )
    database = _database(c)
    if node.name in database.extensions:
        if not node.if_not_exists:
            raise sql_error("42710", f'extension "{node.name}" already exists')
        c.note(f'extension "{node.name}" already exists, skipping', "42710")
        return "CREATE EXTENSION"
    c.needs("extensions", node.pos)
    c.apply([msgspec.structs.replace(database, extensions=(*database.extensions, node.name))])
    return "CREATE EXTENSION"


def drop_extensions(c: DdlContext, node: ast.Drop) -> str:
    """DROP EXTENSION."""
    database = _database(c)
    left = list(database.extensions)
    for name in node.names:
        if name.name in left:
            left.remove(name.name)
        elif node.if_exists:
            c.note(f'extension "{name.name}" does not exist, skipping')
        else:
            raise sql_error("42704", f'extension "{name.name}" does not exist')
    if len(left) < len(database.extensions):
        c.apply([msgspec.structs.replace(database, extensions=tuple(left))])
    return "DROP EXTENSION"
