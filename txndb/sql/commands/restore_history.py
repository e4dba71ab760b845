"""RESTORE … AS OF SYSTEM TIME without a location, which reads the cluster's own history."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from txndb.encoding.keys import POLICY
from txndb.exceptions import SnapshotTooOldError, sql_error
from txndb.primitives.datum import Datum
from txndb.sql.backup.from_history import restore_from_history
from txndb.sql.commands.backup import check_options, restore_request
from txndb.sql.commands.ddl import ddl_in
from txndb.sql.commands.jobs import require_writable
from txndb.sql.ddl.context import DdlContext, DdlOutcome
from txndb.sql.parse import ast
from txndb.sql.parse.ast.backups import RestoreFromHistory
from txndb.sql.parse.ast.kinds import ObjectKind
from txndb.sql.session.api import Result
from txndb.sql.session.blocks.block import Block
from txndb.sql.session.planning.asof import as_of_timestamp, time_parameters
from txndb.sql.session.planning.source import Source
from txndb.sql.session.session import Session


async def run(
    session: Session, node: RestoreFromHistory, source: Source, params: Sequence[Datum], _b: Block | None
) -> Result:
    services = session.services
    control = services.admin.control
    check_options(node)
    require_writable(session, "RESTORE")
    assert node.as_of is not None
    values = time_parameters(params, source.param_types, session.env)
    read_ts = as_of_timestamp(services, session.env, node.as_of, values)

    async def restore(block: Block, c: DdlContext, _: ast.Statement) -> DdlOutcome:
        before = c.catalog
        view = services.kv.snapshot(read_ts)
        (policy,) = await view.get([POLICY])
        ids = await restore_from_history(c, restore_request(session, node), view)
        block.policy_changes = (control.restored_zones(policy, ids),)
        return DdlOutcome("RESTORE", c.catalog, c.notices, [], before)

    async def in_transaction(block: Block) -> None:
        # One snapshot would hide the copied rows. READ COMMITTED waits for the users of existing tables (rule Y5).
        waits = session.context.reads_snapshots and node.kind == ObjectKind.TABLE
        block.set_isolation("read committed" if waits else "serializable", has_snapshot_isolation=False)
        await ddl_in(session, node, source, block, perform=partial(restore, block))

    try:
        await session.transactions.autocommit(in_transaction, lock_wait_us=session.context.lock_wait_us)
    except SnapshotTooOldError as error:
        hint = "The cluster no longer has the data of that time. Restore it from a backup."
        raise sql_error(error.code, error.message, hint=hint) from None
    return Result("RESTORE")
