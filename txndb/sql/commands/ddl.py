"""Runs DDL in the session's transaction, or in one of its own that is retried after conflicts. Also runs SPLIT AT."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from functools import partial

from msgspec.structs import replace

from txndb.encoding.keys import POLICY
from txndb.exceptions import FeatureNotSupportedError
from txndb.memory.budget import MemoryKind
from txndb.primitives.datum import Datum
from txndb.sql.backup import template
from txndb.sql.catalog.buckets import bucket_starts
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.store import descriptor_bytes
from txndb.sql.catalog.unpublished_rows import unpublished_by
from txndb.sql.commands.prepare import bind_arguments, prepared_query
from txndb.sql.ddl.context import DdlContext, DdlOutcome
from txndb.sql.ddl.dispatch import STATEMENTS, run_ddl
from txndb.sql.ddl.objects.database_users import wait_for_disconnects
from txndb.sql.ddl.placement.spans import find_index, split_keys
from txndb.sql.ddl.relations.indexes import tables_to_reindex
from txndb.sql.executor.constraints.constraint_queue import run_after_checks
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.routine_runtime import routines_of
from txndb.sql.job_types import concurrent_index
from txndb.sql.job_types.job_runner import attending, new_record, owner_of, run_or_follow, store_job
from txndb.sql.jobs.records import JobType
from txndb.sql.parse import ast
from txndb.sql.parse.ast.kinds import ObjectKind
from txndb.sql.routines.ddl import before_truncate, run_with_functions
from txndb.sql.session.api import Result
from txndb.sql.session.blocks.block import Block, reading
from txndb.sql.session.blocks.block_state import ReadMode
from txndb.sql.session.blocks.migrations import discarded_tables, lock_discarded_rows
from txndb.sql.session.ddl_attempts import DdlAttempt, run_in_turn
from txndb.sql.session.ddl_context import ddl_context
from txndb.sql.session.monitoring.audit import audit_line
from txndb.sql.session.planning.source import Source
from txndb.sql.session.running.past_rows import PastRows, historical_query
from txndb.sql.session.session import Session
from txndb.sql.session.shared.redaction import whole_for_log
from txndb.sql.statistics.summary import Changes


async def run_ddl_statement(
    session: Session, node: ast.Statement, source: Source, params: Sequence[Datum], block: Block | None
) -> Result:
    """Run a CREATE, DROP, ALTER or TRUNCATE statement."""
    if isinstance(node, ast.CreateTableAs) and isinstance(node.query, ast.Execute):
        prepared, params = await bind_arguments(session, node.query, block)
        node = replace(node, query=prepared_query(session, prepared))
        source = replace(source, param_types=prepared.param_types, variables=None)
    if isinstance(node, ast.Reindex) and node.is_for_many_tables and not node.table_id:
        return await _reindex_each_table(session, node, source)
    if isinstance(node, ast.Drop) and node.kind == ObjectKind.DATABASE and not node.force:
        await _wait_for_disconnects(session, node)
    if block is not None:
        return await _ddl_in_block(session, node, source, block, params)
    # An older transaction that uses a changed object may wound the DDL each time it renews its lease. All those
    # retries together count as one lock wait.
    wait_us = session.context.lock_wait_us
    if isinstance(node, ast.CreateIndex | ast.Reindex) and node.concurrently:
        return await _build_as_job(session, node, source, wait_us)
    outcome = await session.transactions.autocommit(
        lambda own: ddl_in(session, node, source, own, params), lock_wait_us=wait_us
    )
    return Result(outcome.tag)


async def _wait_for_disconnects(session: Session, node: ast.Drop) -> None:
    """Wait before the transaction of DROP DATABASE begins. Inside it, the sessions' DDL would restart it forever."""
    info = session.context.info
    async with session.context.using_newest_catalog(None) as catalog:
        checker = info.acl_checker(catalog)
        databases = filter(None, (catalog.database(name.name) for name in node.names))
        # The statement refuses the others at once.
        droppable = [one for one in databases if checker.owns(one) and one.id != info.database_id]
    for database in droppable:
        await wait_for_disconnects(info, database)


async def _reindex_each_table(session: Session, node: ast.Reindex, source: Source) -> Result:
    """Run REINDEX SCHEMA or DATABASE. As in PostgreSQL, each table has its own transaction."""

    async def list_tables(block: Block) -> list[int]:
        return tables_to_reindex(await ddl_context(session, block, "REINDEX"), node)

    for table_id in await session.transactions.autocommit(list_tables):
        await run_ddl_statement(session, replace(node, table_id=table_id), source, (), None)
    return Result("REINDEX")


