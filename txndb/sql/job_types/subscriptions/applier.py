"""Applies the publisher's transactions, each exactly once and as a whole (rules X19 and X21).

Invariants:
1. A local transaction consists of whole consecutive source transactions, and stores the position after the last one.
2. A source transaction is applied alone if it truncates, fires triggers, or writes to a table that is published here,
   whose consumers must see each of its versions (rule X10).
3. The changes of a table and its partitions keep their order. Those of different tables are regrouped to make larger
   batches, but never across a TRUNCATE or a change that fires triggers.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Collection, Sequence
from functools import partial
from itertools import groupby
from typing import Final

import msgspec
from msgspec.structs import replace

from txndb.exceptions import (
    OutcomeUnknownError,
    QueryCanceledError,
    ShutdownError,
    SnapshotTooOldError,
    TxndbError,
    UnavailableError,
)
from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.catalog.publications import lists_jobs, publications_of
from txndb.sql.job_types.subscriptions.ownership import as_owner, run_deferred_as_owners
from txndb.sql.job_types.subscriptions.tables import find_target, fires_row_triggers, with_partitions
from txndb.sql.job_types.subscriptions.target import Target
from txndb.sql.job_types.subscriptions.truncation import apply_truncate
from txndb.sql.job_types.subscriptions.writing import TableWriter, run_as_statement
from txndb.sql.session.blocks.block import Block
from txndb.sql.session.session import Session
from txndb.sql.subscriptions.connection import PublisherError
from txndb.sql.subscriptions.pgoutput import Relation, RowChange, Truncate, parse_message
from txndb.sql.subscriptions.publisher import ColumnName
from txndb.sql.subscriptions.receiver import SourceTransaction
from txndb.sql.subscriptions.state import Checkpoint, Member, Progress

COMBINED_BYTES_MAX: Final = 1024 * 1024
PENDING_ROWS_MAX: Final = 1024
PENDING_BYTES_MAX: Final = 1024 * 1024


class Applier:
    """Applies the transactions of one connection."""

    def __init__(
        self, session: Session, checkpoint: Checkpoint, generated: Collection[ColumnName] = ()
    ) -> None:
        """`generated` has the generated columns that the publisher sends."""
        self._session = session
        self._checkpoint = checkpoint
        self._generated = generated
        self._targets: dict[int, Target] = {}
        self.last_attempt: Attempt | None = None

    async def apply(self, waiting: Sequence[SourceTransaction]) -> None:
        """Commit at least the first of the waiting transactions, or raise its error."""
        while True:
            try:
                progress = await self._session.transactions.autocommit(partial(self._attempt, waiting))
            except TxndbError as error:
                count = 0 if self.last_attempt is None else self.last_attempt.transaction_count
                if count <= 1 or is_transient(error):
                    raise
                waiting = waiting[: count // 2]
            else:
                self._checkpoint.progress = progress
                self.last_attempt = None
                return

    async def _attempt(self, waiting: Sequence[SourceTransaction], block: Block) -> Progress:
        checkpoint = self._checkpoint
        txn = block.write_txn("a subscription")
        attempt = Attempt(self._session, block, checkpoint, self._targets, self._generated)
        self.last_attempt = attempt
        progress = replace(checkpoint.progress, lsn=await attempt.run(waiting), skips=attempt.skips)
        await checkpoint.fence(txn)
        checkpoint.state.put(txn, progress)
        return progress


def is_transient(error: TxndbError) -> bool:
    """Whether an error says nothing about the data, so that it may go away by itself."""
    return error.retryable or isinstance(
        error,
        PublisherError
        | UnavailableError
        | OutcomeUnknownError
        | SnapshotTooOldError
        | QueryCanceledError
        | ShutdownError,
    )


class _Destination(msgspec.Struct):
    """What a published relation means in the transaction's catalog."""

    table: TableDesc
    member: Member | None
    may_combine: bool
    is_left_out: bool
    """Whether its changes are never applied. That holds for a table of jobs, which would run on both sides."""
    target: Target | None = None


