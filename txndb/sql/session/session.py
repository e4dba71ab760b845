"""The session of one connection: the simple and the extended protocol over the statements it runs.

| part | holds |
|---|---|
| `SessionContext` | settings, user, time, sequences |
| `PreparedStatements`, `OpenQueries` | what has a name: statements; portals and cursors |
| `Transactions` | the transaction that statements run in, what begins and ends with it |
| `Guard` | the running statement, for a cancel or a timeout to end it |
| `BackendStatus` | what other sessions see of it |
| `Planner`, `QueryRunner` | nothing: they plan and run queries and data changes with the others |

All other statements are utilities (`utilities`), which get the session itself.

Driven by one caller at a time (the wire server, the embedded driver, the simulator); only `cancel` may come in between.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import Final, Protocol

from txndb.errors import InFailedTransactionError, TxndbError, sql_error
from txndb.limits import STATEMENT_TURN_STEPS
from txndb.sql.bridge import interruptible
from txndb.sql.parse import ast
from txndb.sql.parse.routinetree import CallProcedure
from txndb.sql.session.api import ColumnInfo, Notice, Result
from txndb.sql.session.backend_status import BackendStatus
from txndb.sql.session.block import Block
from txndb.sql.session.context import SessionContext
from txndb.sql.session.guard import Guard
from txndb.sql.session.parameters import FunctionParameters
from txndb.sql.session.planning.planner import Planner, must_fit, only
from txndb.sql.session.planning.source import Source, make_source
from txndb.sql.session.queries.cursors import Cursor, run_execute
from txndb.sql.session.queries.portal_registry import OpenQueries
from txndb.sql.session.queries.portals import Portal
from txndb.sql.session.queries.prepared import PreparedStatement, PreparedStatements
from txndb.sql.session.runner import QueryRunner, query_of_cursor
from txndb.sql.session.settings import MESSAGE_LEVELS
from txndb.sql.session.statement_kinds import PLANNED, stands_apart
from txndb.sql.session.temporary import TemporaryTables
from txndb.sql.session.timeouts import Bound
from txndb.sql.session.transactions import Transactions
from txndb.sql.types.core import type_by_oid

_ABORTED: Final = "current transaction is aborted, commands ignored until end of transaction block"


class Utilities(Protocol):
    """The statements that are not planned; given to a session when it is made."""

    async def run(
        self,
        session: Session,
        node: ast.Statement,
        source: Source,
        params: Sequence[object],
        block: Block | None,
    ) -> Result:
        """Run one; `block` is the current transaction, if any."""

    def columns(self, session: Session, node: ast.Statement) -> tuple[ColumnInfo, ...] | None:
        """The result columns of one, for Describe."""


class Session:
    """One connection's session."""

    def __init__(self, context: SessionContext, utilities: Utilities) -> None:
        self.context = context
        self.services = context.services
        self.utilities = utilities
        self.prepared = PreparedStatements()
        self.queries = OpenQueries()
        self.transactions = Transactions(context, self.queries)
        self.guard = Guard(self.transactions)
        self.presence = BackendStatus(self.transactions, self.guard)
        self.services.sessions.here[self.presence] = None
        context.info.sessions = self.services.sessions
        self.planner = Planner(context)
        self.runner = QueryRunner(self.planner, self.transactions, self.guard)
        self.env = context.env
        """What values are read and written by: time zone, names."""
        self.parameters = context.parameters
        """The parameters that clients are told about, by display name."""
        self.inbox = context.inbox
        """What it listens to, and what has come."""
        self.notices = context.notices
        """For the client, who takes them out."""
        self.temporary = TemporaryTables(context.info, self.run_text)
        context.info.cursors = self.queries.rows
        context.info.prepared = self.prepared.rows
        context.locks.warn = lambda text: self.notice("WARNING", "01000", text)
        context.info.parameters = FunctionParameters(self.transactions)

    # --- what the caller asks

    @property
    def status(self) -> str:
        """The transaction state, as ReadyForQuery tells it."""
        block = self.transactions.current
        if block is None or not block.explicit:
            return "I"
        return "E" if block.failed else "T"

    @property
    def process_id(self) -> int:
        """What functions and other sessions know it by."""
        return self.context.info.backend_pid

    @process_id.setter
    def process_id(self, number: int) -> None:
        self.context.info.backend_pid = number

    def notice(self, severity: str, sqlstate: str, message: str, hint: str = "", detail: str = "") -> None:
        """Tell the client something beside the result, if it wants to hear of that kind."""
        wanted = self.context.settings.get("client_min_messages")
        if (
            severity != "INFO"
            and MESSAGE_LEVELS[severity.lower().replace("debug", "debug1")] < MESSAGE_LEVELS[wanted]
        ):
            return
        self.notices.append(Notice(severity, sqlstate, message, detail, hint))

    def idle_bound(self) -> Bound | None:
        """How long the caller may leave the session without a statement, and what ends it."""
        return self.guard.idle_bound()

    def cancel(self) -> None:
        """From another task: the running statement ends with 57014, unless its commit was already sent."""
        self.guard.cancel()

    def attach(self, client: tuple[str, int] | None, on_end: Callable[[], None]) -> None:
        """Where its client is, and what to call when another session ends it."""
        self.presence.client, self.presence.on_end = client, on_end

    def give_long_answers(self) -> None:
        """The caller takes rows in pieces: a query's `Result` may have a `rest`, which it reads to its end, or closes,
        before it asks for anything else."""
        self.runner.gives_long_answers = True

    async def fail(self, error: TxndbError) -> None:
        """A protocol-level error occurred: the transaction, if any, has failed, and holds nobody up any more."""
        await self.transactions.fail(error)

    async def close(self) -> None:
        """The connection ended."""
        self.inbox.close()
        self.services.sessions.here.pop(self.presence, None)
        try:
            await self.transactions.end()
        finally:
            self.context.locks.close()
            await self.temporary.drop()

    # --- one statement

    async def execute(self, sql: str, params: Sequence[object] = ()) -> Result:
        """One statement with parameters in internal representation; a transaction of its own outside a block."""
        self.presence.query = sql
        return await self.guard.run(self._run(make_source(self.services, sql, lift=not params), params))

    async def _run(self, source: Source, params: Sequence[object]) -> Result:
        """One statement, in whatever transaction there is."""
        block, result, began_us = self.transactions.current, None, self.services.wall_us()
        try:
            if block is not None and block.failed:
                self._refuse_failed(source)
            result = await self._run_in(block, source, params)
            return result
        except TxndbError as error:
            self.planner.locate(source, error)
            if block is None:
                raise
            raise await self.transactions.failed(error) from None
        except RecursionError:
            deep = sql_error("54001", "stack depth limit exceeded")
            raise (deep if block is None else await self.transactions.failed(deep)) from None
        finally:
            self._count(source, began_us, failed=result is None)

    def _count(self, source: Source, began_us: int, *, failed: bool) -> None:
        self.services.statements.count(
            source.text, source.plan, max(0, self.services.wall_us() - began_us), failed
        )

    async def _run_in(self, block: Block | None, source: Source, params: Sequence[object]) -> Result:
        """In `block`, or in a transaction of its own."""
        read_only: bool | None = self.services.plans.get(source.text)
        if read_only is None:
            node = self.planner.node(source)
            if not isinstance(node, PLANNED):
                return await self.utilities.run(self, node, source, params, block)
            read_only = isinstance(node, ast.Query) and not node.locking
        if block is not None:
            return await self.runner.run(block, source, params, self.runner.gives_long_answers)
        if read_only or self.context.reads_only:
            return await self.runner.read(source, params)
        return await self.transactions.autocommit(lambda own: self.runner.run(own, source, params))

    async def run_inner(self, source: Source, params: Sequence[object], block: Block | None) -> Result:
        """A statement inside another one (EXECUTE, EXPLAIN ANALYZE). In a block only what is planned can be one."""
        if block is not None:
            return await self.runner.run(block, source, params)
        return await self._run_in(None, source, params)

    async def run_text(self, sql: str, block: Block | None) -> Result:
        """A statement of the session's own."""
        source = make_source(self.services, sql, lift=False)
        node = self.planner.node(source)
        told = len(self.notices)
        try:
            if isinstance(node, PLANNED):
                return await self.run_inner(source, (), block)
            return await self.utilities.run(self, node, source, (), block)
        finally:
            del self.notices[told:]

    def _refuse_failed(self, source: Source) -> None:
        if not isinstance(self.planner.parse(source)[0], ast.Rollback | ast.RollbackTo | ast.Commit):
            raise InFailedTransactionError(_ABORTED)

    # --- the simple protocol

    async def simple(self, sql: str) -> AsyncGenerator[Result, None]:
        """The simple protocol: one statement, or several in one transaction. A transaction that extended messages
        without a Sync left open ends with it, as in PostgreSQL: nobody would know of it any more. Whoever leaves it
        before its end closes it, which rolls back."""
        transactions = self.transactions
        self.presence.query = sql
        try:
            since_s = 0.0
            if len(sql) < STATEMENT_TURN_STEPS:
                source, statements = self._parse_simple(sql)
            else:
                since_s = asyncio.get_running_loop().time()
                source, statements = await self.guard.run(interruptible(partial(self._parse_simple, sql)))
            if statements is None or len(statements) == 1:
                yield await self.guard.run(self._last(source), since_s)
            elif statements:
                async for result in self._script(sql, statements, since_s):
                    yield result
            else:
                await self.guard.run(transactions.commit_implicit())
        except TxndbError as error:
            await transactions.fail(error)
            raise
        except BaseException:
            await transactions.drop_implicit()
            raise
        finally:
            if self.queries.portals and not transactions.in_block:
                self.queries.end()

    async def _last(self, source: Source) -> Result:
        """The last statement of a string: the implicit transaction is committed before its result is given, or as the
        end of its COPY, so that the client never hears of a success that is not one."""
        result = await self._run(source, ())
        if self.transactions.in_batch:
            goes_on = result.copy or result.rest
            if goes_on is None:
                await self.transactions.commit_implicit()
            else:
                goes_on.then = self.transactions.commit_implicit
        return result

    def _parse_simple(self, sql: str) -> tuple[Source, list[ast.Statement] | None]:
        """Return the source of a query string and its statements, or None for these if it is one with a cached plan."""
        source = make_source(self.services, sql, lift=True)
        return source, self.planner.parse(source) if self.services.plans.get(source.text) is None else None

    async def _script(
        self, sql: str, statements: list[ast.Statement], since_s: float
    ) -> AsyncIterator[Result]:
        """Several statements: one implicit transaction, unless they open and close one themselves. The time of the
        first counts from `since_s`, as for `Guard.run`."""
        for node in statements:
            source = Source(sql[node.pos - 1 : node.end], node=node, offset=0)
            control = isinstance(node, ast.Begin | ast.Commit | ast.Rollback)
            if self.transactions.current is None and not control:
                self.transactions.open_implicit()
            turn = self._in_turn(source, last=node is statements[-1])
            yield await self.guard.run(turn, since_s, goes_on=node is not statements[0])
            since_s = 0.0

    async def _in_turn(self, source: Source, *, last: bool) -> Result:
        """One of many statements; the node's other work, and a cancel, come in between."""
        await asyncio.sleep(0)
        return await (self._last(source) if last else self._run(source, ()))

    # --- the extended protocol: prepared statements

    async def prepare(self, name: str, sql: str, param_oids: Sequence[int] = ()) -> PreparedStatement:
        """Parse and plan a statement under a name ("" is replaced each time)."""
        try:
            made = await self.guard.run(self._prepare(name, sql, param_oids))
        except TxndbError as error:
            raise await self.transactions.failed(error) from None
        self.prepared.by_message[name] = made
        return made

    async def _prepare(self, name: str, sql: str, param_oids: Sequence[int]) -> PreparedStatement:
        if name and self.is_prepared(name):
            raise sql_error("42P05", f'prepared statement "{name}" already exists')
        source = make_source(self.services, sql, lift=False)
        source.param_types = tuple(type_by_oid(oid) if oid else None for oid in param_oids)
        source.kinds = tuple(param_oids)
        source.client_params = True
        statements = await interruptible(partial(self.services.parsed, sql))
        if not statements:
            source.empty = True
            return PreparedStatement(name, source)
        only(source, statements)
        return await self.describe(PreparedStatement(name, source))

    async def describe(self, made: PreparedStatement) -> PreparedStatement:
        """Find a prepared statement's parameter types and result columns."""
        source = made.source
        made.made_us = self.env.now_us()
        node = self.planner.node(source)
        block = self.transactions.current
        if block is not None and block.failed:
            self._refuse_failed(source)
        if isinstance(node, (*PLANNED, CallProcedure)):
            await self.runner.describe(made, source)
        elif isinstance(node, ast.DeclareCursor):
            await self.runner.describe(made, query_of_cursor(node, source))
        else:
            made.tell(self.utilities.columns(self, node))
            made.param_types = tuple(t for t in source.param_types if t is not None)
            made.param_oids = tuple(t.oid for t in made.param_types)
        return made

    def is_prepared(self, name: str) -> bool:
        """Whether there is a prepared statement of that name; DEALLOCATE and DISCARD end them, too."""
        return name in self.prepared.by_message

    def close_prepared(self, name: str) -> None:
        """Forget a prepared statement; no error if there is none."""
        self.prepared.by_message.pop(name, None)

    # --- the extended protocol: portals

    def current_names(self) -> AbstractAsyncContextManager[object]:
        """Inside it, `env` looks names up in the catalog that the next statement would use."""
        return self.context.looking(self.transactions.current)

    def bind(self, portal: str, prepared_name: str, params: Sequence[object] = ()) -> Portal:
        """A portal over a prepared statement, with parameters in internal representation."""
        prepared = self.prepared.by_message.get(prepared_name)
        if prepared is None:
            named = f'prepared statement "{prepared_name}" does not exist'
            raise sql_error("26000", named if prepared_name else "unnamed prepared statement does not exist")
        if len(params) != len(prepared.param_oids):
            raise sql_error(
                "08P01",
                f"bind message supplies {len(params)} parameters, but prepared statement "
                f'"{prepared_name}" requires {len(prepared.param_oids)}',
            )
        if portal and (portal in self.queries.portals or portal in self.queries.cursors):
            raise sql_error("42P03", f'cursor "{portal}" already exists')
        if isinstance(prepared.source.node, ast.FetchCursor):  # the name may mean another cursor by now
            prepared.tell(self.utilities.columns(self, prepared.source.node))
        block = self.transactions.current
        depth = len(block.savepoints) if block is not None else 0
        made = self.queries.portals[portal] = Portal(portal, prepared, params, depth)
        return made

    def cursor(self, name: str) -> Cursor | None:
        """A cursor of DECLARE, or a portal that FETCH has read."""
        return self.queries.cursors.get(name)

    async def run_portal(self, portal: str, max_rows: int = 0, *, final: bool = False) -> Result:
        """Run or go on with a portal. `final`: a Sync follows at once, so that what nothing came before may commit,
        and be retried, right here. Anything else is a part of the batch's transaction."""
        found = self.queries.portals.get(portal)
        if found is None and portal in self.queries.cursors:
            return await self.guard.run(self._run_cursor(portal, max_rows))
        if found is None:
            raise sql_error("34000", f'portal "{portal}" does not exist')
        self.presence.query = found.prepared.source.text
        return await self.guard.run(self._run_portal(found, max_rows, final))

    async def _run_cursor(self, name: str, max_rows: int) -> Result:
        if self.status == "E":
            raise InFailedTransactionError(_ABORTED)
        try:
            return await run_execute(self.queries.cursors, name, max_rows)
        except TxndbError as error:
            raise await self.transactions.failed(error) from None

    async def _run_portal(self, portal: Portal, max_rows: int, final: bool) -> Result:
        source = portal.prepared.source
        if source.empty:
            return Result("")
        if portal.block is not None and portal.block.failed:
            self._refuse_failed(source)
        if portal.readable:
            return await self._read_on(portal, max_rows)
        if portal.done:
            raise sql_error("55000", f'portal "{portal.name}" cannot be run anymore')
        node = self.planner.node(source)
        if not final and self.transactions.current is None and not stands_apart(node):
            self.transactions.open_implicit()
        if max_rows and isinstance(node, ast.Query):
            first = None
            try:
                first = await self._read_first(portal, node, max_rows)
                return first
            finally:
                self._count(source, self.guard.began_us, failed=first is None)
        portal.done = True
        if isinstance(node, ast.Execute):  # the name may mean another statement by now
            must_fit(self.utilities.columns(self, node), portal.columns)
        result = await self._run(source, portal.params)
        if result.columns is None:
            return result
        portal.hold(result)
        portal.block = self.transactions.current
        if max_rows:
            return portal.answer(max_rows)
        portal.buffer = []
        return result

    async def _read_first(self, portal: Portal, query: ast.Query, max_rows: int) -> Result:
        """The first rows of a query that keeps running between calls."""
        try:
            block = self.transactions.current
            if block is None:  # a Sync follows: what locks nothing needs no transaction
                if query.locking or self.services.plans.get(portal.prepared.source.text) is False:
                    block = self.transactions.open_implicit()
                else:
                    block, portal.own_block = self.transactions.new_block(read_only=True), True
            if block.failed:
                self._refuse_failed(portal.prepared.source)
            await self.runner.open_portal(portal, block)
            return await self._read_on(portal, max_rows)
        except TxndbError as error:
            self.planner.locate(portal.prepared.source, error)
            raise await self.transactions.failed(error) from None

    async def _read_on(self, portal: Portal, max_rows: int) -> Result:
        try:
            await portal.read(max_rows)
        except TxndbError as error:
            if portal.block is not None:
                error = await portal.block.true_error(error)
            raise await self.transactions.failed(error) from None
        return portal.answer(max_rows)

    def close_portal(self, name: str) -> None:
        """Forget a portal; no error if there is none."""
        self.queries.close_portal(name)

    async def sync(self) -> None:
        """The end of an extended batch: commits its implicit transaction, if no message of the batch has failed."""
        transactions = self.transactions
        try:
            if transactions.current is not None and not transactions.in_block:
                await self.guard.run(transactions.commit_implicit())
        finally:
            if not transactions.in_block:
                self.queries.end()
