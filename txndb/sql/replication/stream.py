"""Turns the row versions of all ranges into whole transactions in commit order.

A stream advances by *windows* of time. For each, it finds the schema changes, collects and sorts the changes of the
wanted tables, and only then passes them through the output plugin. A replication connection and the SQL functions for
slots drive it in the same way.

Invariants:
1. Every commit up to `position` has been delivered, and no further commit can appear there (rule X2).
2. A transaction's messages depend only on the stored versions, so a replay is identical, apart from descriptions.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing
from itertools import chain, groupby, islice, pairwise
from typing import Final, Protocol

from txndb.exceptions import SnapshotTooOldError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.memory.budget import MemoryBudget
from txndb.primitives.ids import Timestamp, physical_us
from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.catalog.leases import CatalogLeases
from txndb.sql.catalog.slots import Slot, invalid_slot
from txndb.sql.executor.spill.spool import Spool
from txndb.sql.executor.table import TableCodec, table_codec
from txndb.sql.replication.epochs import Epoch, epoch_at, epochs_in
from txndb.sql.replication.feed import ChangeFeed, Window
from txndb.sql.replication.plugin import DELETE, INSERT, UPDATE, Message, Options, PluginContext, TableWriter
from txndb.sql.replication.positions import change_lsn, done_us, end_lsn, end_of
from txndb.sql.replication.slots import PLUGINS
from txndb.sql.replication.sorting import Group, Phase, SortedChanges
from txndb.sql.replication.unique_order import PAGE_ROWS, UniqueOrder, constraining_indexes, in_pages
from txndb.sql.types.datetime.calendar import UNIX_EPOCH_US
from txndb.txn.api import KV, Span
from txndb.txn.buffer.write_buffer import UNLIMITED, WriteBuffer

MESSAGE_OVERHEAD_BYTES: Final = 100
COLLECTED: Final = "the row versions that it needs have been garbage-collected"
_ACTIONS: Final[dict[int, str]] = {Phase.DELETE: DELETE, Phase.UPDATE: UPDATE, Phase.INSERT: INSERT}


class StreamServices(Protocol):
    """The services of a node that a stream uses."""

    kv: KV
    feed: ChangeFeed
    leases: CatalogLeases
    budget: MemoryBudget


def _message_bytes(message: Message) -> int:
    return len(message[1]) + MESSAGE_OVERHEAD_BYTES


class Transaction:
    """The messages of a stream transaction. They are kept until all are known, because LSNs depend on their number."""

    def __init__(self, commit_us: int, budget: MemoryBudget) -> None:
        self.commit_us = commit_us
        self.change_count = 0
        self.begin = b""
        self.commit = b""
        self._budget = budget
        self._body: Spool[Message] = Spool(_message_bytes)

    def add(self, messages: list[Message]) -> None:
        for message in messages:
            self.change_count += message[0]
            self._body.append(message, self._budget)

    def messages(self) -> Iterator[tuple[int, bytes]]:
        """Yield each message with its LSN (rule X7)."""
        yield change_lsn(self.commit_us, 0, self.change_count), self.begin
        number = 0
        for is_change, content in self._body:
            yield change_lsn(self.commit_us, number, self.change_count) if is_change else 0, content
            number += is_change
        yield end_lsn(self.commit_us), self.commit


class Stream:
    """Reads a slot's changes from a position on. Its methods must run under `bridged`, since values may be large."""

    def __init__(
        self,
        services: StreamServices,
        context: PluginContext,
        slot: Slot,
        options: Options,
        start_lsn: int = 0,
    ) -> None:
        self._services = services
        self._context = context
        self._slot_name = slot.name
        self._done_us = done_us(max(start_lsn, slot.confirmed_lsn))
        self._epoch: Epoch | None = None
        self._writers: dict[int, tuple[TableCodec, TableWriter]] = {}
        self._rows_since_pause = 0
        self.plugin = PLUGINS[slot.plugin](context, options)

    @property
    def position(self) -> int:
        return end_lsn(self._done_us)

    @property
    def resolved_ts(self) -> Timestamp:
        return end_of(self._done_us)

    async def open(self) -> list[Span]:
        """Prepare for `advance`, and return the spans that are wanted at the current position."""
        if self._epoch is None:
            known = self._services.leases.current_catalog()
            try:
                epoch = await epoch_at(
                    self._services.kv, self.plugin, self.resolved_ts, known and known.tracking(None)
                )
            except SnapshotTooOldError:
                raise invalid_slot(self._slot_name, COLLECTED) from None
            await self._check_publications(epoch)
            self.plugin.forget_descriptions()
            self._epoch = epoch
        return self._epoch.spans

    async def _check_publications(self, epoch: Epoch) -> None:
        """Raise 42704 for a publication that exists neither in the epoch nor now. One that is newer starts later."""
        kv = self._services.kv
        database_id = self._context.database_id
        for name in self.plugin.publication_names:
            if epoch.catalog.publication(database_id, name) is None:
                present = await epoch_at(kv, self.plugin, kv.snapshot().fix(), epoch.catalog)
                if present.catalog.publication(database_id, name) is None:
                    raise sql_error(SqlState.UNDEFINED_OBJECT, f'publication "{name}" does not exist')

    async def advance(
        self,
        window: Window,
        check_slot: Callable[[], Awaitable[None]],
        deliver: Callable[[Transaction], Awaitable[bool]],
    ) -> None:
        """Deliver the transactions of a window, or of its first part, until `deliver` returns False.

        The slot is checked after the ranges have answered, because one of them may have been recovered by force. After
        an error, the stream can be opened again.
        """
        if window.end <= self.resolved_ts:
            return
        kv = self._services.kv
        first = self._epoch
        assert first is not None
        self._epoch = None
        try:
            epochs = await epochs_in(kv, self.plugin, first, self.resolved_ts, window)
            self._stop_at_dropped_publication(epochs, window)
            with closing(self._new_buffer()) as buffer:
                changes = SortedChanges(buffer, epochs, window)
                await changes.collect(kv, self._services.feed, self.resolved_ts)
                await check_slot()
                if not await self._deliver_all(changes, deliver):
                    return
        except SnapshotTooOldError:
            raise invalid_slot(self._slot_name, COLLECTED) from None
        self._done_us = physical_us(window.end)
        last = [epoch for epoch in epochs if epoch.start <= window.end][-1]
        if last is not first:
            await self._check_publications(last)
        self._epoch = last

    def _stop_at_dropped_publication(self, epochs: list[Epoch], window: Window) -> None:
        database_id = self._context.database_id
        for before, after in pairwise(epochs):
            for name in self.plugin.publication_names:
                if before.catalog.publication(database_id, name) and not after.catalog.publication(
                    database_id, name
                ):
                    window.end = min(window.end, end_of(physical_us(after.start)))

    def _new_buffer(self) -> WriteBuffer:
        return WriteBuffer(UNLIMITED, self._services.budget, self._context.session.info.backend_pid)

    async def _deliver_all(
        self, changes: SortedChanges, deliver: Callable[[Transaction], Awaitable[bool]]
    ) -> bool:
        for commit_us, groups in groupby(changes.groups(), key=lambda group: physical_us(group.commit_ts)):
            transaction = Transaction(commit_us, self._services.budget)
            for group in groups:
                await self._decode(group, transaction)
            wants_more = True
            if transaction.change_count:
                commit_time = commit_us - self._services.kv.clock.time.offset_us - UNIX_EPOCH_US
                transaction.begin = self.plugin.begin(commit_us, commit_time)
                transaction.commit = self.plugin.commit(commit_us, commit_time)
                wants_more = await deliver(transaction)
            self._done_us = commit_us
            if not wants_more:
                return False
        return True

    async def _decode(self, group: Group, transaction: Transaction) -> None:
        epoch = group.epoch
        catalog = epoch.layout_catalogs.get(group.table.primary.id, epoch.catalog)
        if catalog is not self._context.catalog:
            self._context.session.catalog = catalog
            self._writers.clear()
        if group.phase == Phase.TRUNCATE:
            transaction.add(self.plugin.truncate(epoch.truncated_tables(), epoch.truncations))
            return
        codec, writer = self._writer_of(group.table)

        def emit(action: str, old: bytes | None, new: bytes | None) -> None:
            old_row = None if old is None else codec.decode(old)
            transaction.add(writer.messages(action, old_row, None if new is None else codec.decode(new)))

        head = list(islice(group.images, 2))
        pages = in_pages(chain(head, group.images))
        if group.phase == Phase.UPDATE and (
            head[0][0] is None or (len(head) > 1 and constraining_indexes(codec))
        ):
            with closing(self._new_buffer()) as buffer:
                await UniqueOrder(self._services.kv, codec, group, buffer, emit).run(pages)
            return
        for number, page in enumerate(pages):
            for old, new in page:
                emit(_ACTIONS[group.phase], old, new)
            self._rows_since_pause += len(page)
            if number or self._rows_since_pause >= PAGE_ROWS:
                self._rows_since_pause = 0
                await asyncio.sleep(0)

    def _writer_of(self, table: TableDesc) -> tuple[TableCodec, TableWriter]:
        if table.id not in self._writers or self._writers[table.id][0].table is not table:
            self._writers[table.id] = table_codec(self._context.catalog, table), self.plugin.writer(table)
        return self._writers[table.id]
