"""Runs the query of an INSERT or CREATE TABLE AS that has the clause AS OF SYSTEM TIME (rule S4).

Such a statement needs two catalogs and two views, so it runs as two statements. The query runs first, like any other
historical query (rule S2), and its rows go to a store that spills. The statement then runs in the client's
transaction, with a scan of that store in place of the query:

    INSERT INTO t SELECT k, '2030-01-01' FROM t AS OF SYSTEM TIME '-1m'
    => SELECT k, NULL FROM t AS OF SYSTEM TIME '-1m'
       INSERT INTO t SELECT column1, '2030-01-01' FROM past_rows

An untyped constant or parameter moves to the second statement, where the target column gives it its type.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, closing
from functools import partial
from typing import Final

from msgspec.structs import replace

from txndb.exceptions import FeatureNotSupportedError, SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.primitives.ids import Timestamp
from txndb.sql import types
from txndb.sql.binder.query.computed_rows import ComputedRows
from txndb.sql.binder.scalar.expressions import target_places
from txndb.sql.binder.scope import BindContext
from txndb.sql.bridge import interruptible
from txndb.sql.catalog.past_types import is_same_domain, keeps_its_values
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.executor.context import PAUSE_ROWS
from txndb.sql.executor.executable import Executable
from txndb.sql.executor.spill.stores import RowStore
from txndb.sql.optimizer.planner import plan_statement
from txndb.sql.parse import ast
from txndb.sql.parse.walk import nodes_in
from txndb.sql.plan.physical import OutputColumn, Plan
from txndb.sql.session.blocks.block import Block
from txndb.sql.session.blocks.present_privileges import chosen_time
from txndb.sql.session.planning.asof import as_of_timestamp, time_parameters
from txndb.sql.session.running.execution import Execution
from txndb.sql.session.transactions import Transactions
from txndb.sql.types.core import UNKNOWN, SqlType

_MOVED: Final = "\0moved"
"""The name of the output columns that stand for moved constants. No identifier can be equal to it."""


def historical_query(node: ast.Statement) -> ast.Query | None:
    """Return the query of an INSERT or CREATE TABLE AS, if it reads the past."""
    match node:
        case ast.Insert(source=query) | ast.CreateTableAs(query=query) if isinstance(query, ast.Query):
            if isinstance(query.body, ast.Select) and query.body.as_of is not None:
                return query
    return None


class PastRows:
    """One execution or description of a statement that has a `historical_query`, in the transaction `block`."""

    def __init__(
        self,
        transactions: Transactions,
        block: Block,
        node: ast.Statement,
        declared: Sequence[SqlType | None],
    ) -> None:
        query = historical_query(node)
        assert query is not None and isinstance(query.body, ast.Select) and query.body.as_of is not None
        if isinstance(node, ast.Insert) and node.with_:
            raise FeatureNotSupportedError(
                "an INSERT that reads AS OF SYSTEM TIME cannot begin with WITH",
                hint="Put the WITH clause before SELECT, where it reads the past too.",
                position=node.with_[0].pos,
            )
        self._transactions = transactions
        self._context = transactions.context
        self._block = block
        self._node = node
        self._as_of = query.body.as_of
        self._query, self._moved = _without_constants(query, query.body)
        self._params = [part for part in nodes_in(node) if isinstance(part, ast.Param)]
        self._types = [None if type_ == UNKNOWN else type_ for type_ in declared]
        """The types of the parameters, which planning completes."""
        self._types += [None] * (max((param.index for param in self._params), default=0) - len(declared))
        self._rows = RowStore(self._context.result_account())

    async def describe(self) -> tuple[tuple[SqlType, ...], tuple[OutputColumn, ...] | None]:
        """Return the types of the statement's parameters, and its result columns.

        If the time is a parameter, today's catalog stands in for the earlier one. The parameters that it cannot type
        stay unknown, and their text is parsed when the statement runs.
        """
        today = await self._block.catalog_use.tracking_catalog()
        if any(isinstance(part, ast.Param) for part in nodes_in(self._as_of)):
            try:
                plan = await self._plan(self._block, today, self._query, to_run=False)
                return await self._describe_with(self._scan(plan.output or (), self._moved), today)
            except SqlError:
                return await self._describe_with(None, today)
        async with self._past(self._timestamp(())) as (past, catalog):
            plan = await self._plan(past, catalog, self._query, to_run=False)
        query = self._scan(_as_today(plan, catalog, today), self._moved)
        return await self._describe_with(query, today)

    async def _describe_with(
        self, query: ast.Query | None, today: Catalog
    ) -> tuple[tuple[SqlType, ...], tuple[OutputColumn, ...] | None]:
        output = None
        if isinstance(self._node, ast.Insert):
            output = (
                await self._plan(self._block, today, replace(self._node, source=query), to_run=False)
            ).output
        return tuple(type_ or UNKNOWN for type_ in self._types), output

    @asynccontextmanager
    async def read(self, params: Sequence[Datum], *, executes: bool) -> AsyncIterator[ast.Query]:
        """Run the query, unless only its columns are needed, and yield a query that returns the same rows."""
        for param in self._params:
            if param.index > len(params):
                message = f"there is no parameter ${param.index}"
                raise sql_error(SqlState.UNDEFINED_PARAMETER, message, position=param.pos)
        moved = [replace(target, expr=self._as_literal(target.expr, params)) for target in self._moved]
        untyped = [at for at, type_ in enumerate(self._types) if type_ is None and params[at] is not None]
        today = await self._block.catalog_use.tracking_catalog()
        with closing(self._rows):
            async with self._past(self._timestamp(params)) as (past, catalog):
                plan = await self._plan(past, catalog, self._query, to_run=executes)
                columns = _as_today(plan, catalog, today)
                if executes:
                    await self._run(past, catalog, plan, list(params), untyped)
            yield self._scan(columns, moved)

    def _as_literal(self, expr: ast.Expr, params: Sequence[Datum]) -> ast.Expr:
        """Replace a parameter of unknown type by its text."""
        if isinstance(expr, ast.Param) and self._types[expr.index - 1] is None:
            text = params[expr.index - 1]
            return ast.Literal("null" if text is None else "string", text, pos=expr.pos)
        return expr

    def _timestamp(self, params: Sequence[Datum]) -> Timestamp:
        env = self._context.env
        return as_of_timestamp(
            self._context.services, env, self._as_of, time_parameters(params, self._types, env)
        )

    @asynccontextmanager
    async def _past(self, read_ts: Timestamp) -> AsyncIterator[tuple[Block, Catalog]]:
        """Yield a snapshot and its catalog. What functions leave for the end of it goes to the client's transaction."""
        context = self._context
        block = self._block
        chosen = await chosen_time(context.services, read_ts, context.info.role_id)
        past = Block(context.services, explicit=False, read_only=True, at=read_ts)
        past.pending_notifies = block.pending_notifies
        try:
            # A second lease on today's catalog could wait for DDL that waits for this transaction.
            yield (
                past,
                await past.catalog_use.current_catalog(
                    past=True, today=block.catalog_use.base, chosen=chosen
                ),
            )
        finally:
            block.locks = block.locks or past.locks
            past.locks = None
            block.pending_notifies = past.pending_notifies
            past.release()
            context.info.running = block
            if block.catalog_use.catalog is not None:
                context.use_catalog(block.catalog_use.catalog, block)

    async def _plan(self, block: Block, catalog: Catalog, node: ast.Statement, *, to_run: bool) -> Plan:
        context = self._context
        tracking = context.use_catalog(catalog, block)
        st = BindContext(tracking, context.info, context.services.virtual, list(self._types), context.env)
        plan = await interruptible(partial(plan_statement, st, node, to_run=to_run))
        self._types = st.param_types
        return plan

    async def _run(
        self, past: Block, catalog: Catalog, plan: Plan, values: list[Datum], untyped: list[int]
    ) -> None:
        context = self._context
        executable = await interruptible(partial(Executable, catalog.tracking(None), plan))
        context.begin_statement(self._block, catalog, context.services.wall_us())
        txn_time_us = context.env.txn_time_us
        x = context.exec_context(past, catalog, ())
        context.env.txn_time_us = txn_time_us
        for at in untyped:
            values[at] = await interruptible(
                partial(types.parse_text, plan.param_types[at], values[at], context.env)
            )
        await self._rows.fill(
            Execution(self._transactions, past, executable, x, values).batches(to_the_end=True)
        )

    def _scan(self, columns: tuple[OutputColumn, ...], moved: Sequence[ast.Target]) -> ast.Query:
        rows = ComputedRows("past_rows", columns, partial(self._rows.batches, PAUSE_ROWS))
        constants = iter(moved)
        targets = tuple(
            next(constants) if columns[at].name == _MOVED else rows.target(at, position)
            for at, position in enumerate(target_places(self._query, len(columns)))
        )
        return ast.Query(ast.Select(targets, (rows,), pos=self._query.pos), pos=self._query.pos)


