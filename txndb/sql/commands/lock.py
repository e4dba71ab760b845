"""LOCK TABLE, implemented with the ordinary key locks of transactions.

The weaker modes lock one of two marker keys in the table's key span, which belong to no row.

| mode | locks | blocks |
|---|---|---|
| ACCESS SHARE | only the table's entry in the catalog (rule D9) | DDL |
| ROW SHARE, ROW EXCLUSIVE | the first marker key, shared | the modes in the last row |
| SHARE UPDATE EXCLUSIVE | the second marker key, exclusively | itself and the modes below |
| SHARE | the second marker key and all rows, shared | writers |
| SHARE ROW EXCLUSIVE, EXCLUSIVE, ACCESS EXCLUSIVE | all of the table's keys, exclusively | every other lock |

Snapshot reads never wait for these locks, and nor do the cached reads of a reference table (rule N9). The modes that
block writers first take a metadata lock (rule Y5). As with any lock, an older serializable transaction may take it away
by aborting the holder.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import nullcontext
from functools import partial

from txndb.encoding.keys import encode_int, table_prefix
from txndb.exceptions import FeatureNotSupportedError, LockTimeoutError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.binder.scope import BindContext
from txndb.sql.catalog.acl.checker import AclChecker
from txndb.sql.catalog.acl.lists import DELETE, INSERT, MAINTAIN, SELECT, TRUNCATE, UPDATE
from txndb.sql.catalog.descriptors import SequenceDesc, TableDesc, ViewDesc
from txndb.sql.catalog.inheritance import hierarchy_of
from txndb.sql.catalog.readset import writers_of
from txndb.sql.catalog.standby_errors import during_recovery
from txndb.sql.catalog.store import descriptor_key
from txndb.sql.catalog.uses import table_lock_keys
from txndb.sql.parse import ast
from txndb.sql.session.api import Result
from txndb.sql.session.blocks.block import Block
from txndb.sql.session.ddl_attempts import DdlAttempt, run_in_turn
from txndb.sql.session.planning.source import Source
from txndb.sql.session.session import Session
from txndb.txn.api import Lock, Txn, scan_each

_BLOCK_WRITERS = ("SHARE", "SHARE ROW EXCLUSIVE", "EXCLUSIVE", "ACCESS EXCLUSIVE")
_MODES_ON_STANDBY = ("ACCESS SHARE", "ROW SHARE", "ROW EXCLUSIVE")
"""They lock nothing there, because no transaction can take a mode that conflicts with them."""
_DESCRIPTOR_LOCKS = {
    "SHARE UPDATE EXCLUSIVE": Lock.SHARED,
    "SHARE": Lock.SHARED,
    "SHARE ROW EXCLUSIVE": Lock.EXCLUSIVE,
    "EXCLUSIVE": Lock.EXCLUSIVE,
    "ACCESS EXCLUSIVE": Lock.EXCLUSIVE,
}
"""The modes that keep all changes of the table's definition out."""
_USERS = encode_int(0)
_MAINTAINER = encode_int(1)
"""The index ids of the two marker keys that the weaker lock modes lock. No real index has these ids."""


async def lock_tables(
    session: Session, node: ast.LockTables, _s: Source, _p: Sequence[Datum], block: Block | None
) -> Result:
    on_standby = session.context.on_standby if block is None else block.on_standby
    if on_standby and node.mode not in _MODES_ON_STANDBY:
        raise during_recovery("LOCK TABLE")
    if block is None:
        raise sql_error(
            SqlState.NO_ACTIVE_SQL_TRANSACTION, "LOCK TABLE can only be used in transaction blocks"
        )
    await block.catalog_use.current_catalog()
    block.forbid_yield()
    with block.txn.nowait_scope() if node.nowait and block.txn is not None else nullcontext():
        await run_in_turn(
            session.transactions, block, partial(_try_to_lock, session, node, block), is_ddl=False
        )
    return Result("LOCK TABLE")


