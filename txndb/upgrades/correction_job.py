"""The job that gives outdated indexes, checks and routines their corrected meaning (`txndb.upgrades.outdated`).

Invariants:
1. A definition changes in the transaction that rebuilds its index or tests its rows, and a routine in the one that does
   so for all its users. Stored values therefore agree with their definitions at every moment.
2. The job needs no checkpoint, because each run surveys the catalog for what is left.
3. If a definition cannot be corrected, as when a unique index would hold duplicates, it stays as it is. The job
   corrects the others, and then fails with that error.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from typing import Final

import msgspec
from msgspec.structs import replace

from txndb.exceptions import LockTimeoutError, SqlError, TxndbError
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.backup.in_database import run_in_database
from txndb.sql.bridge import bridged
from txndb.sql.catalog.descriptors import (
    ROOT_ROLE_ID,
    CheckDesc,
    FunctionDesc,
    IndexDesc,
    TableDesc,
    TypeDesc,
)
from txndb.sql.catalog.inheritance import storage_tables_of
from txndb.sql.catalog.routine_calls import RoutineCalls
from txndb.sql.commands.ddl import ddl_in
from txndb.sql.ddl.context import DdlContext, DdlOutcome
from txndb.sql.ddl.derived_types.domains import tables_that_use, test_values
from txndb.sql.ddl.objects.collations import record_collation_versions
from txndb.sql.ddl.relations.constraints import test_check
from txndb.sql.ddl.relations.exclusions import test_exclusions
from txndb.sql.ddl.relations.indexes import rebuild_indexes
from txndb.sql.executor.routine_runtime import routines_of
from txndb.sql.job_types.job_runner import new_record, store_job
from txndb.sql.job_types.spec import JobSpec, resuming
from txndb.sql.jobs.claims import Claim
from txndb.sql.jobs.records import JobOwner, JobType, Status, read_jobs
from txndb.sql.parse import ast
from txndb.sql.parse.ast.kinds import ObjectKind
from txndb.sql.session.planning.source import Source
from txndb.sql.session.session import Session
from txndb.sql.session.shared.services import SqlServices
from txndb.sql.startup import open_maintenance_session
from txndb.sql.types.corrections import ALL_CORRECTIONS
from txndb.txn.api import Txn
from txndb.txn.run import run
from txndb.upgrades.outdated import Kind, Outdated, Survey, define_again, holders_in, index_columns
from txndb.upgrades.search_paths import SearchPaths

DESCRIPTION: Final = "correct the definitions that an earlier release stored"
RETRY_US: Final = 3600 * 1_000_000
"""How long after a job has failed or was canceled the next one starts."""
START_DELAY_US: Final = 30_000_000
"""The job waits this long, so that an operator can pause it, and the clients that return after an upgrade get through.

