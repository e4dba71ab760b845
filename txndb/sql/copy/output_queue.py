"""Lets worker processes format the rows of a large COPY TO, while the node reads the next ones (rule Z7).

Invariant: the client gets the same lines with and without workers, and an error after the same lines. Workers take only
batches whose formatting cannot fail.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterable, Awaitable, Callable, Sequence
from functools import partial
from typing import Final

from txndb.exceptions import QueryCanceledError, TxndbError
from txndb.resources.pool import Pool
from txndb.sql import types
from txndb.sql.copy.layout import Layout
from txndb.sql.copy.writing import Column, column_writer, texts_of
from txndb.sql.executor.codegen import Row
from txndb.sql.executor.spill.sizes import rows_bytes
from txndb.sql.types.context import Styles
from txndb.sql.types.core import TEXT, TIMESTAMPTZ, reads_names, type_by_oid
from txndb.sql.types.encodings import UTF8
from txndb.sql.types.representations import ValueKind
from txndb.sql.types.zones import Zone

WORKERS_FROM_BYTES = 8 * 1024 * 1024
"""A shorter COPY would be over before a worker has started."""
TASK_ROWS_MIN = 100
TASK_BYTES_MAX: Final = 4 * 1024 * 1024
TASKS_AHEAD: Final = 2
_CHEAP_TO_SEND: Final = frozenset(
    (ValueKind.BOOL, ValueKind.INT, ValueKind.FLOAT, ValueKind.STR, ValueKind.BYTES, ValueKind.UUID)
)

Waiter = Callable[[Awaitable[list[bytes]]], Awaitable[list[bytes]]]


def format_lines(
    layout: Layout, oids: list[int], styles: Styles, offset_s: int, columns: list[Column]
) -> list[bytes]:
    """Format the columns of some rows. This is a task for the pool."""
    env = types.EvalContext(zone=Zone("", offset_s), styles=styles)
    return column_writer(layout, [types.text_formatter(type_by_oid(oid), env) for oid in oids])(columns)


class OutputQueue:
    """Turns the batches of one COPY in the text or CSV format into lines, in their order."""

    def __init__(
        self, layout: Layout, column_types: Sequence[types.SqlType], env: types.EvalContext, pool: Pool
    ) -> None:
        self._layout = layout
        self._column_types = column_types
        self._env = env
        self._styles = env.styles
        self._pool = pool
        self._formatters = [types.text_formatter(one, env) for one in column_types]
        self._write = column_writer(layout, self._formatters)
        self._formatted_bytes = 0

    def lines_of(self, rows: Sequence[Row]) -> list[bytes]:
        """Format a batch in the node."""
        if not rows or not self._column_types:
            return [b"\n"] * len(rows)
        lines = self._write(list(zip(*rows, strict=True)))
        self._formatted_bytes += sum(map(len, lines))
        return lines

    async def stream(
        self, batches: AsyncIterable[list[Row]], wait_for: Waiter
    ) -> AsyncGenerator[list[bytes], None]:
        """Yield the lines of each batch. `wait_for` awaits a task, unless the statement is interrupted."""
        tasks: deque[asyncio.Future[list[bytes]]] = deque()
        failure: TxndbError | None = None
        source = aiter(batches)
        try:
            while True:
                try:
                    rows = await anext(source, None)
                    task = self._task_for(rows) if rows and self._is_worth_sending(rows) else None
                except TxndbError as error:
                    rows, task, failure = None, None, error
                if task is not None:
                    tasks.append(asyncio.ensure_future(self._pool.run(task)))
                while len(tasks) > (0 if task is None else TASKS_AHEAD) and not isinstance(
                    failure, QueryCanceledError
                ):
                    yield await wait_for(tasks[0])
                    tasks.popleft()
                if rows is None:
                    break
                if task is None:
                    yield self.lines_of(rows)
        finally:
            for running in tasks:
                running.cancel()
        if failure is not None:
            raise failure

    def _is_worth_sending(self, rows: list[Row]) -> bool:
        return (
            self._formatted_bytes >= WORKERS_FROM_BYTES
            and len(rows) >= TASK_ROWS_MIN
            and bool(self._column_types)
            and self._layout.encoding == UTF8
            and self._pool.has_workers()
            and rows_bytes(rows) <= TASK_BYTES_MAX
        )

    def _task_for(self, rows: list[Row]) -> Callable[[], list[bytes]]:
        """Return the task for a batch. Columns that a worker cannot format are sent as text."""
        columns: list[Column] = list(zip(*rows, strict=True))
        oids = [one.oid for one in self._column_types]
        for at, column_type in enumerate(self._column_types):
            if not self._can_send(column_type):
                columns[at] = texts_of(columns[at], self._formatters[at])
                oids[at] = TEXT.oid
        return partial(format_lines, self._layout, oids, self._styles, self._env.zone.fixed or 0, columns)

    def _can_send(self, column_type: types.SqlType) -> bool:
        if (
            column_type.oid == TIMESTAMPTZ.oid
        ):  # The machine's rules of time zones may have changed since the start.
            return self._env.zone.fixed is not None and self._styles.date == "ISO"
        return (
            column_type.kind in _CHEAP_TO_SEND
            and column_type.category != "R"
            and not reads_names(column_type)
        )