async def _ddl_in_block(
    session: Session, node: ast.Statement, source: Source, block: Block, params: Sequence[Datum]
) -> Result:
    """Run a DDL statement inside an open transaction.

    Where reads take no locks, TRUNCATE, DROP and RENAME also lock the table's rows (see `lock_discarded_rows`).
    """
    read_mode = block.state.read_mode
    steps = node.actions if isinstance(node, ast.AlterTable) else (node,)
    discards_rows = read_mode is not ReadMode.SERIALIZABLE and any(
        isinstance(step, ast.Truncate | ast.Drop | ast.Rename | ast.RenameTable) for step in steps
    )
    catalog_use = block.catalog_use
    outcome = await ddl_in(session, node, source, block, params)
    before = outcome.before
    if outcome.catalog is not None:
        assert catalog_use.base is not None and catalog_use.catalog is not None
        discarded = discarded_tables(before, outcome.catalog) if discards_rows else []
        locks = catalog_use.schema_locks()
        locks.excludes_writers = True
        keys = locks.missing_keys(catalog_use.base, catalog_use.catalog, [table.id for table in discarded])
        await locks.shut_out(keys, catalog_use.lock_wait_us)
        await locks.extend_precautions(catalog_use.base, catalog_use.catalog, catalog_use.lock_wait_us)
        if discards_rows:
            await lock_discarded_rows(block.write_txn(outcome.tag), discarded)
        elif catalog_use.hidden_indexes is not None and not isinstance(node, ast.Refresh):
            # REFRESH is exempt, because it reads the snapshot.
            await catalog_use.hidden_indexes.after_own_build(before, outcome.catalog)
            catalog_use.mark_newer_facts()
    return Result(outcome.tag)


async def _build_as_job(session: Session, node: ast.Statement, source: Source, wait_us: int) -> Result:
    """Run CREATE INDEX or REINDEX CONCURRENTLY. The job is stored in the transaction that adds the invalid index."""
    services = session.services
    record = await new_record(
        services, JobType.SCHEMA_CHANGE, await whole_for_log(source.text), owner_of(session)
    )
    claim = services.jobs.claim(record)

    async def define(block: Block) -> DdlOutcome:
        outcome = await ddl_in(session, node, source, block)
        if outcome.unbuilt:
            store_job(
                block.write_txn(outcome.tag), record, concurrent_index.IndexBuildDetails(outcome.unbuilt)
            )
        return outcome

    async with attending(session, claim):
        outcome = await session.transactions.autocommit(define, lock_wait_us=wait_us)
        if outcome.unbuilt:
            details = concurrent_index.IndexBuildDetails(outcome.unbuilt)
            await run_or_follow(
                session, claim, partial(concurrent_index.build_indexes, session, claim, details, wait_us)
            )
    return Result(outcome.tag)


