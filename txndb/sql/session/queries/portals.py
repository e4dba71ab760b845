"""Portals: statements bound to their parameters.

Rows of a portal with a row limit come from the store when they are asked for, as a cursor's do (`cursors`).

Invariants:
1. A query's portal shows its transaction as it was when it was bound: before the transaction writes, the rows still to
   come are read (`settle`), at most `CURSOR_ROWS_MAX` of them.
2. A portal ends with its transaction, or with the savepoint after which it was bound.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Iterable, Sequence
from typing import Any

from txndb.errors import LimitError, SqlError
from txndb.limits import CURSOR_ROWS_MAX
from txndb.sql.session.api import ColumnInfo, Result
from txndb.sql.session.block import Block
from txndb.sql.session.queries.cursors import Cursor
from txndb.sql.session.queries.prepared import PreparedStatement


class Portal:
    """A bound statement, perhaps half read."""

    __slots__ = (
        "_rows_ahead",
        "block",
        "buffer",
        "columns",
        "depth",
        "done",
        "given",
        "last",
        "name",
        "own_block",
        "params",
        "prepared",
        "readable",
        "stream",
        "tag",
    )

    def __init__(self, name: str, prepared: PreparedStatement, params: Sequence[Any], depth: int = 0) -> None:
        self.name = name
        self.prepared = prepared
        self.params = params
        self.columns = prepared.columns
        self.stream: AsyncIterator[list[Any]] | None = None
        self.buffer: list[Any] = []
        self.given = 0
        self.last: list[Any] = []
        """The row that it stands on, which is number `given`; none before the first and after the last."""
        self.done = False
        self.readable = False
        """Whether its query runs, or has run to its end and left rows."""
        self.block: Block | None = None
        self.own_block = False
        """Whether it is a snapshot for this query alone, to be released with it."""
        self.depth = depth
        """How many savepoints were open when it was bound."""
        self._rows_ahead = 1
        """The rows that are read beyond those asked for, to know whether there are more. None with side effects."""
        self.tag = "SELECT 0"
        """Its command tag, but for the count."""

    def begin(
        self,
        block: Block,
        columns: tuple[ColumnInfo, ...] | None,
        stream: AsyncIterator[list[Any]],
        *,
        has_effects: bool,
    ) -> None:
        """Its query runs in `block`."""
        self._rows_ahead = 0 if has_effects else 1
        self.block, self.columns, self.stream, self.readable = block, columns, stream, True

    def hold(self, result: Result) -> None:
        """It has run to its end; these are its rows."""
        self.tag, self.columns, self.buffer = result.tag, result.columns, result.rows
        self.done = self.readable = True

    def _fail(self) -> None:
        """The query is over, not at its end."""
        self.stream, self.done, self.readable, self.buffer = None, True, False, []

    async def read(self, max_rows: int) -> None:
        """Read until there are more rows than asked for, or no more at all (0: all)."""
        try:
            while not self.done and (not max_rows or len(self.buffer) < max_rows + self._rows_ahead):
                assert self.stream is not None and self.block is not None
                batch = await anext(self.stream, None)
                self.block.check_lease()  # that there is no row is an answer too
                if batch is None:
                    self.done = True
                    self.release()
                    await self.block.released()
                else:
                    self.buffer += batch
        except BaseException:
            self._fail()
            raise

    def answer(self, max_rows: int) -> Result:
        """The next of the rows that were read."""
        count = max_rows or len(self.buffer)
        rows, self.buffer = self.buffer[:count], self.buffer[count:]
        self.given += len(rows)
        self.last = rows[-1:] if len(rows) == max_rows else []
        verb, _, number = self.tag.rpartition(" ")
        tag = f"{verb} {len(rows)}" if number.isdigit() else self.tag
        return Result(tag, self.columns, rows, bool(self.buffer) or not self.done)

    def as_cursor(self, block: Block) -> Cursor:
        """A cursor that goes on where it stands."""
        made = Cursor(block, None if self.done else self.stream, self.columns or (), scroll=False)
        made.depth, made.broken = self.depth, not self.readable
        made.text, made.made_us = self.prepared.source.text, self.prepared.made_us
        made.rows = self.last + self.buffer
        made.first = self.given + 1 - len(self.last)
        made.place = made.first if self.given else 0
        return made

    def release(self) -> None:
        """Give back the snapshot that was taken for it, if any; a transaction ends by itself."""
        if self.own_block and self.block is not None:
            self.block.release()

    async def settle(self) -> None:
        """Read what is left: its transaction is about to write (invariant 1). An error of the query is not the write's:
        it is given when the client comes to it, if ever."""
        stream, block = self.stream, self.block
        if stream is None or block is None or self.done:
            return
        rows = list(self.buffer)
        try:
            async for batch in stream:
                block.check_lease()
                rows += batch
                if len(rows) > CURSOR_ROWS_MAX:
                    raise LimitError(
                        f"a portal would hold more than {CURSOR_ROWS_MAX} rows at once in memory"
                    )
            block.check_lease()
        except SqlError as error:
            self.stream, self.buffer = _failing(error), rows
            return
        except BaseException:
            self._fail()
            raise
        self.buffer, self.done = rows, True

    async def close(self) -> None:
        """End the query."""
        stream = self.stream
        self._fail()
        if isinstance(stream, AsyncGenerator):
            await stream.aclose()


async def _failing(error: SqlError) -> AsyncIterator[list[Any]]:
    """What is left of a query that fails there."""
    yield []
    raise error


async def materialize_in(portals: Iterable[Portal], block: Block) -> None:
    """Before `block` writes."""
    for portal in portals:
        if portal.block is block:
            await portal.settle()
