"""Runs a query on this node's columnar copies, as of a snapshot timestamp (rule V3).

For each range, the node first makes sure that its replica has every version up to that timestamp. Unless the timestamp
is closed, it asks the leaseholder for a read index, and waits until the replica has applied it. Then it applies the
copy's queued changes to DuckDB.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Iterable, Iterator
from contextlib import contextmanager
from itertools import chain
from typing import TYPE_CHECKING, Any, Final, TypeVar

import msgspec

from txndb.cluster.columnar.copies import NodeCopies
from txndb.cluster.columnar.copy import Copy, Span, no_rows
from txndb.cluster.role import NodeRole
from txndb.exceptions import ColumnarError, ColumnarStoreError, ShutdownError, TxndbError
from txndb.primitives.ids import RangeId, Timestamp
from txndb.ranges import api
from txndb.ranges.stale import readable_ts
from txndb.ranges.state import RangeState
from txndb.sql.catalog.columnar import ColumnarSql, CopiedTable, Demand, Summaries

if TYPE_CHECKING:
    import pyarrow as pa

    from txndb.storage.duck import Statement


T = TypeVar("T")
CATCH_UP_S: Final = 5.0
"""How long a replica may take to catch up. After that the statement reads the row store, which can wait longer."""


Spans = dict[str, list[Span]]
"""The key spans to read, by the name of a table's copy. Nothing is read of a table that is missing."""


class CurrentCopies(msgspec.Struct, frozen=True):
    """Columnar copies that have been brought up to a snapshot timestamp.

    Each is paired with its `Copy.clears` at that time, so that `check` can detect rows that were removed later.
    """

    at: Timestamp
    spans: Spans | None
    """The spans in which the copies are current, or None for all."""
    copies: list[tuple[Copy, int]]

    @property
    def summaries(self) -> Summaries:
        return {copy.table.name: copy.summaries for copy, _ in self.copies}

    def check(self) -> None:
        for copy, clears in self.copies:
            if copy.is_dropped or copy.clears != clears:
                raise ColumnarError(
                    "a table's columnar copy was dropped during the query, or lost rows because a replica moved"
                )
            if self.at < copy.lowest:
                raise ColumnarError(
                    f"the query reads at timestamp {self.at}, but a table's columnar copy only "
                    f"has data from timestamp {copy.lowest} on"
                )

    def covers(self, spans: Spans | None) -> bool:
        known = self.spans
        if known is None or spans is None:
            return known is None
        return all(set(wanted).issubset(known.get(name, ())) for name, wanted in spans.items())

    def statement(
        self, sql: ColumnarSql, tables: Iterable[CopiedTable], spans: Spans | None, summaries: Summaries
    ) -> Statement:
        """Complete a query so that it reads these spans of its tables.

        `summaries` are those from which it was generated. Raise `ColumnarError` if one of their columns is unusable.
        """
        text = sql.text
        parameters = dict(sql.parameters)
        copies = {copy.table.name: copy for copy, _ in self.copies}
        for table in tables:
            if spans is not None and table.name not in spans:
                text = text.replace(table.placeholder, no_rows(table))
                continue
            copy = copies[table.name]
            if summaries.get(table.name, {}).keys() - copy.summaries.keys():
                raise ColumnarError("a column has a value that a columnar copy cannot represent")
            own_spans = None if spans is None else spans[table.name]
            text = text.replace(table.placeholder, copy.visible_rows(self.at, own_spans, parameters))
        return text, parameters


