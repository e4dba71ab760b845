"""COPY TO STDOUT: an ordinary statement whose rows are sent as COPY data."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from contextlib import aclosing

from msgspec.structs import replace

from txndb.exceptions import FeatureNotSupportedError, TxndbError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql import types
from txndb.sql.catalog.activity import CopyStatement
from txndb.sql.copy.binary import HEADER, TRAILER, row_writer
from txndb.sql.copy.layout import Layout, copied_columns, layout_of
from txndb.sql.copy.writing import header_line, line_writer
from txndb.sql.ddl.lookup import maybe_table
from txndb.sql.executor.writes.writer import in_turns
from txndb.sql.parse import ast
from txndb.sql.plan.physical import OutputColumn
from txndb.sql.session.api import Result, RowStream
from txndb.sql.session.blocks.block import Block, reading
from txndb.sql.session.planning.source import Source
from txndb.sql.session.running.destinations import ToResult
from txndb.sql.session.running.execution import Destination, Execution
from txndb.sql.session.running.streaming import StoredResult
from txndb.sql.session.session import Session


async def copy_to(session: Session, node: ast.Copy, block: Block | None) -> Result:
    query = node.query
    table_columns = None
    table_id = 0
    if query is None:
        assert node.table is not None
        targets = tuple(ast.Target(expr=ast.ColumnRef(parts=(c,))) for c in node.columns) or (
            ast.Target(expr=ast.Star()),
        )
        with reading(session.services, block) as used:
            found_table = maybe_table(
                await used.catalog_use.tracking_catalog(), session.context.info, node.table
            )
        if found_table is not None and found_table.strategy:
            message = f'cannot copy from partitioned table "{found_table.name}"'
            raise sql_error(SqlState.WRONG_OBJECT_TYPE, message, hint="Use COPY (SELECT ...) TO.")
        if found_table is not None and any(c.generated is not None for c in found_table.columns):
            copied = copied_columns(found_table, node)
            targets = tuple(ast.Target(expr=ast.ColumnRef(parts=(c,))) for c in copied)
        if found_table is not None:
            table_id = found_table.id
            table_columns = [column.name for column in found_table.columns if not column.hidden]
        body = ast.Select(targets=targets, from_=(ast.TableRef(name=replace(node.table, only=True)),))
        query = ast.Query(body=body, pos=node.pos)
    # The query has no text of its own, so its syntax tree is the cache key.
    source = Source(repr(query), node=query)
    progress = session.context.info.copy_statement = CopyStatement("COPY TO", table_id)
    destination = _ToCopy(session, node, table_columns, progress)
    try:
        await session.runner.run(source, (), block, destination)
    except TxndbError as error:
        if destination.copy is None:
            raise
        destination.copy.error = await session.transactions.failed(error)
    finally:
        session.context.info.copy_statement = None
    return Result("COPY", copy=destination.copy)


class CopyTo:
    """A running COPY TO STDOUT, over which the caller iterates to get the data."""

    def __init__(
        self, session: Session, layout: Layout, output: Sequence[OutputColumn], progress: CopyStatement
    ) -> None:
        self.binary = layout.binary
        self.column_count = len(output)
        self.then: Callable[[], Awaitable[None]] | None = None
        self.on_success: Callable[[str], None] = lambda tag: None
        self.on_failure: Callable[[], None] = lambda: None
        self.tag = "COPY 0"
        self.error: TxndbError | None = None
        """An error that occurred while the first rows were read. As in PostgreSQL, the client gets it after the COPY
        has begun.
        """
        self._guard = session.guard
        self._since_s = asyncio.get_running_loop().time()
        self._info = session.context.info
        self._progress = progress
        self._first: deque[list[bytes]] = deque()
        self._rest: RowStream | None = None
        self._may_be_cancelled = True
        if layout.header:
            self._first.append([header_line(layout, [column.name for column in output])])
        column_types = [column.type for column in output]
        if self.binary:
            self._lines = row_writer(column_types, session.env)
        else:
            self._lines = line_writer(
                layout, [types.text_formatter(one, session.env) for one in column_types]
            )

    async def start(self, execution: Execution) -> None:
        """Read and encode the first rows. A statement that writes is read to its end, so that nothing can fail after
        its implicit transaction has committed.
        """
        result = await ToResult(self._guard, streams=True).receive(execution)
        self._rest = result.rest
        self._may_be_cancelled = not execution.commits_at_once
        async for piece in in_turns(len(result.rows)):
            self._first.append(self._counted(self._lines(result.rows[piece.start : piece.stop])))
        if isinstance(result.rest, StoredResult) and execution.commits_at_once:
            for rows in result.rest.rows.pieces():
                self._lines(rows)  # A value may not exist in the client's encoding.
                await asyncio.sleep(0)

    async def __aiter__(self) -> AsyncIterator[list[bytes]]:
        try:
            async with aclosing(self._all_lines()) as batches:
                async for lines in batches:
                    yield lines
        except BaseException:
            self.on_failure()
            raise
        self.on_success(self.tag)

    async def _all_lines(self) -> AsyncGenerator[list[bytes], None]:
        self._info.copy_statement = self._progress
        try:
            if self.error is not None:
                raise self.error
            while self._first:
                yield self._first.popleft()
                if self._may_be_cancelled:
                    await self._guard.run(asyncio.sleep(0), self._since_s)
            if self._rest is not None:
                async for rows in self._rest:
                    yield self._counted(self._lines(rows))
        finally:
            self._info.copy_statement = None
            if self._rest is not None:
                await self._rest.close()
        if self.binary:
            yield [TRAILER if self._progress.tuples_processed else HEADER + TRAILER]
        if self.then is not None:
            await self._guard.run(self.then(), self._since_s)
        self.tag = f"COPY {self._progress.tuples_processed}"

    def _counted(self, lines: list[bytes]) -> list[bytes]:
        if (
            self.binary and lines and not self._progress.tuples_processed
        ):  # The header goes with the first row.
            lines[0] = HEADER + lines[0]
        self._progress.tuples_processed += len(lines)
        self._progress.bytes_processed += sum(map(len, lines))
        return lines


class _ToCopy(Destination[None]):
    """Sends the rows to the client as COPY data. The options are checked before the statement runs."""

    def __init__(
        self, session: Session, node: ast.Copy, table_columns: list[str] | None, progress: CopyStatement
    ) -> None:
        self._progress = progress
        self.copy: CopyTo | None = None
        self._session = session
        self._node = node
        self._table_columns = table_columns

    async def receive(self, execution: Execution) -> None:
        session = self._session
        output = execution.executable.output
        if output is None:
            raise FeatureNotSupportedError("COPY query must have a RETURNING clause")
        names = [column.name for column in output]
        encoding = session.context.settings.get("client_encoding")
        layout = layout_of(self._node, encoding, names, self._table_columns or names)
        self.copy = CopyTo(session, layout, output, self._progress)
        await self.copy.start(execution)
