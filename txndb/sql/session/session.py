"""A connection's session, which runs statements for the simple and extended query protocols.

A `Session` is made of these parts:

| class | responsible for |
|---|---|
| `SessionContext` | settings, user, time, sequences |
| `PreparedStatements`, `OpenQueries` | prepared statements; portals and cursors |
| `Transactions` | the current transaction, and the state that begins and ends with it |
| `Guard` | admission control, cancellation and timeouts of the running statement |
| `Router` | the route of each statement |
| `Starter` | running a statement without a task: at once, or in a batch with those of other sessions |
| `BackendStatus` | the status that other sessions see, as in pg_stat_activity |
| `Planner`, `QueryRunner` | planning and running queries and DML; they have no state |

Statements other than queries and DML are utility statements. Their handlers (`utilities`) receive the session itself.

One caller at a time drives a session (the wire server, the embedded driver, the simulator); only `cancel` may be called
concurrently.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import Any, Final, Protocol

from txndb.exceptions import InFailedTransactionError, TxndbError, best_effort, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.resources.limits import STATEMENT_TURN_STEPS
from txndb.sql.bridge import interruptible
from txndb.sql.catalog.activity import Connection
from txndb.sql.catalog.parameters import SETTINGS
from txndb.sql.parse import ast
from txndb.sql.parse.ast.backups import BackupStatement
from txndb.sql.parse.ast.routines import CallProcedure
from txndb.sql.replication.slots import drop_temporary_slots
from txndb.sql.session.api import ColumnInfo, Notice, Result
from txndb.sql.session.audit_records import OK, record_error, write_record
from txndb.sql.session.blocks.block import Block
from txndb.sql.session.configuration.settings import MESSAGE_LEVELS, StoredValue
from txndb.sql.session.configuration.timeouts import Bound
from txndb.sql.session.context import SessionContext
from txndb.sql.session.ending import end_statement, suspend_statement
from txndb.sql.session.guard import Guard
from txndb.sql.session.monitoring.backend_status import BackendStatus
from txndb.sql.session.monitoring.callers import CONNECTING_CALLER
from txndb.sql.session.parameters import FunctionParameters
from txndb.sql.session.planning.asof import time_parameter_types
from txndb.sql.session.planning.planner import Planner, check_same_columns, columns_of, single_statement
from txndb.sql.session.planning.source import NORMALIZED_CHARS, Source, make_source, prepared_source
from txndb.sql.session.queries.cursors import Cursor, run_execute
from txndb.sql.session.queries.portal_registry import OpenQueries
from txndb.sql.session.queries.portals import Portal
from txndb.sql.session.queries.prepared import (
    ConstrainedParameter,
    PreparedStatement,
    PreparedStatements,
    declared_domains,
)
from txndb.sql.session.running.destinations import ToResult
from txndb.sql.session.running.runner import QueryRunner, inner_source, inner_statement
from txndb.sql.session.running.streaming import StoredResult
from txndb.sql.session.shared.services import SYNTAX_TEXT_MAX
from txndb.sql.session.shortcuts.at_once import keyed_result
from txndb.sql.session.shortcuts.pending import Pending, Stage
from txndb.sql.session.shortcuts.routing import Route, Router
from txndb.sql.session.shortcuts.starter import Starter
from txndb.sql.session.statement_kinds import PLANNED, opens_no_implicit_block
from txndb.sql.session.temporary import TemporaryTables
from txndb.sql.session.transactions import Transactions
from txndb.sql.types.core import UNKNOWN, USER_TYPES, type_by_oid
from txndb.sql.types.text.strings import quote_ident
from txndb.text.session_state import LASTING, MODE_SETTINGS, UNCOMMITTED

ABORTED: Final = "current transaction is aborted, commands ignored until end of transaction block"


class Utilities(Protocol):
    """The handler of utility statements, which a session receives at construction."""

    async def run(
        self,
        session: Session,
        node: ast.Statement,
        source: Source,
        params: Sequence[Datum],
        block: Block | None,
    ) -> Result:
        """Run a utility statement. `block` is the current transaction, if any."""

    async def log(self, session: Session, source: Source) -> None:
        """Log a statement of any kind, if the session's `log_statement` includes it."""

    def columns(self, session: Session, node: ast.Statement) -> tuple[ColumnInfo, ...] | None:
        """Return a utility statement's result columns, for Describe."""


