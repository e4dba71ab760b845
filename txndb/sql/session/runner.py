"""Execution of queries and DML, in the session's transaction or in one of their own.

An autocommit query reads at a snapshot and locks nothing. A query AS OF SYSTEM TIME has a historical snapshot, and is
bound against the catalog as of that time (rule S2).
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Any

from txndb.errors import FeatureNotSupportedError, RetryError, SqlError, TxndbError, sql_error
from txndb.ids import Timestamp, make_timestamp
from txndb.sql.bridge import interruptible
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.executor.executable import Executable
from txndb.sql.parse import ast
from txndb.sql.session.api import Result, column_infos, command_tag
from txndb.sql.session.block import Block, reading
from txndb.sql.session.guard import Guard
from txndb.sql.session.planning.asof import (
    allows_later_timestamp,
    as_of_timestamp,
    query_timestamp,
    trusted_now_us,
)
from txndb.sql.session.planning.planner import Planner, check_described_columns, columns_of
from txndb.sql.session.planning.source import Source
from txndb.sql.session.queries.cursors import Cursor
from txndb.sql.session.queries.portals import Portal
from txndb.sql.session.queries.prepared import PreparedStatement
from txndb.sql.session.streaming import StreamingResult
from txndb.sql.session.transactions import ATTEMPTS_MAX, Transactions
from txndb.sql.types.context import USUAL_STYLES


class QueryRunner:
    """Runs the queries and DML of one session."""

    def __init__(self, planner: Planner, transactions: Transactions, guard: Guard) -> None:
        self.streams_results = False
        """Whether the caller accepts streamed results (`Result.rest`)."""
        self.takes_arrow = False
        """Whether it also accepts `ArrowRows` as the rows of a result."""
        self._guard = guard
        self._planner = planner
        self._transactions = transactions
        self._context = transactions.context
        self._queries = transactions.queries

    async def read(self, source: Source, params: Sequence[object]) -> Result:
        """Run an autocommit query at a snapshot."""
        notice_count = len(self._context.notices)
        for attempt in range(ATTEMPTS_MAX):
            block = self._transactions.new_block(read_only=True)
            block.must_be_newest = attempt > 0
            rest = None
            try:
                result = await self.run(block, source, params, self.streams_results)
                rest = result.rest
                if rest is None:
                    block.apply_notifies()
                return result
            except TxndbError as error:
                found = await block.error_to_report(error)
                if attempt == ATTEMPTS_MAX - 1 or not isinstance(found, RetryError):
                    raise found from None
                del self._context.notices[notice_count:]
                if self._context.locks.taken_by_statement:
                    await self._context.locks.release_statement_locks()
            finally:
                if rest is None:
                    block.release()
                    if block.releasing is not None:
                        await block.released()
                else:
                    rest.own_block()
        raise AssertionError("unreachable")

    async def run(
        self, block: Block, source: Source, params: Sequence[object], in_pieces: bool = False
    ) -> Result:
        """Run a statement in `block`. With `in_pieces`, a query that may return many rows can stream them."""
        try:
            if block.catalog is None:
                await block.current_catalog()
            catalog, found = self._planner.cached_plan(source, block) or await self._planner.planned(
                source, block
            )
        except SqlError:
            as_of = self._as_of_expression(source)
            if as_of is None or block.explicit:
                raise
            # The objects that it names may have been dropped since (S2).
            return await self._as_of(as_of, source, params, [*params, *(v.value for v in source.literals)])
        if found.plan.as_of is not None:
            if block.explicit:
                raise FeatureNotSupportedError(
                    "AS OF SYSTEM TIME on a statement inside a transaction block",
                    hint="Begin the block with BEGIN AS OF SYSTEM TIME.",
                    position=found.plan.as_of.pos,
                )
            return await self._as_of(
                found.plan.as_of,
                source,
                params,
                source.values(found, params, self._context.env),
                found.plan.relations,
            )
        if not found.read_only and block.read_only:
            alone = block is not self._transactions.current
            if alone and found.kind == "SELECT" and not self._context.reads_only:
                # FOR UPDATE was not visible in the text's cached kind
                return await self._transactions.autocommit(lambda own: self.run(own, source, params))
            # A volatile function fails only if it does write.
            if found.locks and (source.explainer is None or source.explainer.executes):
                block.write_txn(found.kind if found.kind != "SELECT" else "SELECT FOR UPDATE")
        columns, source.plan = check_described_columns(found, source), found.plan
        if not found.read_only and (self._queries.cursors or self._queries.portals):
            await self.materialize(block)
        # A streamed result outlives this call, and so needs a context of its own.
        x = self._context.exec_context(block, catalog, (), reuse=found.is_by_key and not found.may_be_long)
        x.params = found.parameters(source.values(found, params, self._context.env))
        if source.explainer is not None:
            await source.explainer.run(found, x)
            block.check_lease()
            return Result("EXPLAIN")
        if in_pieces and found.may_be_long:
            x.work.takes_arrow = self.takes_arrow and self._sends_exact_text()
            answer = StreamingResult(block, found.stream(x, to_the_end=True), self._guard, self._transactions)
            rest = answer if await answer.gather() else None
            rows = answer.first
            count = len(rows)
        else:
            rest = None
            count, rows = await found.run(x)
        block.check_lease()
        return Result(command_tag(found.kind, count), columns, rows, rest=rest)

    def _sends_exact_text(self) -> bool:
        """Whether the text of values is in the usual style, so that it means to the client what Arrow would."""
        context = self._context
        return context.env.styles == USUAL_STYLES and context.parameters["client_encoding"] == "UTF8"

    # --- historical queries

    def _as_of_expression(self, source: Source) -> ast.Expr | None:
        """The statement's AS OF SYSTEM TIME, by its syntax alone."""
        node = self._planner.node(source)
        return node.body.as_of if isinstance(node, ast.Query) and isinstance(node.body, ast.Select) else None

    async def _as_of(
        self,
        as_of: ast.Expr,
        source: Source,
        params: Sequence[object],
        values: Sequence[Any],
        tables: Sequence[int] = (),
    ) -> Result:
        """Run a query AS OF SYSTEM TIME."""
        services = self._context.services
        at = await query_timestamp(services, self._context.env, as_of, values, tables)
        try:
            block, catalog, past = await self._planned_at(at, source)
        except SqlError:
            if not allows_later_timestamp(as_of):
                raise
            # The objects that it names are newer than the data of the local replicas.
            block, catalog, past = await self._planned_at(make_timestamp(trusted_now_us(services)), source)
        columns = check_described_columns(past, source)
        x = self._context.exec_context(block, catalog, ())
        x.params = past.parameters(source.values(past, params, self._context.env))
        if source.explainer is not None:
            await source.explainer.run(past, x)
            return Result("EXPLAIN")
        count, rows = await past.run(x)
        return Result(command_tag(past.kind, count), columns, rows)

    async def _described_as_of(self, source: Source, error: SqlError) -> Executable:
        """Plan a historical query that names objects dropped since. For any other query, raise `error`."""
        as_of = self._as_of_expression(source)
        if not isinstance(as_of, ast.Literal):
            raise error
        at = as_of_timestamp(self._context.services, self._context.env, as_of, ())
        return (await self._planned_at(at, source))[2]

    async def _planned_at(self, at: Timestamp, source: Source) -> tuple[Block, Catalog, Executable]:
        block = self._transactions.new_block(read_only=True, at=at)
        catalog = await block.current_catalog(past=True)
        return block, catalog, await interruptible(partial(self._planner.executable, catalog, source, block))

    # --- statements that are prepared, or read in parts

    async def describe(self, made: PreparedStatement, source: Source) -> None:
        """Find a prepared statement's parameter types and result columns. `source` is the statement's own, or for
        DECLARE and EXPLAIN that of the inner statement, whose columns are not the statement's."""
        itself = source is made.source
        with reading(self._context.services, self._transactions.current) as used:
            try:
                _, found = await self._planner.planned(source, used)
            except SqlError as error:
                if error.code == "42501":
                    plan = await self._planner.described(source, used)
                    made.describe(plan.param_types, column_infos(plan.output) if itself else None)
                    return
                found = await self._described_as_of(source, error)
            made.describe(found.param_types, columns_of(found) if itself else None)
            if itself and found.plan.as_of is None:
                self._planner.keep(source, found)  # the plan is the same for the inferred types

    async def open_portal(self, portal: Portal, block: Block) -> None:
        """Begin a portal's query, to be read as far as the client asks."""
        source = portal.prepared.source
        portal.block = block
        catalog, found = await self._planner.planned(source, block)
        if found.locks and block is self._transactions.current:
            block.write_txn("SELECT FOR UPDATE")
        if found.plan.as_of is not None or found.plan.may_write:
            portal.done = True  # otherwise `materialize` would start it
            portal.hold(await self.run(block, source, portal.params))
        else:
            self._begin(portal, block, catalog, found)

    def _begin(self, portal: Portal, block: Block, catalog: Catalog, found: Executable) -> None:
        columns = check_described_columns(found, portal.prepared.source)
        x = self._context.exec_context(block, catalog, found.parameters(portal.params))
        portal.begin(block, columns, found.stream(x), has_effects=found.plan.has_effects)

    async def open_cursor(
        self, node: ast.DeclareCursor, source: Source, params: Sequence[object], block: Block
    ) -> Cursor:
        """Open the cursor of a DECLARE, positioned before the first row."""
        inner = inner_source(node, source)
        catalog, found = await self._planner.planned(inner, block)
        if found.plan.as_of is not None:
            raise sql_error(
                "0A000", "AS OF SYSTEM TIME is not supported in a cursor", position=found.plan.as_of.pos
            )
        if found.locks:
            block.write_txn("DECLARE CURSOR … FOR UPDATE")
        if found.plan.may_write:
            await self.materialize(block)
        x = self._context.exec_context(block, catalog, ())
        x.params = found.parameters(inner.values(found, params, self._context.env))
        made = Cursor(
            block, found.stream(x), columns_of(found) or (), scroll=bool(node.scroll), hold=node.hold
        )
        if found.plan.may_write:  # a query that writes always runs to completion
            await made.materialize()
        return made

    async def materialize(self, block: Block) -> None:
        """Materialize portals and cursors before `block` writes, so that they do not see the write. Queries that were
        bound but not yet run start here, except those that write or lock, which wait for Execute."""
        if block is self._transactions.current:
            for portal in self._queries.portals.values():
                source = portal.prepared.source
                if not portal.readable and not portal.done and isinstance(source.node, ast.Query):
                    catalog, found = await self._planner.planned(source, block)
                    if found.read_only and found.plan.as_of is None:
                        self._begin(portal, block, catalog, found)
        await self._queries.materialize(block)


def inner_source(node: ast.DeclareCursor | ast.Explain, source: Source) -> Source:
    """Return the statement within a DECLARE or an EXPLAIN as a source of its own."""
    statement = node.statement if isinstance(node, ast.Explain) else node.query
    if isinstance(statement, ast.DeclareCursor | ast.CreateTableAs):
        statement = statement.query
    inner = Source(f"INNER {source.text}", node=statement, offset=source.offset)
    inner.param_types = source.param_types
    inner.kinds = source.kinds
    inner.variables = source.variables
    inner.client_params = source.client_params
    inner.absent_params = source.absent_params
    return inner