class Attempt:
    """One attempt of a local transaction."""

    def __init__(
        self,
        session: Session,
        block: Block,
        checkpoint: Checkpoint,
        targets: dict[int, Target],
        generated: Collection[ColumnName],
    ) -> None:
        self._session = session
        self._block = block
        self._members = checkpoint.members
        self._targets = targets
        self._generated = generated
        self._destinations: dict[Relation, _Destination] = {}
        self._pending: defaultdict[int, list[tuple[Target, RowChange]]] = defaultdict(list)
        self._pending_rows = 0
        self._pending_bytes = 0
        self.skips = replace(checkpoint.progress.skips)
        self.transaction_count = 0
        self.relation: Relation | None = None
        """The relation that is being worked on."""
        self.failed_key = ""

    async def run(self, waiting: Sequence[SourceTransaction]) -> int:
        """Apply as many transactions as may be combined, and return the position after them."""
        self._block.deferred.of_all = True
        size_bytes = 0
        end_lsn = 0
        for transaction in waiting:
            self.transaction_count += 1
            size_bytes += transaction.size_bytes
            may_combine = size_bytes <= COMBINED_BYTES_MAX and await self._may_combine(transaction)
            if may_combine or not end_lsn:
                await self._add(transaction)
                end_lsn = transaction.end_lsn
            if not may_combine:
                break
        await self._flush()
        self.relation = None
        await run_deferred_as_owners(self._session, self._block)
        return end_lsn

    async def _may_combine(self, transaction: SourceTransaction) -> bool:
        for relation in transaction.relations:
            if not (self._destinations.get(relation) or await self._resolve(relation)).may_combine:
                return False
        return not transaction.truncates

    async def _resolve(self, relation: Relation) -> _Destination:
        self.relation = relation
        catalog = await self._block.catalog_use.tracking_catalog()
        table = find_target(catalog, self._session.context.info.database_id, relation.schema, relation.name)
        tables = with_partitions(catalog, table)
        may_combine = not (
            fires_row_triggers(tables) or any(publications_of(catalog, part) for part in tables)
        )
        is_left_out = lists_jobs(catalog, table)
        member = None if is_left_out else self._members.get(table.id)
        self._destinations[relation] = _Destination(table, member, may_combine, is_left_out)
        return self._destinations[relation]

    async def _compile(self, relation: Relation, destination: _Destination) -> Target:
        self.relation = relation
        table = destination.table
        catalog = await self._block.catalog_use.tracking_catalog()
        target = self._targets.get(table.id)
        if (
            target is None
            or target.relation is not relation
            or not target.executable.inputs.unchanged_in(catalog)
        ):
            with as_owner(self._session, self._block, table):
                target = Target(self._session, catalog, table, relation, self._generated)
            self._targets[table.id] = target
        self._block.catalog_use.use(target.executable.uses)
        destination.target = target
        return target

    def _is_wanted(self, destination: _Destination, transaction: SourceTransaction) -> bool:
        if destination.member is None:
            self.skips.unsubscribed_changes += not destination.is_left_out
            return False
        return destination.member.wants(transaction.commit_lsn)

    async def _add(self, transaction: SourceTransaction) -> None:
        if transaction.error is not None:
            self.relation = None
            raise transaction.error
        relations = list(transaction.relations)
        for numbers, payload in transaction.changes:
            message = parse_message(payload)
            if isinstance(message, Truncate):
                await self._truncate([relations[number] for number in numbers], message, transaction)
                continue
            assert isinstance(message, RowChange)
            relation = relations[numbers[0]]
            destination = self._destinations.get(relation) or await self._resolve(relation)
            if self._is_wanted(destination, transaction):
                target = destination.target or await self._compile(relation, destination)
                if target.fires_triggers:
                    await self._flush()
                    await self._write(target, [message])
                else:
                    self._pending[target.hierarchy_id].append((target, message))
            self._pending_rows += 1
            self._pending_bytes += len(payload)
            if self._pending_rows >= PENDING_ROWS_MAX or self._pending_bytes >= PENDING_BYTES_MAX:
                await self._flush()

    async def _flush(self) -> None:
        await asyncio.sleep(0)
        for changes in self._pending.values():
            for target, series in groupby(changes, key=lambda change: change[0]):
                await self._write(target, [message for _, message in series])
        self._pending.clear()
        self._pending_rows = 0
        self._pending_bytes = 0

    async def _write(self, target: Target, messages: list[RowChange]) -> None:
        block = self._block
        self.relation = target.relation
        catalog = await block.catalog_use.current_catalog()
        if block.catalog_use.own_ddl and not target.executable.inputs.unchanged_in(catalog):
            # A function has run DDL.
            target = await self._compile(target.relation, await self._resolve(target.relation))
        x = self._session.context.exec_context(block, catalog, ())
        writer = TableWriter(target, x, self.skips)
        try:
            await run_as_statement(self._session, block, target, x, partial(writer.write, messages))
        except TxndbError as error:
            self.failed_key = writer.failed_key(error)
            raise

    async def _truncate(
        self, relations: list[Relation], message: Truncate, transaction: SourceTransaction
    ) -> None:
        await self._flush()
        destinations = [await self._resolve(relation) for relation in relations]
        wanted = [
            destination.table for destination in destinations if self._is_wanted(destination, transaction)
        ]
        if wanted:
            named = [destination.table for destination in destinations if destination.member is not None]
            await apply_truncate(
                self._session, self._block, named, wanted, restart_identity=message.restart_identity
            )
            self._destinations.clear()
