"""COPY FROM STDIN and TO STDOUT.

COPY FROM is one INSERT in batches: the lines of each batch are parsed, checked and buffered together, all in one
transaction (the block's, or one of its own that commits at the end). The data cannot be requested again, so a
transaction that needs a retry fails with 40001.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from operator import add
from typing import Any

from msgspec.structs import replace

from txndb.errors import (
    FeatureNotSupportedError,
    QueryCanceledError,
    RetryError,
    SqlError,
    TxndbError,
    sql_error,
)
from txndb.sql import types
from txndb.sql.binder.targets import has_instead, view_as_table
from txndb.sql.catalog.descriptors import TableDesc, ViewDesc, column_type, is_rowid
from txndb.sql.commands.copy.binary import HEADER, TRAILER, BinaryReader, row_writer
from txndb.sql.commands.copy.bulk_load import BulkLoader, bulk_loader_for
from txndb.sql.commands.copy.layout import Layout, layout_of
from txndb.sql.commands.copy.rows import RowBuffer, RowReader
from txndb.sql.commands.copy.writing import header_line, line_writer
from txndb.sql.ddl.lookup import find_table, maybe_table, schema_id_of
from txndb.sql.executor.codegen import Batch, Codegen, batch_project
from txndb.sql.executor.constraint_queue import run_after_checks
from txndb.sql.executor.executable import Executable
from txndb.sql.executor.modify.modify_table import ModifyTable
from txndb.sql.parse import ast
from txndb.sql.plan.expr import Call, Col, Expr, Param, transform
from txndb.sql.plan.physical import ConstantRows, InsertPlan
from txndb.sql.session.api import Result
from txndb.sql.session.block import Block, reading
from txndb.sql.session.planning.source import Source
from txndb.sql.session.session import Session
from txndb.sql.session.timeouts import Bound

BATCH_ROWS = 1000

PIECE_BYTES_MAX = 16 * 1024
"""This much input is parsed at once, in a few milliseconds, before the node's other tasks get a turn."""


async def start_copy(session: Session, node: ast.Copy, _s: Source, _p: object, block: Block | None) -> Result:
    """Start a COPY. The result holds the object through which the caller sends or receives the data."""
    if node.direction == "FROM":
        return await _copy_from(session, node, block)
    return await _copy_to(session, node, block)


# --- FROM


async def _copy_from(session: Session, node: ast.Copy, block: Block | None) -> Result:
    if node.where is not None:
        raise FeatureNotSupportedError("COPY FROM … WHERE is not supported", position=node.pos)
    assert node.table is not None
    owns_block = block is None
    used = block if block is not None else session.transactions.open_copy(read_only=False)
    try:
        used.write_txn("COPY FROM")
        info = session.context.info
        catalog = await used.tracking_catalog()
        view = catalog.relation(info.database_id, node.table.name, schema_id_of(catalog, info, node.table))
        table = (
            view_as_table(view)
            if isinstance(view, ViewDesc) and has_instead(view, "INSERT")
            else find_table(catalog, info, node.table)
        )
        names = _copied_columns(table, node)
        row = tuple(ast.Param(index=i) for i in range(1, len(names) + 1))
        insert = ast.Insert(
            table=node.table,
            alias=None,
            columns=names,
            column_positions=(0,) * len(names),
            overriding="SYSTEM",
            source=ast.Query(body=ast.Values(rows=(row,))),
            pos=node.pos,
        )
        key = f"COPY {node.table} ({', '.join(names)})"
        _, found = await session.planner.planned(Source(key, node=insert), used)
        if info.acl_checker(catalog).is_under_policies(table):
            raise FeatureNotSupportedError(
                "COPY FROM not supported with row-level security", hint="Use INSERT."
            )
        columns = {c.name: column_type(c) for c in table.columns if not c.hidden}
        layout = layout_of(node, session.context.settings.get("client_encoding"), names, tuple(columns))
        column_types = [columns[name] for name in names]
        reader: RowReader | BinaryReader
        if layout.binary:
            reader = BinaryReader(names, column_types, session.env)
        else:
            reader = RowReader(layout, names, column_types, session.env)
        batch = RowBuffer(table.name, binary=layout.binary)
        return Result("COPY", copy=CopyFrom(session, used, owns_block, found, reader, batch, len(names)))
    except BaseException:
        if owns_block:
            await used.rollback()
        raise


def _copied_columns(table: TableDesc, node: ast.Copy) -> tuple[str, ...]:
    """The columns of the data: those named, or all that are not generated."""
    for name in node.columns:
        column = table.column(name)
        if column is not None and column.generated is not None:
            detail = "Generated columns cannot be used in COPY."
            raise sql_error("42P10", f'column "{name}" is a generated column', detail=detail)
    return node.columns or tuple(c.name for c in table.columns if not c.hidden and c.generated is None)


