"""SET CONSTRAINTS, which decides when the constraints of this transaction are checked."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Any

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.catalog.inheritance import hierarchy_of
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.virtual import SessionInfo
from txndb.sql.executor.constraints.pending_checks import run_deferred_checks
from txndb.sql.parse import ast
from txndb.sql.session.api import Result
from txndb.sql.session.blocks.block import Block, reading
from txndb.sql.session.planning.source import Source
from txndb.sql.session.session import Session


async def set_constraints(
    session: Session, node: ast.SetConstraints, _s: Source, _p: Sequence[Datum], block: Block | None
) -> Result:
    """Run SET CONSTRAINTS. Constraints that become immediate are checked at once."""
    if block is None:
        session.notice(
            "WARNING",
            SqlState.NO_ACTIVE_SQL_TRANSACTION,
            "SET CONSTRAINTS can only be used in transaction blocks",
        )
    with reading(session.services, block) as used:
        catalog = await used.catalog_use.tracking_catalog()
        found = [
            constraint
            for name in node.names
            for constraint in _find(catalog, session.context.info, name, deferred=node.deferred)
        ]
    if block is not None:
        deferred = block.deferred
        if node.names:
            deferred.said.update(dict.fromkeys(found, node.deferred))
        else:
            deferred.of_all = node.deferred
            deferred.said.clear()
        if not node.deferred and deferred.waiting:
            block.forbid_yield()
            await session.runner.materialize(block)  # triggers may write
            x = session.context.exec_context(block, catalog, ())
            await run_deferred_checks(x, found if node.names else None)
    return Result("SET CONSTRAINTS")


def _find(catalog: Catalog, info: SessionInfo, name: ast.Name, *, deferred: bool) -> list[int]:
    """Return the ids of the deferrable constraints with this name, from the first schema that has any."""
    untracked = catalog.tracking(None)  # later DDL need not abort the transaction
    for schema_name in info.schemas_to_search(catalog, name.schema):
        schema = catalog.schema(schema_name, info.database_id)
        if schema is None:
            if name.schema is not None:
                raise sql_error(SqlState.INVALID_SCHEMA_NAME, f'schema "{name.schema}" does not exist')
            continue
        tables = [
            one for one in untracked.in_schema(info.database_id, schema.id) if isinstance(one, TableDesc)
        ]
        found = [one for table in tables for one in _constraints(table) if one[0] == name.name]
        if deferred and any(not deferral for _, _, deferral in found):
            raise sql_error(SqlState.WRONG_OBJECT_TYPE, f'constraint "{name.name}" is not deferrable')
        if found:
            ids = [one for _, one, deferral in found if deferral]
            owners = [table for table in tables if any(one[0] == name.name for one in _constraints(table))]
            return _with_clones([one for table in owners for one in hierarchy_of(untracked, table)], ids)
    raise sql_error(SqlState.UNDEFINED_OBJECT, f'constraint "{name}" does not exist')


def _with_clones(tables: list[TableDesc], ids: list[int]) -> list[int]:
    """Return the constraint ids `ids`, plus the ids of the copies of those constraints on partitions."""
    stable_ids = {index.id: index.stable_id for table in tables for index in table.indexes}
    clone_ids = defaultdict(list)
    for table in tables:
        parts: tuple[Any, ...] = (*table.indexes, *table.foreign_keys, *table.triggers)
        for part in parts:
            clone_ids[part.parent_id].append(part.id)
    for known in ids:
        ids += clone_ids.pop(stable_ids.get(known) or known, ())
    return list(dict.fromkeys(ids))


def _constraints(table: TableDesc) -> Iterator[tuple[str, int, str]]:
    """Yield (name, id, deferral) for each constraint of a table."""
    for index in (table.primary, *table.indexes):
        if index.constraint:
            yield index.name, index.id, index.deferral
    for key in table.foreign_keys:
        yield key.name, key.id, key.deferral
    for trigger in table.triggers:
        if trigger.constraint:
            yield trigger.name, trigger.id, trigger.deferral
    for check in table.checks:
        yield check.name, 0, ""
