"""Dispatch of DDL statements."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

from txndb.errors import FeatureNotSupportedError, SqlError, sql_error
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.exec.ddl import (
    alter,
    create,
    domains,
    drop,
    extensions,
    indexes,
    schemas,
    sequences,
    types,
    views,
)
from txndb.sql.exec.ddl.context import DdlContext, Outcome
from txndb.sql.parse import ast

Handler = Callable[[DdlContext, Any], Awaitable[str]]

_HANDLERS: dict[type, Handler] = {
    ast.CreateTable: create.create_table,
    ast.Reindex: indexes.reindex,
    ast.CreateIndex: indexes.create_index,
    ast.CreateDatabase: create.create_database,
    ast.Drop: drop.drop,
    ast.Truncate: drop.truncate,
    ast.AlterTable: alter.alter_table,
    ast.CreateExtension: extensions.create_extension,
    ast.CreateSchema: schemas.create_schema,
    ast.Rename: schemas.rename,
    ast.Owner: schemas.own,
    ast.Comment: schemas.comment,
    ast.CreateSequence: sequences.create_sequence,
    ast.AlterSequence: sequences.alter_sequence,
    ast.CreateView: views.create_view,
    ast.CreateTableAs: views.create_table_as,
    ast.Refresh: views.refresh,
    ast.CreateEnum: types.create_enum,
    ast.CreateDomain: domains.create_domain,
    ast.AlterEnum: types.alter_enum,
}


def _what(node: ast.Drop | ast.AlterTable | ast.Rename) -> str:
    if isinstance(node, ast.Drop):
        return f"drop {node.kind.lower()} {', '.join(map(str, node.names))}"
    return f"alter {node.kind.lower()} {node.table if isinstance(node, ast.AlterTable) else node.name}"


def _check_views(c: DdlContext, before: Catalog, node: ast.Drop | ast.AlterTable | ast.Rename) -> None:
    """Views that read what was changed must still work, or go by CASCADE."""
    actions = node.actions if isinstance(node, ast.AlterTable) else ()
    cascade = getattr(node, "cascade", False) or any(getattr(action, "cascade", False) for action in actions)
    try:
        views.check_views(c, before, _what(node), cascade=cascade)
    except SqlError as error:
        for action in actions:
            if error.code == "2BP01" and isinstance(action, ast.SetType):
                detail = error.detail
                raise sql_error(
                    "0A000", "cannot alter type of a column used by a view or rule", detail=detail
                ) from None
            if error.code == "2BP01" and isinstance(action, ast.RenameColumn | ast.RenameTable):
                raise FeatureNotSupportedError(
                    "renaming what a view reads is not supported", detail=error.detail, position=action.pos
                ) from None
        raise


async def run_ddl(context: DdlContext, node: ast.Statement) -> Outcome:
    """Run one DDL statement."""
    before = context.catalog
    tag = await _HANDLERS[type(node)](context, node)
    if isinstance(node, ast.Drop | ast.AlterTable | ast.Rename) and context.changed:
        _check_views(context, before, node)
    if gone := context.cascaded:
        context.note(f"drop cascades to {gone[0] if len(gone) == 1 else f'{len(gone)} other objects'}")
    catalog = context.catalog if context.changed else None
    return Outcome(tag, catalog, context.notices, context.garbage, context.unbuilt)
