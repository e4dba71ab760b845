"""Holds the input of a large COPY FROM back while worker processes parse it (rule Z7).

Invariant: the rows reach the statement in the same pieces with and without workers. Its batches, its first error and
the lines in its messages are therefore the same. A worker never reports an error: it leaves its records to the node.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable
from functools import partial
from typing import Final, NamedTuple

from txndb.memory.budget import Reservation
from txndb.resources.pool import Pool
from txndb.sql.copy.binary import BinaryReader
from txndb.sql.copy.columns import PreparedColumn
from txndb.sql.copy.rows import Piece, RowBuffer, RowReader

WORKERS_FROM_BYTES = 8 * 1024 * 1024
"""A shorter COPY would be over before a worker has started."""
TASK_BYTES = 2 * 1024 * 1024
"""The memory of one task's records and fields. With rows of the usual kind, their text is a third of that."""
OBJECT_BYTES: Final = 64
TASKS_AHEAD: Final = 2
"""Storing rows takes longer than parsing them, so more tasks would only take memory."""
RECORD_LENGTH_MAX = 32 * 1024
"""The node parses a longer record itself, because its values count towards the memory budget."""


class Step(NamedTuple):
    """A piece of the input whose turn has come."""

    size_bytes: int
    is_last: bool
    append_rows: Callable[[RowBuffer], None]
    """It raises the error of a malformed record after appending the rows before it."""


class _Group(NamedTuple):
    pieces: list[Piece]
    memory_bytes: int
    parsing: asyncio.Future[list[PreparedColumn] | None]


class InputQueue:
    """Turns the chunks of one COPY's input into steps, in their order."""

    def __init__(self, reader: RowReader | BinaryReader, pool: Pool, reservation: Reservation) -> None:
        self._reader = reader
        self._pool = pool
        self._reservation = reservation
        self._received_bytes = 0
        self._gathered: list[Piece] = []
        self._gathered_bytes = 0
        self._groups: deque[_Group] = deque()

    @property
    def holds_input(self) -> bool:
        return bool(self._gathered or self._groups)

    async def add(self, data: bytes, *, is_last: bool) -> AsyncIterator[Step]:
        """Take a short chunk of input, and yield the steps that are due. After the last chunk, all are."""
        reader = self._reader
        if isinstance(reader, BinaryReader):
            yield Step(len(data), is_last, partial(reader.feed, data, last=is_last))
            return
        self._received_bytes += len(data)
        piece = reader.split(data, last=is_last)
        is_held = self._may_hold(reader, piece)
        if is_held:
            object_count = (len(piece.records) + 1) * (reader.column_count + 1)
            self._gathered.append(piece)
            self._gathered_bytes += 2 * sum(map(len, piece.records)) + OBJECT_BYTES * object_count
            self._count_memory()
        if self.holds_input:
            async for step in self.release(tasks_left=TASKS_AHEAD if is_held else 0):
                yield step
        if not is_held:
            yield Step(len(data), is_last, partial(reader.take, piece))

    async def release(self, *, tasks_left: int = 0) -> AsyncIterator[Step]:
        """Yield the steps of the input that was held back, except for that of the latest `tasks_left` tasks."""
        reader = self._reader
        assert isinstance(reader, RowReader)
        if self._gathered_bytes >= TASK_BYTES or (self._gathered and not tasks_left):
            self._submit(reader)
        while len(self._groups) > tasks_left:
            columns = await self._groups[0].parsing
            end = 0
            for held in self._groups.popleft().pieces:
                first, end = end, end + len(held.records)
                prepared = columns and [column.part(first, end) for column in columns]
                yield Step(held.size_bytes, False, partial(reader.take, held, prepared=prepared))
            self._count_memory()

    def _may_hold(self, reader: RowReader, piece: Piece) -> bool:
        return (
            self._received_bytes >= WORKERS_FROM_BYTES
            and reader.reads_columns
            and not piece.is_last
            and piece.error is None
            # Only the first record can have begun in an earlier chunk.
            and not (piece.records and len(piece.records[0]) > RECORD_LENGTH_MAX)
            and bool(self._gathered or self._can_begin_task())
        )

    def _can_begin_task(self) -> bool:
        return self._pool.has_workers() and self._reservation.budget.has_room_for(TASK_BYTES)

    def _count_memory(self) -> None:
        held_bytes = self._gathered_bytes + sum(group.memory_bytes for group in self._groups)
        self._reservation.pin(held_bytes, may_refuse=False)

    def _submit(self, reader: RowReader) -> None:
        records = [record for piece in self._gathered for record in piece.records]
        parsing = asyncio.ensure_future(self._pool.run(reader.preparation_of(records)))
        self._groups.append(_Group(self._gathered, self._gathered_bytes, parsing))
        self._gathered = []
        self._gathered_bytes = 0

    def abandon(self) -> None:
        """Drop the input that was held back, because the statement has failed."""
        self._gathered.clear()
        while self._groups:
            self._groups.pop().parsing.cancel()
        self._reservation.close()