async def _try_to_lock(session: Session, node: ast.LockTables, block: Block, attempt: DdlAttempt) -> None:
    """Lock the tables. A strong mode settles last, because DDL that it waits for must not wait for it (rule Y6)."""
    context = session.context
    catalog_use = block.catalog_use
    assert catalog_use.catalog is not None
    catalog = attempt.tracking(catalog_use.catalog)
    st = BindContext(catalog, context.info, session.services.virtual, [], context.env)
    tables = [table for name in node.names for table in _tables_of(st, name, node)]
    if node.mode == "ACCESS SHARE" or block.on_standby:
        await attempt.settle(catalog)
        return
    txn = block.txn
    if txn is None:
        raise FeatureNotSupportedError(
            f"LOCK in {node.mode} mode is not supported in a read-only transaction", position=node.pos
        )
    catalog_use.bypass_cache(frozenset(table.id for table in tables if table.is_reference), writes=False)
    if node.mode in _DESCRIPTOR_LOCKS:
        await attempt.queue({descriptor_key(table.id): _DESCRIPTOR_LOCKS[node.mode] for table in tables})
    elif node.mode == "ROW EXCLUSIVE":
        catalog.note(writers_of(table.id) for table in tables)
    if node.mode in _BLOCK_WRITERS:
        await _shut_out_and_lock(block, attempt, tables, node.mode)
    else:
        await attempt.settle(catalog)
        await _lock_all(txn, tables, node.mode)
    await attempt.settle(catalog)


async def _shut_out_and_lock(block: Block, attempt: DdlAttempt, tables: list[TableDesc], mode: str) -> None:
    """Lock tables in a mode that blocks writers, without shutting out a transaction for whose row locks it waits.

    The exclusive modes also conflict with the foreign key checks of child tables, which do not count as writers. Only
    if they meet one do the two weaker of them shut out all but plain queries, as ACCESS EXCLUSIVE always does.
    """
    txn = block.txn
    assert txn is not None
    shut_out = partial(attempt.shut_out_writers, attempt.first, [table.id for table in tables])
    if mode in ("SHARE ROW EXCLUSIVE", "EXCLUSIVE"):
        locks = block.catalog_use.schema_locks()
        keys_before = locks.keys
        await shut_out(rewrites=False)
        try:
            with txn.nowait_scope():
                await _lock_all(txn, tables, mode)
        except LockTimeoutError:
            locks.reduce(keys_before)
        else:
            return
    await shut_out(rewrites=mode != "SHARE")
    await _lock_all(txn, tables, mode)


async def _lock_all(txn: Txn, tables: list[TableDesc], mode: str) -> None:
    for table in tables:
        await _lock(txn, table, mode)


def _tables_of(st: BindContext, name: ast.Name, node: ast.LockTables) -> Iterator[TableDesc]:
    """Yield the named table, or the tables that the named view reads."""
    found = st.find_relation(ast.Name(name.parts))
    if isinstance(found, SequenceDesc) or (isinstance(found, TableDesc) and found.query):
        raise sql_error(SqlState.WRONG_OBJECT_TYPE, f'cannot lock relation "{found.name}"')
    if isinstance(found, TableDesc | ViewDesc):
        yield from _permitted_tables(st, st.required_privileges.user, found, node.mode, only=name.only)
    elif node.mode != "ACCESS SHARE":
        raise FeatureNotSupportedError("system catalogs cannot be locked in this mode", position=name.pos)


def _permitted_tables(
    st: BindContext, checker: AclChecker, found: TableDesc | ViewDesc, mode: str, *, only: bool = False
) -> Iterator[TableDesc]:
    writing = UPDATE + DELETE + TRUNCATE
    suffices = {
        "ACCESS SHARE": SELECT + INSERT + writing,
        "ROW SHARE": INSERT + writing,
        "ROW EXCLUSIVE": INSERT + writing,
    }
    checker.must_have(found, suffices.get(mode, writing) + MAINTAIN)
    st.catalog.note(table_lock_keys(found.id))
    if isinstance(found, TableDesc):
        yield from [found] if only else hierarchy_of(st.catalog, found)
        return
    for used in map(st.catalog.by_id, dict.fromkeys(one.object_id for one in found.query.references)):
        if isinstance(used, TableDesc | ViewDesc):
            yield from _permitted_tables(st, st.required_privileges.inside(found), used, mode)


async def _lock(txn: Txn, table: TableDesc, mode: str) -> None:
    prefix = table_prefix(table.id)
    if mode in ("ROW SHARE", "ROW EXCLUSIVE"):
        await txn.get([prefix + _USERS])
    elif mode == "SHARE UPDATE EXCLUSIVE":
        await txn.lock([prefix + _MAINTAINER])
    elif mode == "SHARE":
        await txn.get([prefix + _MAINTAINER])
        async for _ in scan_each(txn, table.row_location.spans):
            pass  # The scan itself takes the shared lock.
    else:
        for start, end in table.key_spans:
            await txn.lock_span(start, end)
