"""Applies a publisher's TRUNCATE."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial

from txndb.exceptions import FeatureNotSupportedError
from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.catalog.replacements import Truncation
from txndb.sql.ddl.drop import truncate_tables
from txndb.sql.ddl.partitioning.attach import foreign_keys_to_ancestors
from txndb.sql.executor.constraints.constraint_queue import run_after_checks
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.routine_runtime import routines_of
from txndb.sql.executor.triggers import Triggers
from txndb.sql.job_types.subscriptions.ownership import as_owner, run_deferred_as_owners
from txndb.sql.job_types.subscriptions.tables import install_new_storage, with_partitions
from txndb.sql.session.blocks.block import Block
from txndb.sql.session.ddl_context import ddl_context
from txndb.sql.session.session import Session


async def apply_truncate(
    session: Session,
    block: Block,
    named: Sequence[TableDesc],
    wanted: Sequence[TableDesc],
    *,
    restart_identity: bool,
) -> None:
    """Empty the tables `wanted`, out of those that the publisher has `named`. This never cascades.

    The others may reference them, because a table that was copied after the TRUNCATE has to keep its rows (rule X22).
    """
    catalog = await block.catalog_use.tracking_catalog()
    tables = {part.id: part for table in wanted for part in with_partitions(catalog, table)}
    named_ids = {part.id for table in named for part in with_partitions(catalog, table)}
    await _fire(session, block, tables.values(), Triggers.begin)
    await run_deferred_as_owners(session, block, tables)  # The publisher had not deferred these (rule X24).
    c = await ddl_context(session, block, "TRUNCATE")
    seen_ids: set[int] = set()
    for table in tables.values():
        for child, _ in foreign_keys_to_ancestors(c, table, seen_ids):
            if child.id not in named_ids and not child.strategy:
                raise FeatureNotSupportedError(
                    "cannot truncate a table referenced in a foreign key constraint",
                    detail=f'Table "{child.name}" references "{table.name}".',
                )
    options = Truncation(cascade=False, restart_identity=restart_identity)
    await truncate_tables(c, list(map(c.current, tables.values())), options)
    install_new_storage(block, c)
    await _fire(session, block, map(c.current, tables.values()), Triggers.end)


async def _fire(
    session: Session, block: Block, tables: Iterable[TableDesc], step: Callable[[Triggers], None]
) -> None:
    async def fire(x: ExecContext, table: TableDesc) -> None:
        step(Triggers(x, table, "TRUNCATE"))
        await run_after_checks(x)

    for table in tables:
        x = session.context.exec_context(block, await block.catalog_use.tracking_catalog(), ())
        with as_owner(session, block, table):
            await routines_of(x.env).entered(x, partial(fire, x, table), [table.id])