async def ddl_in(
    session: Session,
    node: ast.Statement,
    source: Source,
    block: Block,
    params: Sequence[Datum] = (),
    perform: Callable[[DdlContext, ast.Statement], Awaitable[DdlOutcome]] | None = None,
) -> DdlOutcome:
    """Run a DDL statement in a transaction. `perform` does the work of one that `ddl.dispatch` does not know."""
    tag = "DDL" if perform else STATEMENTS[type(node)].name
    if isinstance(node, ast.CreateDatabase):  # A long copy must not depend on the session's kind of snapshot.
        block.set_isolation("serializable", has_snapshot_isolation=False)
    block.write_txn(tag)
    catalog_use = block.catalog_use
    await catalog_use.catch_up()
    if isinstance(node, ast.CreateTableAs) and historical_query(node):
        if routines_of(session.env).call_stack.places:
            raise FeatureNotSupportedError("AS OF SYSTEM TIME is not supported in a function")
        past_rows = PastRows(session.transactions, block, node, source.param_types)
        async with past_rows.read(params, executes=node.with_data) as query:
            return await ddl_in(session, replace(node, query=query), source, block, params)

    async def run(attempt: DdlAttempt) -> tuple[DdlContext, DdlOutcome, ExecContext | None]:
        context = partial(ddl_context, session, block, tag, attempt)
        c = await context()
        if not isinstance(node, ast.CreateDatabase):
            session.context.check_database(c.catalog)
        fired = None
        if (params or source.variables is not None) and isinstance(node, ast.CreateTableAs):
            c.variables = source.variables
            c.param_types = source.param_types
            c.x.params = params
        if c.catalog.has_functions and isinstance(node, ast.Truncate):
            fired = await before_truncate(c, node)
            c = await context()
        outcome = await (perform or (run_with_functions if c.catalog.has_functions else run_ddl))(c, node)
        await attempt.settle(c.catalog)
        return c, outcome, fired

    c, outcome, fired = await run_in_turn(
        session.transactions,
        block,
        run,
        always_queues=_creates_index(node),
        copies_rows=isinstance(node, ast.Refresh | ast.CreateTableAs),
    )
    if c.unfilled is not None:
        ids = await template.copy_template(
            c, *c.unfilled, session.services.sequences, session.services.statistics.cache
        )
        (policy,) = await c.unfilled[0].view.get([POLICY])
        block.policy_changes += (session.services.admin.control.restored_zones(policy, ids),)
        outcome.catalog = c.catalog
    for notice in outcome.notices:
        session.notice(notice.severity, notice.sqlstate, notice.message, detail=notice.detail)
    if outcome.catalog is not None:
        assert catalog_use.catalog is not None
        catalog = outcome.catalog
        if (
            catalog.version != catalog_use.catalog.version
        ):  # A function that it called has moved to a newer version.
            catalog = catalog.rebased(outcome.before, catalog_use.catalog)
        if written_ids := {table_id for table_id, event in block.table_events if isinstance(event, Changes)}:
            block.unpublished += tuple(unpublished_by(catalog_use.catalog, catalog, sorted(written_ids)))
        session.services.disk_reserve.check(c, node, catalog_use.catalog, catalog)
        _count_definitions(session, block, catalog)
        if isinstance(node, ast.CreateTable | ast.CreateTableAs) and c.info.temporary:
            session.temporary.note_creation(node, outcome.before, catalog.tracking(None))
            if session.temporary.on_commit:
                session.transactions.before_commit = session.temporary.before_commit
        catalog_use.set_catalog(catalog, has_settled=True)
    if outcome.catalog is not None or c.has_changed_large_objects:
        block.audited += (await audit_line(session.context, source.text),)
    if fired is not None:
        await run_after_checks(fired)
    return outcome


def _creates_index(node: ast.Statement) -> bool:
    """Bulk loaders create the indexes of one table at once, and expect them to queue at any isolation level."""
    return isinstance(node, ast.CreateIndex) or any(
        isinstance(action, ast.AddConstraint)
        and isinstance(action.constraint, ast.PrimaryKey | ast.Unique | ast.Exclude)
        for action in (node.actions if isinstance(node, ast.AlterTable) else ())
    )


def _count_definitions(session: Session, block: Block, catalog: Catalog) -> None:
    """Count the descriptors that a statement has made until its transaction ends. Raises 53200."""
    catalog_use = block.catalog_use
    assert catalog_use.base is not None and catalog_use.catalog is not None
    if catalog_use.definitions is None:
        catalog_use.definitions = session.holdings.charge(MemoryKind.DEFINITIONS)
    before = catalog_use.catalog.descriptors
    growth = 0
    for object_id in catalog.descriptors.differing_keys(before):
        growth += descriptor_bytes(catalog.descriptors.get(object_id))
        was = before.get(object_id)
        if not block.savepoints and was is not catalog_use.base.descriptors.get(object_id):
            growth -= descriptor_bytes(was)
    catalog_use.definitions.resize(max(0, catalog_use.definitions.bytes + growth))


def splits(node: ast.Statement) -> list[ast.SplitAt]:
    return [a for a in node.actions if isinstance(a, ast.SplitAt)] if isinstance(node, ast.AlterTable) else []


async def alter(
    session: Session, node: ast.AlterTable, source: Source, p: Sequence[Datum], block: Block | None
) -> Result:
    """Run ALTER TABLE or ALTER INDEX. SPLIT AT splits ranges and changes no descriptor."""
    if not splits(node):
        return await run_ddl_statement(session, node, source, p, block)
    if len(splits(node)) != len(node.actions):
        raise FeatureNotSupportedError("SPLIT AT cannot be combined with other actions", position=node.pos)
    with reading(session.services, block) as used:
        catalog = await used.catalog_use.tracking_catalog()
        x = session.context.exec_context(used, catalog, p)
        keys = split_keys(catalog, session.context.info, session.services.virtual, node, x)
        table, index = find_index(catalog, session.context.info, node.table, node.kind)
    admin = session.services.admin
    if splits(node)[0].undo:
        keys = keys or [
            one.start
            for start, end in table.location_of(index).spans
            for one in await admin.ranges(start, end)
            if one.start >= start
        ]
        await admin.control.unsplit(sorted(set(keys).difference(bucket_starts(catalog, table))))
    else:
        for key in keys:
            await admin.split(key)
    return Result("ALTER TABLE" if node.kind == ObjectKind.TABLE else "ALTER INDEX")