class Session:
    """One connection's session."""

    def __init__(self, context: SessionContext, utilities: Utilities) -> None:
        self.context = context
        self.services = context.services
        self.utilities = utilities
        self.prepared = PreparedStatements()
        self.queries = OpenQueries(context.result_account)
        self.transactions = Transactions(context, self.queries)
        self.guard = Guard(self.transactions)
        self.backend_status = BackendStatus(self.transactions, self.guard)
        self.services.sessions.here[self.backend_status] = None
        self.planner = Planner(context)
        self.runner = QueryRunner(self.planner, self.transactions, self.guard)
        self.to_client = ToResult(self.guard)
        """The `Destination` that receives the rows of the client's statements and returns them in a `Result`."""
        self.router = Router(self.planner, self.transactions, self.guard)
        self.starter = Starter(self.planner, self.transactions, self.guard)
        self.env = context.env
        """The context for parsing and formatting values, such as the time zone and object names."""
        self.parameters = context.parameters
        """The parameters that are reported to the client, by display name."""
        self.inbox = context.inbox
        """The session's channels and received notifications."""
        self.notices = context.notices
        """Notices that are waiting to be sent to the client. The connection removes them as it sends them."""
        self.holdings = context.holdings
        """The memory that the session and its connection may keep between statements."""
        self.temporary = TemporaryTables(context.info, context.env, context.holdings, self.run_text)
        self.transactions.after_ddl = self.temporary.after_ddl
        context.info.cursors = self.queries.rows
        context.has_moved_older_cursor = self.queries.has_moved_older_cursor
        context.info.prepared = self.prepared.rows
        context.locks.warn = partial(self.notice, "WARNING", SqlState.WARNING, may_refuse=True)
        context.info.parameters = FunctionParameters(self.transactions)

    # --- the caller's interface

    @property
    def status(self) -> str:
        """The transaction state, as ReadyForQuery reports it."""
        block = self.transactions.current
        if block is None or not block.explicit:
            return "I"
        return "E" if block.state.has_failed else "T"

    @property
    def in_transaction(self) -> bool:
        """Whether an explicit or implicit transaction is open."""
        return self.transactions.current is not None

    @property
    def has_state(self) -> bool:
        """Whether the session has a transaction, a lock, or anything else that `describe_state` finds."""
        return self.in_transaction or self.transactions.holds_locks() or bool(self.describe_state())

    def describe_state(self) -> str:
        """Describe what a new session with the same login would lack, in the form of `text.session_state`.

        Statements that a Parse message has prepared do not count, because a driver prepares them again. Nor do the
        values for `currval`, which nearly every session has, and whose absence is reported by an error.
        """
        context = self.context
        cursors = self.queries.cursors
        if (
            self.prepared.by_statement
            or self.inbox.channels
            or context.info.slots
            or self.env.random.is_seeded
            or (context.info.temporary and self.temporary.has_objects)
            or (context.locks.advisory_lease is not None and context.locks.holds_session_locks)
            or (cursors and any(cursor.persisted for cursor in cursors.values()))
        ):
            return LASTING
        block = self.transactions.current
        committed = (
            context.settings.values if block is None or block.start_settings is None else block.start_settings
        )
        parts = []
        for name, value in committed.items():
            if name not in MODE_SETTINGS:
                return LASTING
            if value != context.settings.defaults.get(name, SETTINGS[name].default):
                parts.append(f"{name}={value}")
        if block is not None and (
            context.info.temporary
            or (context.settings.values != committed and self._settings_after_commit() != committed)
            or (block.pending_notifies is not None and block.pending_notifies.changes_channels)
            or (cursors and any(cursor.hold for cursor in cursors.values()))
        ):
            parts.append(UNCOMMITTED)
        return ",".join(parts) if parts else ""

    def _settings_after_commit(self) -> dict[str, StoredValue]:
        settings = self.context.settings
        return {
            name: value for name, value in (settings.values | settings.replaced).items() if value is not None
        }

    @property
    def settings_version(self) -> int:
        """A number that changes whenever a setting does."""
        return self.context.settings_version

    @property
    def process_id(self) -> int:
        """The backend process id, which identifies the session to functions and other sessions."""
        return self.context.info.backend_pid

    @process_id.setter
    def process_id(self, number: int) -> None:
        self.context.info.backend_pid = number
        self.context.env.process_id = number
        self.context.holdings.set_owner(number)

    def notice(
        self,
        severity: str,
        sqlstate: str,
        message: str,
        hint: str = "",
        detail: str = "",
        *,
        may_refuse: bool = False,
    ) -> None:
        """Queue a notice for the client, unless `client_min_messages` suppresses it.

        `may_refuse` is for notices that one statement can raise any number of times. They may raise 53200.
        """
        min_level = self.context.settings.get("client_min_messages")
        if (
            severity != "INFO"
            and MESSAGE_LEVELS[severity.lower().replace("debug", "debug1")] < MESSAGE_LEVELS[min_level]
        ):
            return
        self.notices.add(Notice(severity, sqlstate, message, detail, hint), may_refuse=may_refuse)

    def idle_timeout(self) -> Bound | None:
        """Return how long the session may stay idle, and the timeout error."""
        return self.guard.idle_timeout()

    def cancel(self, *, client_gone: bool = False) -> None:
        """Cancel the running statement with 57014, unless its commit was already sent. Called from another task.

        With `client_gone`, a background job that the statement started, such as a backup, keeps running.
        """
        self.guard.cancel(client_gone=client_gone)

    def attach(
        self,
        connection: Connection,
        on_end: Callable[[TxndbError], None],
        send_notice: Callable[[Notice], None],
        on_deallocate: Callable[[str], object],
    ) -> None:
        """Record the client's connection, and its callbacks: for the session's termination, for sending a notice while
        a statement is still running, and for a prepared statement that SQL has removed.
        """
        self.prepared.on_deallocate = on_deallocate
        self.backend_status.send_notice = send_notice
        self.context.info.connection = connection
        self.backend_status.on_end = on_end
        self.backend_status.caller = CONNECTING_CALLER.get()

    def enable_streaming(self) -> None:
        """Allow results to be streamed. The caller must then read `Result.rest`, the stream of remaining rows, to its
        end or close it before the next request.
        """
        self.to_client.streams = True

    def enable_arrow(self) -> None:
        """Allow a `Result` to hold its rows in Arrow format (`ArrowRows`), if the whole query ran on the tables'
        columnar copies in DuckDB.
        """
        self.to_client.takes_arrow = True

    async def run_interruptibly(self, work: partial[None]) -> None:
        """Run long work for the next statement, such as parsing its parameters, under its timeout."""
        await self.guard.run(interruptible(work))

    def charge_for(self, work: Awaitable[None]) -> Awaitable[None]:
        """Run work on a result, such as encoding it, and charge its processor time to the session's tenant."""
        return self.services.scheduler.run(self.context.flow, work, waits=False)

    async def fail(self, error: TxndbError) -> None:
        """Fail the current transaction, if any, after a protocol error, so that it no longer blocks others."""
        await self.transactions.fail(error)

    async def close(self) -> None:
        """Clean up after the connection has ended."""
        self.inbox.close()
        self.prepared.clear()
        self.notices.clear()
        self.services.sessions.here.pop(self.backend_status, None)
        try:
            await self.starter.close()
            await self.transactions.end()
        finally:
            self.context.locks.close()
            self.context.settings.discard(kept_names_max=0)
            try:
                with best_effort():  # They remain if the cluster is unreachable.
                    await self.temporary.drop(None)
            finally:
                self.temporary.forget()
            await drop_temporary_slots(self.services.kv, self.context.info)

    # --- one statement

    async def execute(self, sql: str, params: Sequence[Datum] = ()) -> Result:
        """Run one statement, whose `params` are already decoded values. Outside a transaction it commits
        automatically.
        """
        self.backend_status.query = sql
        source = make_source(self.services, sql, lift=not params)
        route = self.router.route(source)
        if route is Route.GENERAL:
            return await self.run(source, params)
        outcome = await self.starter.run(Pending(route, source, params))
        return await self.resume(outcome) if isinstance(outcome, Pending) else outcome

    def announce_query(self, sql: str) -> Source | None:
        """Show a simple query as the session's statement, and return its source for `Router.route`.

        Return None if only `simple` can handle the text.
        """
        if len(sql) > NORMALIZED_CHARS:
            return None
        self.backend_status.query = sql
        try:
            return make_source(self.services, sql, lift=True)
        except TxndbError:
            return None

    def announce_prepared(self, name: str) -> Source | None:
        """Do the same for a prepared statement. Return None if it does not exist."""
        prepared = self.prepared.by_message.get(name)
        if prepared is None:
            return None
        self.backend_status.query = prepared.text
        return prepared.source

    def run(self, source: Source, params: Sequence[Datum]) -> Awaitable[Result]:
        """Run one statement without a portal."""
        return self.guard.run(self._run(source, params), new=source)

    async def run_prepared(self, prepared: PreparedStatement, params: Sequence[Datum]) -> Result:
        """Do the work of Bind and Execute in one step, without creating the unnamed portal."""
        return await self.resume(Pending(Route.GENERAL, prepared.source, params, prepared))

    async def resume(self, pending: Pending) -> Result:
        """Run the rest of a statement that `Starter` has handed back, in the caller's task.

        It keeps its start time, its wound-wait priority and the sequence values that it has drawn.
        """
        transactions = self.transactions
        prepared = pending.prepared
        is_new = pending.stage is Stage.NEW
        result = None
        try:
            if prepared is not None:
                self.queries.close_portal("")
            if prepared is not None and pending.max_rows and pending.error is None:
                portal = self.bind("", prepared.name, pending.params)
                work = self._run_portal(portal, pending.max_rows, final=True)
            else:
                work = self._run(pending.source, pending.params, pending=pending)
            transactions.inherited_age = pending.age
            result = await self.guard.run(
                work,
                pending.since_s,
                is_continuation=not is_new,
                new=pending.source if is_new else None,
                ends=pending.stage is Stage.ADMITTED,
            )
            return result
        finally:
            transactions.inherited_age = None
            if pending.mark is not None:  # `end_statement` is not reached if the guard refuses to continue.
                pending.mark.release()
            if pending.max_rows:
                self.queries.end()  # The portal ends with its autocommit transaction.
            elif prepared is not None and transactions.current is not None:
                self.queries.finished = prepared, result

    async def _run(
        self,
        source: Source,
        params: Sequence[Datum],
        portal: Portal | None = None,
        max_rows: int = 0,
        *,
        pending: Pending | None = None,
    ) -> Result:
        """Run one statement in the current transaction, if any.

        With a `portal`, it is a query that returns its first `max_rows` rows and stays open. `pending` has what a
        shortcut has done for it so far.
        """
        block = self.transactions.current
        result = None
        began_us = self.services.wall_us()
        if block is None:
            self.transactions.autocommit_text = source.text
        else:
            self.context.label_locks(block, source.text)
        try:
            if self.context.on_standby and block is None and self.context.may_be_promoted:
                await self.context.confirm_site_role()
            if self.context.log_statement != "none":
                await self.utilities.log(self, source)
            if block is not None and block.state.has_failed:
                self.check_allowed_after_failure(source)
            if portal is None:
                result = await self.dispatch(source, params, block, pending)
            else:
                await self.runner.open_portal(portal, block, max_rows)
                result = await self._read_more(portal, max_rows)
            return result
        except TxndbError as error:
            self.planner.locate(source, error)
            record_error(self.context, error, source, params)
            if block is None:
                raise
            raise await self.transactions.failed(error) from None
        except RecursionError:
            too_deep = sql_error(SqlState.STATEMENT_TOO_COMPLEX, "stack depth limit exceeded")
            raise (too_deep if block is None else await self.transactions.failed(too_deep)) from None
        finally:
            spent_us = self.services.wall_us() - began_us
            if portal is not None and result is not None and result.suspended and block is not None:
                suspend_statement(self.context, portal, spent_us)
            else:
                end_statement(self.context, source, spent_us, () if result is None else (result,), params)
            if block is not None:
                self.transactions.release_lookups(result)

    async def _continue_by_key(self, pending: Pending, block: Block | None) -> Result:
        """Continue a statement by key that had to wait. If it gives up, the general executor runs it from the start."""
        keyed = pending.keyed
        assert keyed is not None and block is not None and block.catalog_use.catalog is not None
        block.catalog_use.catalog.name_types()
        if block.catalog_use.catalog.attached is not None:
            self.runner.apply_attached_timeout(pending.source, block.catalog_use.catalog)
        outcome = await keyed.finish()
        if outcome is None:
            return await self.runner.run(
                pending.source, pending.params, block, self.to_client.for_general_executor()
            )
        await block.catalog_use.confirm_lease()
        return keyed_result(pending.source, keyed.executable, outcome)

    def dispatch(
        self, source: Source, params: Sequence[Datum], block: Block | None, pending: Pending | None = None
    ) -> Awaitable[Result]:
        """Run or continue a statement for the client, in `block` or in a transaction of its own."""
        if pending is not None:
            if pending.error is not None:
                raise pending.error
            if pending.keyed is not None:
                return self._continue_by_key(pending, block)
        if self.services.plans.get(source.text) is None:
            node = self.planner.node(source)
            if not isinstance(node, PLANNED):
                return self.utilities.run(self, node, source, params, block)
        return self.runner.run(source, params, block, self.to_client)

    async def run_inner(self, source: Source, params: Sequence[Datum], block: Block | None) -> Result:
        """Run a query or DML statement for the server itself, and return all of its rows."""
        return await self.runner.run(source, params, block, ToResult(self.guard))

    async def run_text(self, sql: str, block: Block | None) -> Result:
        """Run an internal statement and discard its notices."""
        source = make_source(self.services, sql, lift=False)
        node = self.planner.node(source)
        notice_position = self.notices.position
        try:
            with self.notices.withheld():
                if isinstance(node, PLANNED):
                    return await self.run_inner(source, (), block)
                return await self.utilities.run(self, node, source, (), block)
        finally:
            self.notices.truncate(notice_position)

    def check_allowed_after_failure(self, source: Source) -> None:
        """Raise 25P02 unless the statement may run in a failed transaction."""
        if not isinstance(self.planner.parse(source)[0], ast.Rollback | ast.RollbackTo | ast.Commit):
            raise InFailedTransactionError(ABORTED)

    # --- the simple protocol

    async def simple(self, sql: str) -> AsyncGenerator[Result, None]:
        """Run a simple query: one statement, or several in one transaction. As in PostgreSQL, this also ends a
        transaction that extended messages left open without a Sync. A caller that stops early must close the generator,
        which rolls back."""
        transactions = self.transactions
        self.backend_status.query = sql
        try:
            since_s = 0.0
            if len(sql) < STATEMENT_TURN_STEPS:
                source, statements = self._parse_simple(sql)
            else:
                since_s = asyncio.get_running_loop().time()
                source, statements = await self.guard.run(interruptible(partial(self._parse_simple, sql)))
            if statements is None or len(statements) == 1:
                yield await self.guard.run(self._run_last(source), since_s, new=source)
            elif statements:
                async for result in self._run_script(sql, statements, since_s):
                    yield result
            else:
                await self.guard.run(transactions.commit_implicit(), ends=True)
        except TxndbError as error:
            await transactions.fail(error)
            raise
        except BaseException:
            await transactions.drop_implicit()
            raise
        finally:
            if self.queries.portals and not transactions.in_block:
                self.queries.end()
            if len(sql) > SYNTAX_TEXT_MAX:  # An idle session must not keep a long text.
                self.backend_status.query = sql[:SYNTAX_TEXT_MAX]
                transactions.autocommit_text = ""

    async def _run_last(self, source: Source) -> Result:
        """Run the last statement of a query string. The implicit transaction commits before the result is returned, or
        at the end of its COPY, so that the client never sees a false success."""
        result = await self._run(source, ())
        if self.transactions.in_implicit:
            unfinished = result.copy or result.rest
            if unfinished is None:
                await self.transactions.commit_implicit()
            else:
                unfinished.then = self.transactions.commit_implicit
        return result

    def _parse_simple(self, sql: str) -> tuple[Source, list[ast.Statement] | None]:
        """Normalize and parse a query string. Return its `Source` and its statements, or None for the statements if a
        cached plan makes parsing unnecessary.
        """
        source = make_source(self.services, sql, lift=True)
        return source, self.planner.parse(source) if self.services.plans.get(source.text) is None else None

    async def _run_script(
        self, sql: str, statements: list[ast.Statement], since_s: float
    ) -> AsyncIterator[Result]:
        """Run several statements in one implicit transaction, unless they control transactions themselves. The first
        statement's time counts from `since_s`, as for `Guard.run`."""
        for node in statements:
            source = Source(sql[node.pos - 1 : node.end], node=node)
            if isinstance(node, PLANNED) and len(source.text) <= NORMALIZED_CHARS:
                source = make_source(self.services, source.text, lift=True)
                source.offset = node.pos - 1
            is_transaction_control = isinstance(node, ast.Begin | ast.Commit | ast.Rollback)
            if self.transactions.current is None and not is_transaction_control:
                if self.context.may_be_promoted:
                    await self.guard.run(self.context.confirm_site_role())
                self.transactions.open_implicit()
            work = self._run_script_statement(source, last=node is statements[-1])
            is_first = node is statements[0]
            yield await self.guard.run(
                work, since_s, is_continuation=not is_first, new=source if is_first else None
            )
            since_s = 0.0

    async def _run_script_statement(self, source: Source, *, last: bool) -> Result:
        """Run one statement of a script, after yielding to the node's other work and to cancel requests."""
        await asyncio.sleep(0)
        return await (self._run_last(source) if last else self._run(source, ()))

    # --- the extended protocol: prepared statements

    async def prepare(self, name: str, sql: str, param_oids: Sequence[int] = ()) -> PreparedStatement:
        """Parse and plan a statement, and store it under `name`. The unnamed statement ("") is replaced by each new
        one.
        """
        try:
            ends = len(sql) < 12 and sql.rstrip("; ").upper() in ("COMMIT", "END", "ROLLBACK")
            prepared = await self.guard.run(self._prepare(name, sql, param_oids), ends=ends)
            if name or len(sql) > SYNTAX_TEXT_MAX:
                prepared.count_in(self.holdings, self.services.syntax_charges)
        except TxndbError as error:
            raise await self.transactions.failed(error) from None
        self.transactions.release_lookups()
        self.prepared.by_message[name] = prepared
        return prepared

    def prepare_cached(self, sql: str, param_oids: Sequence[int]) -> PreparedStatement | None:
        """Prepare the unnamed statement at once if its syntax and plan are cached, and otherwise return None."""
        block = self.transactions.current
        if (
            len(sql) > SYNTAX_TEXT_MAX
            or self.guard.is_ending
            or (block is not None and block.state.has_failed)
        ):
            return None
        source = prepared_source(self.services, sql, tuple(param_oids))
        statements = self.services.syntax.get(source.text)
        if not statements:
            return None
        source.node = statements[0]
        executable = self.planner.describable_plan(source, block)
        if executable is None:
            return None
        prepared = self.prepared.by_message[""] = PreparedStatement("", source, sql)
        prepared.created_us = self.env.now_us()
        prepared.describe(executable.param_types, columns_of(executable))
        if executable.may_run_by_key:
            prepared.keyed_plan = executable
        return prepared

    def prepare_again(self, prepared: PreparedStatement) -> bool:
        """Make a statement by key from `prepare_cached` the unnamed one again, unless its plan has changed since."""
        block = self.transactions.current
        if self.guard.is_ending or (block is not None and block.state.has_failed):
            return False
        if self.planner.describable_plan(prepared.source, block) is not prepared.keyed_plan:
            return False
        self.prepared.by_message[""] = prepared
        return True

    async def _prepare(self, name: str, sql: str, param_oids: Sequence[int]) -> PreparedStatement:
        if name and self.is_prepared(name):
            raise sql_error(
                SqlState.DUPLICATE_PREPARED_STATEMENT, f'prepared statement "{name}" already exists'
            )
        constrained: list[ConstrainedParameter] = []
        if max(param_oids, default=0) >= USER_TYPES and self.status != "E":
            async with self.context.using_newest_catalog(self.transactions.current) as catalog:
                param_oids, constrained = declared_domains(catalog, param_oids)
        source = await interruptible(partial(prepared_source, self.services, sql, tuple(param_oids)))
        source.param_types = tuple(
            None if oid in (0, UNKNOWN.oid) else type_by_oid(oid) for oid in param_oids
        )
        statements = await interruptible(partial(self.planner.parse, source))
        if not statements:
            source.empty = True
            return PreparedStatement(name, source, sql)
        single_statement(source, statements)
        try:
            prepared = await self.describe(PreparedStatement(name, source, sql))
        except TxndbError as error:
            self.planner.locate(source, error)
            record_error(self.context, error, source)
            raise
        if len(prepared.param_oids) >= len(
            param_oids
        ):  # A utility statement drops parameters without a type.
            prepared.constrained = constrained
        return prepared

    async def describe(self, prepared: PreparedStatement) -> PreparedStatement:
        """Find a prepared statement's parameter types and result columns."""
        source = prepared.source
        prepared.created_us = self.env.now_us()
        node = self.planner.node(source)
        block = self.transactions.current
        if block is not None and block.state.has_failed:
            self.check_allowed_after_failure(source)
        if isinstance(node, (*PLANNED, CallProcedure)):
            await self.runner.describe(prepared, source)
        elif isinstance(node, ast.DeclareCursor) or (
            isinstance(node, ast.CreateTableAs) and isinstance(node.query, ast.Query) and "$" in source.text
        ):
            await self.runner.describe(prepared, inner_source(node, source))
        elif isinstance(node, ast.Explain) and not isinstance(inner_statement(node), ast.Execute):
            await self.runner.describe(prepared, inner_source(node, source))
            prepared.set_described(self.utilities.columns(self, node))
        elif isinstance(node, BackupStatement) and node.as_of is not None:
            prepared.describe(
                time_parameter_types(node.as_of, source.param_types), self.utilities.columns(self, node)
            )
        else:
            prepared.set_described(self.utilities.columns(self, node))
            prepared.param_types = tuple(type_ for type_ in source.param_types if type_ is not None)
            prepared.param_oids = tuple(type_.oid for type_ in prepared.param_types)
        return prepared

    def is_prepared(self, name: str) -> bool:
        """Whether a Parse message has prepared a statement of this name that still exists. DEALLOCATE and DISCARD can
        remove it, as Close does.
        """
        return name in self.prepared.by_message

    def close_prepared(self, name: str) -> None:
        """Remove the prepared statement with this name, if there is one."""
        self.prepared.by_message.pop(name, None)

    # --- the extended protocol: portals

    def current_names(self) -> AbstractAsyncContextManager[object]:
        """Return a context manager within which `env` resolves object names, as for a regclass value, in the catalog
        that the next statement would use.
        """
        return self.context.using_newest_catalog(self.transactions.current)

    def bind(self, portal: str, prepared_name: str, params: Sequence[Datum] = ()) -> Portal:
        """Create a portal over a prepared statement, with parameters in internal representation."""
        prepared = self.prepared.by_message.get(prepared_name)
        if prepared is None:
            message = f'prepared statement "{prepared_name}" does not exist'
            raise sql_error(
                SqlState.INVALID_SQL_STATEMENT_NAME,
                message if prepared_name else "unnamed prepared statement does not exist",
            )
        if len(params) != len(prepared.param_oids):
            raise sql_error(
                SqlState.PROTOCOL_VIOLATION,
                f"bind message supplies {len(params)} parameters, but prepared statement "
                f'"{prepared_name}" requires {len(prepared.param_oids)}',
            )
        if portal and (portal in self.queries.portals or portal in self.queries.cursors):
            raise sql_error(SqlState.DUPLICATE_CURSOR, f'cursor "{portal}" already exists')
        if isinstance(prepared.source.node, ast.FetchCursor):  # the name may mean another cursor by now
            prepared.set_described(self.utilities.columns(self, prepared.source.node))
        block = self.transactions.current
        depth = len(block.savepoints) if block is not None else 0
        if portal in self.queries.portals:  # The unnamed portal is replaced.
            self.queries.portals[portal].end_statement()
        new_portal = self.queries.portals[portal] = Portal(
            portal, prepared, params, self.context.result_account, depth
        )
        return new_portal

    def forget_closed_portals(self, portals: dict[str, Any]) -> None:
        """Remove the entries of the portals that SQL has closed from the connection's map by name."""
        queries = self.queries
        if len(portals) > len(queries.portals) + len(queries.cursors) + 1:
            for name in portals.keys() - queries.portals.keys() - queries.cursors.keys() - {""}:
                del portals[name]

    def cursor(self, name: str) -> Cursor | None:
        """Return the cursor with this name, or None. A portal becomes a cursor once FETCH has read from it."""
        return self.queries.cursors.get(name)

    async def run_portal(self, portal: str, max_rows: int = 0, *, final: bool = False) -> Result:
        """Run or resume a portal, for an Execute message.

        `final` means that a Sync follows at once. If no transaction is open, the statement then autocommits, so the
        server can retry it. Otherwise it joins the implicit transaction that lasts until Sync.
        """
        open_portal = self.queries.portal(portal)
        if open_portal is None and portal in self.queries.cursors:
            return await self.guard.run(self._run_cursor(portal, max_rows))
        if open_portal is None:
            raise sql_error(SqlState.INVALID_CURSOR_NAME, f'portal "{portal}" does not exist')
        self.backend_status.query = open_portal.prepared.text
        work = self._run_portal(open_portal, max_rows, final=final)
        return await self.guard.run(work, new=None if open_portal.readable else open_portal.prepared.source)

    async def _run_cursor(self, name: str, max_rows: int) -> Result:
        if self.status == "E":
            raise InFailedTransactionError(ABORTED)
        try:
            self.context.info.audited |= self.queries.cursors[name].audited
            result = await run_execute(self.queries.cursors, name, max_rows)
            if self.context.info.audited:
                write_record(self.context, OK, Source(f"FETCH {quote_ident(name)}"), (), len(result.rows))
            return result
        except TxndbError as error:
            raise await self.transactions.failed(error) from None

    async def _run_portal(self, portal: Portal, max_rows: int, final: bool) -> Result:
        source = portal.prepared.source
        if source.empty:
            return Result("")
        if portal.block is not None and portal.block.state.has_failed:
            self.check_allowed_after_failure(source)
        if portal.readable:
            return await self._fetch_again(portal, max_rows)
        if portal.done:
            raise sql_error(
                SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE, f'portal "{portal.name}" cannot be run anymore'
            )
        node = self.planner.node(source)
        if not final and self.transactions.current is None and not opens_no_implicit_block(node):
            if self.context.may_be_promoted:
                await self.context.confirm_site_role()
            self.transactions.open_implicit()
        # Many rows of RETURNING may not fit into memory, which must be noticed before the statement commits.
        commits_many_rows = max_rows > 1 and portal.columns and self.transactions.current is None
        if max_rows and isinstance(node, PLANNED if commits_many_rows else ast.Query):
            return await self._run(source, portal.params, portal, max_rows)
        portal.done = True
        if isinstance(node, ast.Execute):  # the name may mean another statement by now
            check_same_columns(self.utilities.columns(self, node), portal.columns)
        # The portal keeps the rows beyond a limit, so they cannot be streamed. Those of DML are stored already.
        streams = self.to_client.streams
        self.to_client.streams = streams and (not max_rows or isinstance(node, PLANNED))
        try:
            result = await self._run(source, portal.params)
        finally:
            self.to_client.streams = streams
        if result.columns is None:
            return result
        portal.hold(result)
        portal.block = self.transactions.current
        if max_rows:
            if isinstance(result.rest, StoredResult):
                portal.hold_rows(result.tag, result.columns, result.rest.rows)
                result.rest.on_success(result.tag)
            return await self._read_more(portal, max_rows)
        portal.buffer = []
        return result

    async def _fetch_again(self, portal: Portal, max_rows: int) -> Result:
        if portal.block is not None and (catalog := portal.block.catalog_use.catalog) and catalog.attached:
            self.runner.apply_attached_timeout(portal.prepared.source, catalog)
        on_end = portal.on_end
        portal.on_end = None  # An error closes the portal before the time of this fetch is known.
        result = None
        began_us = self.services.wall_us()
        try:
            result = await self._read_more(portal, max_rows)
        finally:
            portal.spent_us += self.services.wall_us() - began_us
            portal.on_end = on_end
            if result is None or not result.suspended:
                portal.end_statement(has_failed=result is None)
        self.transactions.release_lookups()
        return result

    async def _read_more(self, portal: Portal, max_rows: int) -> Result:
        try:
            await portal.read(max_rows)
            # If no transaction is open, the statement has already committed, so it must not fail with 53200.
            return portal.answer(max_rows, may_refuse=self.transactions.current is not None)
        except TxndbError as error:
            await portal.close()
            if portal.block is not None:
                error = await portal.block.error_to_report(error)
            raise await self.transactions.failed(error) from None

    def close_portal(self, name: str) -> None:
        """Close the portal with this name, if there is one."""
        self.queries.close_portal(name)

    async def sync(self) -> None:
        """End a pipeline of extended messages, and commit its implicit transaction if no message has failed."""
        transactions = self.transactions
        try:
            if transactions.current is not None and not transactions.in_block:
                await self.guard.run(transactions.commit_implicit(), ends=True)
        finally:
            if not transactions.in_block:
                self.queries.end()
