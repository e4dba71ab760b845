"""Dispatch of DDL statements."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import nullcontext
from typing import Any

from msgspec.structs import replace

from txndb.errors import sql_error
from txndb.sql.catalog.descriptors import TableDesc, TypeDesc, ViewDesc
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.ddl import (
    create,
    domains,
    drop,
    extensions,
    indexes,
    owners,
    privileges,
    roles,
    schemas,
    sequences,
    types,
    views,
)
from txndb.sql.ddl.acl import grants, owned, policies
from txndb.sql.ddl.aggregates import create_aggregate
from txndb.sql.ddl.alter_views import alter_relation, alter_view
from txndb.sql.ddl.composites import alter_composite, create_composite, keep_fields_in_step
from txndb.sql.ddl.context import DdlContext, Outcome
from txndb.sql.ddl.exclusions import create_table_with_exclusions
from txndb.sql.ddl.legacy import store_changes
from txndb.sql.ddl.lookup import must_own_named
from txndb.sql.ddl.recursion.clones import follow_parents
from txndb.sql.ddl.routines import alter_routine, create_routine, drop_routines
from txndb.sql.ddl.statistics import change_statistics, create_statistics
from txndb.sql.ddl.triggers import alter_trigger, create_trigger, drop_trigger
from txndb.sql.parse import ast
from txndb.sql.parse.acltree import (
    AlterRole,
    ChangeOwned,
    CreateRole,
    DefaultPrivileges,
    DropRole,
    Grant,
    GrantRole,
    Policy,
)
from txndb.sql.parse.objecttree import ChangeStatistics, CreateStatistics
from txndb.sql.parse.routinetree import (
    AlterComposite,
    AlterDomain,
    AlterRoutine,
    AlterTrigger,
    AlterView,
    CreateAggregate,
    CreateComposite,
    CreateRoutine,
    CreateTrigger,
    DropRoutine,
    DropTrigger,
)

Handler = Callable[[DdlContext, Any], Awaitable[str]]

_HANDLERS: dict[type, Handler] = {
    ast.CreateTable: create_table_with_exclusions,
    CreateAggregate: create_aggregate,
    CreateStatistics: create_statistics,
    ChangeStatistics: change_statistics,
    ast.Reindex: indexes.reindex,
    ast.CreateIndex: indexes.create_index,
    ast.CreateDatabase: create.create_database,
    ast.Drop: drop.drop,
    ast.Truncate: drop.truncate,
    ast.AlterTable: alter_relation,
    AlterView: alter_view,
    AlterDomain: domains.alter_domain,
    CreateComposite: create_composite,
    AlterComposite: alter_composite,
    CreateRoutine: create_routine,
    AlterRoutine: alter_routine,
    DropRoutine: drop_routines,
    CreateTrigger: create_trigger,
    AlterTrigger: alter_trigger,
    DropTrigger: drop_trigger,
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
    CreateRole: roles.create_role,
    AlterRole: roles.alter_role,
    DropRole: roles.drop_role,
    GrantRole: roles.grant_role,
    Grant: grants.grant,
    DefaultPrivileges: grants.default_privileges,
    ChangeOwned: owned.change_owned,
    Policy: policies.change_policy,
}


async def _consequences(c: DdlContext, before: Catalog, node: ast.Statement) -> None:
    """Bring the objects that follow the changed ones up to date."""
    for _, made in c.catalog.changes_since(before):
        if isinstance(made, TableDesc | ViewDesc | TypeDesc):
            place = (made.database_id, made.name, made.schema_id)
            if (type_ := c.catalog.type(*place)) and c.catalog.relation(*place):
                if type_.composite:
                    raise sql_error("42P07", f'relation "{made.name}" already exists')
                raise sql_error("42710", f'type "{made.name}" already exists')
    cascade = any(getattr(part, "cascade", False) for part in (node, *getattr(node, "actions", ())))
    keep_fields_in_step(c, before)
    owners.follow_owners(c, before)
    await follow_parents(c, before, node, cascade=cascade)
    store_changes(c, before)


async def _fill_schema(c: DdlContext, schema: str, elements: Sequence[Any]) -> None:
    """What CREATE SCHEMA makes in it, kind by kind, with the schema first in the search path."""
    info = c.info
    turns: dict[type, int] = {ast.CreateSequence: 0, ast.CreateView: 2, ast.CreateIndex: 3}
    first = info.search_path[:1] == (info.temporary,)
    c.info = replace(info, search_path=(*info.search_path[:first], schema, *info.search_path[first:]))
    for node in sorted(elements, key=lambda one: turns.get(type(one), 1)):
        field = "table" if isinstance(node, ast.CreateIndex) else "name"
        name = getattr(node, field)
        if name.schema not in (None, schema):
            raise sql_error("42P15", f'"{name}" is not in the schema that is being created')
        await run_ddl(c, replace(node, **{field: replace(name, parts=(schema, name.name))}))
    c.info = info


def _maintained(c: DdlContext, node: ast.Statement) -> object:
    """The table whose kept expressions the statement evaluates for its owner."""
    if isinstance(node, ast.CreateIndex | ast.Reindex | ast.Refresh):
        return must_own_named(
            c.catalog, c.info, node.table if isinstance(node, ast.CreateIndex) else node.name
        )
    return None


async def run_ddl(context: DdlContext, node: ast.Statement) -> Outcome:
    """Run one DDL statement."""
    before = context.catalog
    node = schemas.for_its_kind(context, node)
    privileges.must_be_allowed(context, node)
    table = _maintained(context, node)
    with context.maintaining(table) if isinstance(table, TableDesc) else nullcontext():
        tag = await _HANDLERS[type(node)](context, node)
        if context.changed:
            privileges.must_allow_results(context, before)
            await _consequences(context, before, node)
    if isinstance(node, ast.CreateSchema) and node.elements:
        owner = roles.find_role(context, node.role or "")
        with context.info.identity.acting_as(context.catalog, owner.id):
            await _fill_schema(context, node.name or owner.name, node.elements)
    if gone := context.cascaded:
        context.note(f"drop cascades to {gone[0] if len(gone) == 1 else f'{len(gone)} other objects'}")
    catalog = context.catalog if context.changed else None
    return Outcome(tag, catalog, context.notices, context.garbage, context.unbuilt)