class CopyFrom:
    """A running COPY FROM STDIN, to which the caller writes the data."""

    def __init__(
        self,
        session: Session,
        block: Block,
        owns_block: bool,
        found: Executable,
        reader: RowReader | BinaryReader,
        batch: RowBuffer,
        column_count: int,
    ) -> None:
        self.session = session
        self.since_s = asyncio.get_running_loop().time()
        self.block = block
        self.owns_block = owns_block
        self.then: Callable[[], Awaitable[None]] | None = None
        self.reader = reader
        self.batch = batch
        self.column_count = column_count
        """Number of columns of a line."""
        self.binary = batch.binary
        assert isinstance(found.operator, ModifyTable)
        self.insert = found.operator
        self.stored = _stored_rows(found)
        table = found.operator.target.table
        self.found = found
        self.checks_at_end = (
            any(key.table_id == table.id for key in table.foreign_keys)
            or bool(table.strategy)
            or table.ancestor_is_referenced
            or found.calls
        )
        """Whether checks wait for the end of the data: a row may refer to a later one, and AFTER triggers see all."""
        self.count = 0
        self.loader: BulkLoader | None = None
        assert block.catalog is not None
        self.x = session.context.exec_context(block, block.catalog, ())

    def bound(self) -> Bound | None:
        """Return how long to wait for the next data, and the error to raise after that."""
        return self.session.guard.running_timeout(self.since_s)

    async def write(self, chunk: bytes) -> None:
        """Take a chunk; errors end the COPY and fail its transaction."""
        await self._run_guarded(self._take(chunk))

    async def _run_guarded(self, work: Awaitable[None]) -> None:
        try:
            await self.session.guard.run(work, self.since_s)
        except BaseException:
            self._stop_sending()
            if self.owns_block:
                await self.block.rollback()  # after a cancel or timeout, no other code rolls it back
            raise

    async def _take(self, chunk: bytes, last: bool = False) -> None:
        batch = self.batch
        try:
            for start in range(0, len(chunk) or 1, PIECE_BYTES_MAX):
                try:
                    self.reader.feed(chunk[start : start + PIECE_BYTES_MAX], batch, last=last)
                except TxndbError:
                    if not self.found.calls:  # a trigger may fix an invalid row
                        await self.found.enter(self.x, self._check)
                    raise
                while len(batch.rows) >= BATCH_ROWS or (last and batch.rows):
                    await self.found.enter(self.x, self._flush)
                    await asyncio.sleep(0)
        except TxndbError as error:
            raise await self._fail(error) from None

    async def _check(self) -> None:
        """Check the constraints of the rows before a malformed one, because their errors come first."""
        rows = self.batch.rows
        if rows and (
            bad := await self.insert.target.constraints.first_violation(
                await self.x.call(self.stored, rows), self.x
            )
        ):
            bad[1].context = self.batch.context_with_text(bad[0])
            raise bad[1]

    async def _flush(self) -> None:
        batch = self.batch
        given = batch.rows[:BATCH_ROWS]
        if not self.count and len(given) == BATCH_ROWS and not self.found.calls:
            self.loader = await bulk_loader_for(self.block, self.insert.target)
        try:
            done = await (self.loader or self.insert).insert(await self.x.call(self.stored, given), self.x)
        except SqlError as error:
            if error.row is not None:
                unique = error.code == "23505"
                error.context = batch.context_of(error.row) if unique else batch.context_with_text(error.row)
            raise
        self.count += len(given) if done is None else done[0]
        batch.clear(len(given))
        if self.x.changed is not None and not self.checks_at_end:
            await run_after_checks(self.x)

    async def finish(self) -> str:
        """Handle the end of the data, and return the command tag."""
        await self._run_guarded(self._finish())
        return f"COPY {self.count}"

    async def _finish(self) -> None:
        await self._take(b"", last=True)
        try:
            if self.loader is not None:
                await self.loader.writer.finish()
            if self.found.calls and not self.count:  # statement triggers fire even without rows
                await self.found.enter(self.x, self._flush)
            await run_after_checks(self.x)
        except TxndbError as error:
            raise await self._fail(error) from None
        if self.owns_block:
            await self.session.transactions.commit(self.block)
        elif self.then is not None:
            await self.then()

    async def abort(self, message: str) -> None:
        """Fail the COPY because the client gave up or took too long."""
        raise await self._fail(QueryCanceledError(f"COPY from stdin failed: {message}"))

    def _stop_sending(self) -> None:
        if self.loader is not None:
            self.loader.writer.abandon()

    async def _fail(self, error: TxndbError) -> TxndbError:
        self._stop_sending()
        if self.owns_block:
            try:
                found = await self.block.error_to_report(error)
            finally:
                await self.block.rollback()
            if found is not error and isinstance(found, RetryError):
                return RetryError("COPY lost its transaction to a conflict", detail=error.message)
            return found
        return await self.session.transactions.failed(error)


