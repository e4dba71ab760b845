"""CREATE and DROP EXTENSION. A database only records its extensions, because their functions are built in."""

from __future__ import annotations

import msgspec
from msgspec.structs import replace

from txndb.errors import FeatureNotSupportedError, sql_error
from txndb.sql.catalog.descriptors import EXTENSIONS, PLPGSQL
from txndb.sql.ddl.context import DdlContext
from txndb.sql.parse import ast
from txndb.versions import Since


async def create_extension(c: DdlContext, node: ast.CreateExtension) -> str:
    if node.name not in (*EXTENSIONS, PLPGSQL):
        raise FeatureNotSupportedError(
            f'extension "{node.name}" is not available',
            hint=f"There are {', '.join(EXTENSIONS)}.",
        )
    database = c.database
    if node.name in (*database.extensions, PLPGSQL):
        if not node.if_not_exists:
            raise sql_error("42710", f'extension "{node.name}" already exists')
        c.note(f'extension "{node.name}" already exists, skipping', "42710")
        return "CREATE EXTENSION"
    c.needs("extensions", node.pos)
    c.apply([msgspec.structs.replace(database, extensions=(*database.extensions, node.name))])
    return "CREATE EXTENSION"


def drop_extensions(c: DdlContext, node: ast.Drop) -> str:
    database = c.database
    left = list(database.extensions)
    for name in node.names:
        if name.name == PLPGSQL:
            raise FeatureNotSupportedError("the extension plpgsql cannot be dropped", position=name.pos)
        if name.name in left:
            left.remove(name.name)
        elif node.if_exists:
            c.note(f'extension "{name.name}" does not exist, skipping')
        else:
            raise sql_error("42704", f'extension "{name.name}" does not exist')
    if len(left) < len(database.extensions):
        comments = tuple(one for one in database.extension_comments if one[0] in (*left, PLPGSQL))
        c.apply([replace(database, extensions=tuple(left), extension_comments=comments)])
    return "DROP EXTENSION"


def comment_extension(c: DdlContext, name: str, text: str) -> None:
    if name not in (*c.database.extensions, PLPGSQL):
        raise sql_error("42704", f'extension "{name}" does not exist')
    if c.kv.version_in_use < Since.DATABASE_DETAILS:
        c.warn("comments on extensions are not stored before all members of the cluster run this release")
    else:
        comments = dict(c.database.extension_comments) | {name: text}
        c.apply([replace(c.database, extension_comments=tuple(one for one in comments.items() if one[1]))])