Like any DDL, a correction aborts the open transactions that use its objects.
"""


class _Details(msgspec.Struct, frozen=True):
    """The job has no parameters."""


async def start_if_due(services: SqlServices) -> None:
    """Create the job, unless one is active, or has recently ended without success."""
    now_us = services.wall_us()
    for job in await read_jobs(services.kv.snapshot(), now_us):
        is_in_the_way = not job.is_finished or now_us < job.finished_us + RETRY_US
        if job.type is JobType.UPGRADE and job.status is not Status.SUCCEEDED and is_in_the_way:
            return
    owner = JobOwner(ROOT_ROLE_ID, "root", 0, "", services.host.node)
    record = await new_record(services, JobType.UPGRADE, DESCRIPTION, owner)
    record.expires_us = now_us + START_DELAY_US
    record.running_status = "waiting to begin"

    async def create(txn: Txn) -> None:
        store_job(txn, record, _Details())
        await txn.commit()

    await run(services.kv, create)
    services.jobs.alarm.ring()


async def _correct_all(session: Session, claim: Claim) -> None:
    services = session.services
    survey = Survey(services.virtual)
    catalog = (await services.leases.acquire_at(services.kv.snapshot())).catalog
    pending = (await survey.advance(catalog)).correctable
    failures = []
    done_count, description = 0, ""
    claim.progress = lambda: (done_count / max(len(pending), 1), f"correcting {description}")
    for outdated in pending:
        description = outdated.describe(catalog)
        claim.check()
        try:
            await _correct_in_session(services, survey, outdated, description)
        except TxndbError as error:
            if error.retryable or isinstance(error, LockTimeoutError):
                raise
            error.message = f"could not correct {description}: {error.message}"
            failures.append(error)
        done_count += 1
    if failures:
        raise failures[0]


JOB_SPEC: Final = JobSpec(run=resuming(_correct_all), waits_for_promotion=True)


async def _correct_in_session(
    services: SqlServices, survey: Survey, outdated: Outdated, description: str
) -> None:
    async def correct(c: DdlContext, _: ast.Statement) -> DdlOutcome:
        before = c.catalog
        owner = c.catalog.by_id(outdated.object_id)
        if owner is not None and outdated in survey.examine(c.catalog, owner):
            await _correct(c, paths, outdated)
            record_collation_versions(c, before)
            c.old_formats.after_ddl(c, before)
        return DdlOutcome("DDL", c.catalog if c.changed else None, c.notices, [], before)

    session = await open_maintenance_session(services, "upgrade", ROOT_ROLE_ID, outdated.database_id)
    paths = SearchPaths(session.context)
    node = ast.Reindex(ObjectKind.TABLE, ast.Name(("",)))
    source = Source(f"UPGRADE {description}")

    async def run_transaction() -> None:
        await paths.verify(outdated)
        await session.transactions.autocommit(
            partial(ddl_in, session, node, source, perform=correct),
            lock_wait_us=services.kv.limits.internal_lock_wait_us,
        )

    try:
        await session.guard.run(bridged(run_transaction()))
        for notice in session.notices:
            services.statements.log(notice.message)
    finally:
        await session.close()


@contextmanager
def _maintaining(c: DdlContext, table: TableDesc, search_path: str) -> Iterator[None]:
    calls = routines_of(c.env).call_stack
    calls.maintenance_path = search_path
    with c.maintaining(table), calls.with_maintenance_path():
        yield


async def _correct(c: DdlContext, paths: SearchPaths, outdated: Outdated) -> None:
    owner = c.catalog.by_id(outdated.object_id)
    if isinstance(owner, FunctionDesc):
        await _correct_routine(c, paths, owner)
        return
    if isinstance(owner, TableDesc) and outdated.kind is Kind.INDEX:
        index = next(index for index in owner.indexes if index.name == outdated.name)
        step = partial(_correct_index, c, paths, owner, index)
    else:
        assert isinstance(owner, TableDesc | TypeDesc)
        step = partial(_correct_check, c, paths, owner, _named(owner.checks, outdated.name))
    await run_in_database(c, outdated.database_id, step)


async def _correct_index(c: DdlContext, paths: SearchPaths, table: TableDesc, index: IndexDesc) -> None:
    corrected = {
        column.position: replace(
            column, generated=define_again(c.inspecting(), table, column, column.generated, ALL_CORRECTIONS)
        )
        for column in index_columns(table, index)
        if column.generated is not None
    }
    table = replace(table, columns=tuple(corrected.get(column.position, column) for column in table.columns))
    # The indexes of the first releases may share a column.
    await _rebuild(c, paths, table, [other for other in table.indexes if corrected.keys() & other.inputs])


async def _rebuild(c: DdlContext, paths: SearchPaths, table: TableDesc, indexes: list[IndexDesc]) -> None:
    if table.strategy:  # Each partition has its own definition and entries.
        c.apply([table])
        return
    table.refuse_lost_data()
    names_by_path: dict[str, set[str]] = defaultdict(set)
    for index in indexes:
        names_by_path[paths.of_index(c.catalog.tracking(None), table, index)].add(index.name)
    for path, names in names_by_path.items():
        with _maintaining(c, table, path):
            await rebuild_indexes(c, table, [index for index in table.indexes if index.name in names])
            table = c.current(table)
            await test_exclusions(c, table, [index for index in table.indexes if index.name in names])


async def _correct_check(
    c: DdlContext, paths: SearchPaths, owner: TableDesc | TypeDesc, check: CheckDesc
) -> None:
    expression = define_again(c.inspecting(), owner, check, check.expression, ALL_CORRECTIONS)
    # Writers have enforced the corrected meaning since their node was upgraded, so they need not wait for the test.
    await _test_again(c, paths, owner, replace(check, expression=expression), shuts_out_writers=False)


async def _test_again(
    c: DdlContext,
    paths: SearchPaths,
    owner: TableDesc | TypeDesc,
    check: CheckDesc,
    *,
    shuts_out_writers: bool,
) -> None:
    """Store a check, as NOT VALID if a stored value violates it."""

    def maintaining(table: TableDesc) -> AbstractContextManager[None]:
        return _maintaining(
            c, table, paths.likely(c.catalog.tracking(None), table, check.expression.used_ids)[0]
        )

    try:
        if isinstance(owner, TypeDesc):
            for table in tables_that_use(c, owner.id):
                with maintaining(table):
                    await test_values(c, replace(owner, checks=(check,), not_null=False), [table])
        else:
            for table in [owner] if check.no_inherit else storage_tables_of(c.catalog, owner):
                view = None if shuts_out_writers else c.validation_view(table)
                with maintaining(table):
                    await test_check(c, table, _named(table.checks, check.name), view)
    except SqlError as error:
        if error.code != SqlState.CHECK_VIOLATION and not error.code.startswith("22"):
            raise
        check = replace(check, valid=False)
        c.warn(f'check "{check.name}" of "{owner.name}" is now NOT VALID, because a stored value violates it')
    checks = tuple(check if other.name == check.name else other for other in owner.checks)
    if checks != owner.checks:
        c.apply([replace(owner, checks=checks)])


def _named(checks: Iterable[CheckDesc], name: str) -> CheckDesc:
    return next(check for check in checks if check.name == name)


async def _correct_routine(c: DdlContext, paths: SearchPaths, function: FunctionDesc) -> None:
    calls = RoutineCalls(c.catalog, function.database_id)
    tables = c.catalog.tables(function.database_id)
    if any(
        function.id in called_ids for table in tables for _, called_ids in holders_in(c.catalog, calls, table)
    ):
        return  # Such a user has appeared since the survey.
    c.apply([function.with_corrections(c.catalog.corrections_of(function.database_id))])
    await run_in_database(c, function.database_id, partial(_follow_routine, c, paths, calls, function))


async def _follow_routine(
    c: DdlContext, paths: SearchPaths, calls: RoutineCalls, function: FunctionDesc
) -> None:
    """Rebuild the indexes and test the checks that may call a routine."""
    for table in c.catalog.tables(function.database_id):
        indexes = [
            index
            for index in table.indexes
            if any(function.id in calls.of(column.generated) for column in index_columns(table, index))
        ]
        if indexes:
            await _rebuild(c, paths, table, indexes)
    owners: list[TableDesc | TypeDesc] = [
        *c.catalog.tables(function.database_id),
        *c.catalog.types(function.database_id),
    ]
    for owner in owners:
        for check in owner.checks:
            if check.valid and function.id in calls.of(check.expression):
                current = c.catalog.by_id(owner.id)
                assert isinstance(current, TableDesc | TypeDesc)
                await _test_again(c, paths, current, check, shuts_out_writers=True)
