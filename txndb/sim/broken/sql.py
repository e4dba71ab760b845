"""SQL sessions and statements: deliberately broken variants that tests must detect."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final, cast

from txndb.encoding.keys import GROUP_INDEX_ID, decode_table_prefix, encode_int, group_bucket
from txndb.exceptions import RetryError
from txndb.sim.broken.variants import Variant
from txndb.sql.catalog import uses
from txndb.sql.catalog.descriptors import SequenceDesc
from txndb.sql.catalog.newer_facts import NewerFacts
from txndb.sql.catalog.store import sequence_key
from txndb.sql.catalog.uses import NO_KEYS
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.index_data import backfill
from txndb.sql.executor import exclusion
from txndb.sql.executor.constraints import foreign_keys
from txndb.sql.executor.constraints.foreign_keys import Reference, RemovedKeys
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.operators.bucket_merge import BucketMerge
from txndb.sql.executor.operators.lock_and_recheck import LockAndRecheck
from txndb.sql.executor.operators.lock_rows import LockRows
from txndb.sql.executor.read_committed import RestartStatementError, StatementView
from txndb.sql.executor.scans import bounds
from txndb.sql.executor.scans.bounds import BoundsCode
from txndb.sql.executor.sequences.cache import Counter, SequenceCache
from txndb.sql.executor.spill.spool import Spool
from txndb.sql.executor.table import Row, TableCodec
from txndb.sql.replication import sorting
from txndb.sql.routines.shared_snapshot import SharedSnapshot
from txndb.sql.session.advisory.table import AdvisoryLockTable
from txndb.sql.session.api import Result
from txndb.sql.session.blocks.block import Block
from txndb.sql.session.blocks.catalog_use import CatalogUse
from txndb.sql.session.blocks.schema_locks import SchemaLocks
from txndb.sql.session.blocks.snapshot_isolation import HiddenIndexes
from txndb.sql.session.planning.source import Source
from txndb.sql.session.running.streaming import StreamingResult
from txndb.sql.session.session import Session
from txndb.sql.session.shortcuts.pending import Pending
from txndb.txn.api import Lock, ReadView, Txn, existence_key_of, scan_each
from txndb.txn.reads.snapshots import SnapshotReads
from txndb.txn.reads.transaction_snapshot import PinnedSnapshot

_dispatch = Session.dispatch
_choose = LockRows._choose


async def _run_in_any_attempt(
    session: Session,
    source: Source,
    params: Sequence[object],
    block: Block | None,
    pending: Pending | None = None,
) -> Result:
    """Break rule K6: silently continue an aborted transaction block in a new key-value transaction.

    This is wrong because the client has already seen rows from the aborted transaction.
    """
    while True:
        try:
            return await _dispatch(session, source, params, block, pending)
        except RetryError:
            if block is None or block.txn is None or block is not session.transactions.current:
                raise  # COMMIT has ended it, won or lost
            pending = None
            await block.rollback()
            block.txn = block.view = session.services.kv.begin(block.txn.age)
            block.catalog_use.txn = block.txn
            block.limit_waits(block.catalog_use.lock_wait_us)
            block.catalog_use.catalog = None
            block.catalog_use.own_ddl = False
            for savepoint in block.savepoints:
                savepoint.mark = block.txn.savepoint()


async def _each_row_unlocked(
    c: DdlContext, codec: TableCodec, fn: Callable[[list[Row]], Awaitable[None]]
) -> None:
    """Break rule D7: CREATE INDEX reads the table at a snapshot, without locks, and can miss concurrent writes."""
    async for batch in scan_each(c.kv.snapshot(), codec.primary.spans):
        await fn([codec.decode(value) for _, value in batch])


async def _each_row_of_first_span(
    c: DdlContext, codec: TableCodec, fn: Callable[[list[Row]], Awaitable[None]], view: ReadView | None = None
) -> None:
    """Break rule N3: a table in a group seems to have only the rows of its first bucket."""
    async for batch in scan_each(view or c.txn, codec.primary.spans[:1]):
        await fn([codec.decode(value) for _, value in batch])


def _ids_without_skipping(key: bytes) -> tuple[int, int, int] | None:
    """Break rule N4: a key in a group seems to belong to an index of a table that has the group's id."""
    return decode_table_prefix(key.replace(encode_int(GROUP_INDEX_ID), encode_int(GROUP_INDEX_ID + 1), 1))


_cached_value = SequenceCache.cached_value


def _value_without_lease(
    self: SequenceCache, sequence: SequenceDesc, *, is_ordered: bool = False
) -> int | None:
    """Let a source hand out its block without checking its lease."""
    block = self._blocks[sequence.storage_id]
    if is_ordered and block.is_source:
        block.lease_end_us = self.monotonic_us() + 1_000
    return _cached_value(self, sequence, is_ordered=is_ordered)