def _stored_rows(found: Executable) -> Batch:
    """A function from the values read to rows as the table stores them, with defaults for the columns that the data
    lacks. The plan is that of one row of parameters; the parameters become columns of the values read, which have
    the table's types already."""
    plan = found.plan.root
    assert isinstance(plan, InsertPlan) and isinstance(plan.source, ConstantRows)
    count = len(found.param_types)
    cells: list[Expr] = []
    for cell in plan.source.exprs[0]:
        inner = cell
        while isinstance(inner, Call) and inner.cast:
            inner = inner.args[0]
        plain = Col(inner.type, inner.index) if isinstance(inner, Param) else None
        cells.append(
            plain or transform(cell, lambda e: Col(e.type, e.index) if isinstance(e, Param) else None)
        )
    gen = Codegen({at: at for at in range(count + 1)}, 0)
    rowid = next(filter(is_rowid, plan.table.columns), None)
    if rowid is None:
        return batch_project(gen, cells)
    cells[rowid.position] = Col(column_type(rowid), count)
    project, floor = batch_project(gen, cells), rowid.min_rowid

    def with_rowids(rows: Any, params: Any, context: Any) -> Any:
        """Hidden row ids are drawn together, as one more column."""
        rowids = context.session.sequences.next_rowids(len(rows), floor)
        return project(list(map(add, rows, zip(rowids))), params, context)

    return with_rowids


# --- TO


async def _copy_to(session: Session, node: ast.Copy, block: Block | None) -> Result:
    query = node.query
    if query is None:
        assert node.table is not None
        targets = tuple(ast.Target(expr=ast.ColumnRef(parts=(c,))) for c in node.columns) or (
            ast.Target(expr=ast.Star()),
        )
        with reading(session.services, block) as used:
            found_table = maybe_table(await used.tracking_catalog(), session.context.info, node.table)
        if found_table is not None and found_table.strategy:
            message = f'cannot copy from partitioned table "{found_table.name}"'
            raise sql_error("42809", message, hint="Use COPY (SELECT ...) TO.")
        if found_table is not None and any(c.generated is not None for c in found_table.columns):
            copied = _copied_columns(found_table, node)
            targets = tuple(ast.Target(expr=ast.ColumnRef(parts=(c,))) for c in copied)
        body = ast.Select(targets=targets, from_=(ast.TableRef(name=replace(node.table, only=True)),))
        query = ast.Query(body=body, pos=node.pos)
    if not isinstance(query, ast.Query):
        raise FeatureNotSupportedError("COPY of a data-changing statement", position=node.pos)
    statement_block = session.transactions.open_copy(read_only=True) if block is None else block
    try:
        # the query has no text of its own, so its syntax tree is the cache key
        _, found = await session.planner.planned(Source(repr(query), node=query), statement_block)
        if found.plan.as_of is not None:
            raise FeatureNotSupportedError("COPY of a query AS OF SYSTEM TIME", position=node.pos)
        names = [c.name for c in found.output or ()]
        catalog = await statement_block.current_catalog()
        table = None if node.table is None else maybe_table(catalog, session.context.info, node.table)
        known = names if table is None else [c.name for c in table.columns if not c.hidden]
        layout = layout_of(node, session.context.settings.get("client_encoding"), names, known)
    except BaseException:
        if block is None:
            statement_block.release()
        raise
    return Result("COPY", copy=CopyTo(session, layout, statement_block, block is None, found))


class CopyTo:
    """A running COPY TO STDOUT, over which the caller iterates to get the data."""

    def __init__(
        self, session: Session, layout: Layout, block: Block, owns_block: bool, found: Executable
    ) -> None:
        self.session = session
        self.since_s = asyncio.get_running_loop().time()
        self.layout = layout
        self.binary = layout.binary
        self.block = block
        self.owns_block = owns_block
        self.then: Callable[[], Awaitable[None]] | None = None
        self.found = found
        self.tag = "COPY 0"

    @property
    def column_count(self) -> int:
        """Number of columns of a line."""
        return len(self.found.output or ())

    async def __aiter__(self) -> AsyncIterator[list[bytes]]:
        session, block = self.session, self.block
        output = self.found.output or ()
        if self.binary:
            lines = row_writer([c.type for c in output], session.env)
        else:
            lines = line_writer(self.layout, [types.text_formatter(c.type, session.env) for c in output])
        count, start = 0, HEADER if self.binary else b""
        assert block.catalog is not None
        x = session.context.exec_context(block, block.catalog, self.found.parameters(()))
        try:
            if self.layout.header:
                yield [header_line(self.layout, [c.name for c in output])]
            stream = self.found.stream(x, to_the_end=True)
            while (batch := await session.guard.run(anext(stream, None), self.since_s)) is not None:
                block.check_lease()
                count += len(batch)
                written = lines(batch)
                if start and written:  # the header goes with the first row
                    written[0], start = start + written[0], b""
                yield written
            block.check_lease()
            if self.binary:
                yield [start + TRAILER]
        except TxndbError as error:
            raise await session.transactions.failed(await block.error_to_report(error)) from None
        finally:
            if self.owns_block:
                block.release()
        if self.then is not None:
            await session.guard.run(self.then(), self.since_s)
        self.tag = f"COPY {count}"