def _without_constants(query: ast.Query, select: ast.Select) -> tuple[ast.Query, list[ast.Target]]:
    """Take the literals and parameters out of a select list, except those that other clauses may need."""
    clauses = nodes_in((query.order_by, select.group_by, select.distinct_on))
    used_names = {part.parts[-1] for part in clauses if isinstance(part, ast.ColumnRef)}
    targets = []
    moved = []
    for at, target in enumerate(select.targets):
        is_constant = isinstance(target.expr, ast.Literal | ast.Param)
        if is_constant and target.alias not in used_names and not _may_be_rolled_up(select, at):
            moved.append(target)
            target = replace(target, expr=ast.Literal("null", None, pos=target.pos), alias=_MOVED)
        targets.append(target)
    return replace(query, body=replace(select, targets=tuple(targets))), moved


def _may_be_rolled_up(select: ast.Select, at: int) -> bool:
    """Whether a grouping set may name the target with this index, which is then NULL in the other sets."""
    follows_star = any(isinstance(target.expr, ast.Star) for target in select.targets[:at])
    sets = tuple(item for item in select.group_by if isinstance(item, ast.GroupingSet))
    lists = (part.items for part in nodes_in(sets) if isinstance(part, ast.GroupingSet | ast.RowExpr))
    return any(
        (follows_star or key.value == at + 1)
        if isinstance(key, ast.Literal)
        else key == select.targets[at].expr
        for keys in lists
        for key in keys
    )


def _as_today(plan: Plan, past: Catalog, today: Catalog) -> tuple[OutputColumn, ...]:
    """Return a historical query's columns in today's terms. A domain that has changed gives way to its base type."""
    columns = []
    for column in plan.output or ():
        if not keeps_its_values(column.type, past, today):
            raise sql_error(
                SqlState.DATATYPE_MISMATCH,
                f'the type or collation of column "{column.name}" has been changed or dropped since that time',
                hint='Select the column as text, with COLLATE "default", or use RESTORE TABLE.',
            )
        has_domain = column.domain_id and is_same_domain(column.domain_id, past, today)
        columns.append(
            OutputColumn(column.name, column.type, domain_id=column.domain_id if has_domain else 0)
        )
    return tuple(columns)