class LocalReads:
    """Runs columnar query tasks on this node's copies, after waiting for its replicas to catch up."""

    def __init__(self, node: NodeRole, copies: NodeCopies) -> None:
        self._node = node
        self._copies = copies
        self._waiters: list[asyncio.Future[None]] = []
        copies.after_write = self._wake

    def replicas(self, start: bytes, end: bytes) -> list[RangeState]:
        """Return this node's replicas that overlap a key span, in key order, or [] if they do not cover all of it."""
        states = (slot.replica.state for slot in self._node.store.table.overlapping(start, end))
        overlapping = [state for state in states if state is not None]
        for state in overlapping:
            if state.descriptor.start > start:
                return []
            start = state.descriptor.end
        return overlapping if start >= end else []

    async def prepare(self, demand: Demand, spans: Spans | None = None) -> CurrentCopies:
        """Bring the copies up to the query's snapshot, by default in all their spans. Raises `ColumnarError`."""
        for table in demand.tables if demand.counts or demand.waits else ():
            self._copies.request(table, waits=demand.waits)
        tables = [table for table in demand.tables if spans is None or table.name in spans]
        copies = [await self._copies.built(table, waits=demand.waits) for table in tables]
        current = CurrentCopies(demand.at, spans, [(copy, copy.clears) for copy in copies])
        current.check()
        try:
            async with asyncio.timeout(CATCH_UP_S):
                lists = [table.spans for table in tables] if spans is None else spans.values()
                await self._catch_up(chain.from_iterable(lists), demand.at)
        except TxndbError as error:
            raise ColumnarError(error.message) from error
        except TimeoutError:
            raise ColumnarError(
                f"this node's replicas did not catch up with the query's timestamp within {CATCH_UP_S:g} s: "
                "a replica is lagging, or its leaseholder is unavailable"
            ) from None
        for copy in copies:
            await self._copies.fold(copy)
        current.check()
        return current

    async def run(self, demand: Demand, current: CurrentCopies, sql: ColumnarSql, bytes_max: int) -> pa.Table:
        """Run a query on prepared copies, and return an Arrow table."""
        statement = current.statement(sql, demand.tables, current.spans, {})
        with self.using_duckdb():
            result = await self._copies.workers.query(
                statement, sql.string_bytes, bytes_max, patience_s(demand)
            )
        current.check()
        return result

    @contextmanager
    def using_duckdb(self) -> Iterator[None]:
        """React to the errors of DuckDB that concern the whole node."""
        try:
            yield
        except ColumnarError as error:
            if self._copies.is_stopping:  # the statement must not begin again on rows
                raise ShutdownError("canceling statement because the node is shutting down") from error
            if isinstance(error, ColumnarStoreError):
                self._copies.on_failure(error.message)
            raise

    async def _catch_up(self, spans: Iterable[Span], at: Timestamp) -> None:
        """Wait until the engine has all versions of the spans up to a timestamp."""
        pieces = []
        for start, end in spans:
            if not (states := self.replicas(start, end)):
                raise ColumnarError("this node does not store all ranges that the query reads")
            for state in states:
                low = max(start, state.descriptor.start)
                high = min(end, state.descriptor.end)
                if not state.gc_threshold <= at <= readable_ts(state, low, high):
                    pieces.append((low, high))
        await in_parallel(self._catch_up_with_leaseholder(start, end, at) for start, end in pieces)

    async def _catch_up_with_leaseholder(self, start: bytes, end: bytes, at: Timestamp) -> None:
        sender = self._node.sender
        while start < end:
            deadline_us = sender.deadline_us()
            piece_end = min(end, (await sender.route(start, deadline_us)).end)
            answer = await sender.send(start, api.ReadIndex(at, start, piece_end), deadline_us)
            if isinstance(answer, api.AppliedIndex):
                state = await self._applied(answer.range_id, answer.index)
                if not state.descriptor.contains_span(start, piece_end) or at < state.gc_threshold:
                    raise ColumnarError(
                        "a range changed its boundaries or was garbage-collected during the query"
                    )
                start = piece_end

    async def _applied(self, range_id: RangeId, index: int) -> RangeState:
        while True:
            slot = self._node.store.slots.get(range_id)
            state = slot.replica.state if slot is not None else None
            if state is not None and state.applied_index >= index:
                return state
            self._waiters.append(asyncio.get_running_loop().create_future())
            await self._waiters[-1]

    def _wake(self) -> None:
        while self._waiters:
            if not (waiter := self._waiters.pop()).done():
                waiter.set_result(None)


def patience_s(demand: Demand) -> float | None:
    """Return how long a query may wait for a free worker thread: as long as it is expected to take on rows."""
    return None if demand.waits else demand.row_cost_us / 1e6


def abandon(tasks: Iterable[asyncio.Future[Any]]) -> None:
    """Cancel tasks, whose errors no longer matter."""
    for task in tasks:
        task.cancel()
        task.add_done_callback(lambda done: done.cancelled() or done.exception())


async def in_parallel(work: Iterable[Coroutine[Any, Any, T]]) -> list[T]:
    """Return the results of coroutines. The first error cancels the rest."""
    tasks = list(map(asyncio.ensure_future, work))
    try:
        return list(await asyncio.gather(*tasks))
    except (Exception, asyncio.CancelledError):
        abandon(tasks)
        raise