async def _counter_unlocked(self: SequenceCache, txn: Txn, sequence: SequenceDesc, lock: Lock) -> Counter:
    """Read a sequence's counter without locking it, so that two nodes can hand out the same numbers."""
    return self._counter(sequence, *await self._kv.snapshot().get([sequence_key(sequence.storage_id)]))


def _reading_all_unlocked(self: LockRows, x: ExecContext, txn: Txn, *rest: Any) -> Any:
    """Break rule K8: the subqueries and joined tables of a SKIP LOCKED statement are read without locks."""
    return _choose(self, x.with_view(txn.unlocked_view()), txn, *rest)


async def _absent_unlocked(places: list[bytes], txn: Txn) -> list[bytes | None]:
    """Break rule K8: a foreign key check that finds no parent row does not lock the missing key."""
    return [None] * len(places)


async def _existence_keys_of_old_nodes(self: Reference, parents: RemovedKeys, x: ExecContext) -> list[bytes]:
    """Break rule K15: a removal locks the keys of the partitioned table, although checks lock only the partition's."""
    return list(map(existence_key_of, parents))


_first_elements = BoundsCode._first_elements


def _skipping_unlocked(self: BoundsCode, x: ExecContext, given: list[bytes], reverse: bool) -> Any:
    return _first_elements(
        self,
        x if x.txn is None else x.with_view(x.txn.unlocked_view(at_once=True)),
        given,
        reverse,
    )


_lock_and_recheck = LockAndRecheck._choose


async def _restarting_alone(self: LockAndRecheck, x: ExecContext, view: StatementView) -> Spool[list[Row]]:
    """Break rule K11: when a READ COMMITTED statement must restart, restart only its row-locking step.

    That step moves to a new snapshot, while the steps that have already run keep their results from the old one.
    """
    while True:
        try:
            return await _lock_and_recheck(self, x, view)
        except RestartStatementError:
            cast(SnapshotReads, view.snapshot).timestamp = view.txn.unlocked_view(at_once=True).timestamp


async def _unchecked(self: PinnedSnapshot, keys: Sequence[bytes], lock: Lock = Lock.EXCLUSIVE) -> None:
    """Break rule I1: ON CONFLICT may overwrite a row that is newer than the snapshot."""


_WRITERS_NOT_SHUT_OUT = Variant(SchemaLocks, "missing_keys", lambda *given, **options: NO_KEYS)
"""A metadata lock hides faults in rule D11, which must hold without it, as when a node misses its announcement."""

VARIANTS: Final[dict[str, list[Variant]]] = {
    "I1": [Variant(PinnedSnapshot, "require_unchanged", _unchecked)],
    "I1-catalog": [Variant(HiddenIndexes, "follow", lambda self, catalog: None)],
    "S3": [Variant(SharedSnapshot, "adapt", lambda self, catalog: catalog)],
    "S3-facts": [Variant(NewerFacts, "withheld_from", lambda self, table: table)],
    "K4-stream": [Variant(StreamingResult, "_next_rows", lambda self: anext(self._stream, None))],
    "K6": [Variant(Session, "dispatch", _run_in_any_attempt)],
    "K2-skip": [Variant(BoundsCode, "_first_elements", _skipping_unlocked)],
    "K11": [Variant(LockAndRecheck, "_choose", _restarting_alone)],
    "K13": [Variant(exclusion, "lock_guards", lambda groups, x: x.txn.guarded_view())],
    "K13-period": [Variant(foreign_keys, "_lock_periods", lambda keys, txn: asyncio.sleep(0))],
    "K15": [Variant(Reference, "existence_keys", _existence_keys_of_old_nodes)],
    "K17-stored": [Variant(AdvisoryLockTable, "_mode_in_memory", lambda *_: asyncio.sleep(0, Lock.NONE))],
    "K16": [Variant(uses, "moves_referenced_keys", lambda was, now: False)],
    "D11": [Variant(CatalogUse, "must_lock_reads", lambda self, plan: False), _WRITERS_NOT_SHUT_OUT],
    "D11-parent": [
        Variant(CatalogUse, "is_uncommitted", lambda self, table, foreign_key: False),
        _WRITERS_NOT_SHUT_OUT,
    ],
    "N2": [Variant(bounds, "group_bucket", lambda value, count: group_bucket(f"{value} ", count))],
    "N3": [Variant(backfill, "each_row", _each_row_of_first_span)],
    "N4": [Variant(sorting, "decode_table_prefix", _ids_without_skipping)],
    "H2": [Variant(BucketMerge, "_horizon", lambda self: None)],
    "K8": [Variant(LockRows, "_choose", _reading_all_unlocked)],
    "K8-parent": [Variant(foreign_keys, "_read_missing", _absent_unlocked)],
    "Y11": [Variant(SequenceCache, "cached_value", _value_without_lease)],
    "sequence-kept": [Variant(SequenceCache, "_ask", lambda self, node, question: asyncio.sleep(0, [None]))],
    "D7": [Variant(backfill, "each_row", _each_row_unlocked)],
    "sequence-unlocked": [Variant(SequenceCache, "_locked", _counter_unlocked)],
}
