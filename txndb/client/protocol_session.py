"""The logic that blocking and asyncio connections share: running statements, tracking transactions and reconnecting.

As PEP 249 requires, the first statement after a commit or rollback starts a transaction. The BEGIN is sent together
with that statement, which saves a round trip. With `autocommit`, each statement is its own transaction unless the
application executes BEGIN.

Invariants:
1. If the connection is lost while a statement is in flight, the statement fails and is never resent. The SQLSTATE is
   08007 if it may have committed a write. The only exception is a stopping node's promise that it has not run the
   statement (`SAFE_TO_RESEND`, rule Y9).
2. Between transactions, the session checks before sending whether the server has closed the connection. If so, it
   connects to the next host, provided that `reconnects` is on and the lost session is known to have had no state
   (`text.session_state`). Otherwise every statement fails with 08006 until `reconnect`. Inside a transaction, a lost
   connection is an error, and so is every statement until `rollback`. So the rest of a transaction never runs without
   its earlier statements.
3. Only one caller at a time uses a session, except to cancel or close it. The locks of the connections ensure this.
4. If the server rejects a cached prepared statement as missing or outdated, the statement is prepared and sent again,
   but only if no transaction was open before it, so that no earlier work is lost.
5. The transaction modes are sent with each BEGIN. Under autocommit, they are made the session's defaults before the
   first statement on each connection. So they hold after a failover.
"""

from __future__ import annotations

import contextlib
import itertools
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

import msgspec

from txndb.client import errors
from txndb.client.dial import APPLICATION_NAME, Dialer
from txndb.client.effects import is_copy_out, may_commit, may_make_state
from txndb.client.embedded_dialer import EmbeddedDialer
from txndb.client.errors import DatabaseError, InterfaceError
from txndb.client.keywords import lock_timeout_of, read_keyword_arguments
from txndb.client.loading import Loaders
from txndb.client.modes import SessionDefaults, TransactionModes
from txndb.client.placeholders import Parameters, place
from txndb.client.prepared import PreparedStatements
from txndb.client.queries import Query, query_text
from txndb.client.routing import dialer_for
from txndb.client.target import Omitted, Route, Target, TargetName, directory_hint, parse_route, parse_target
from txndb.client.values import BYTEA_OID, adapt, text_bytes
from txndb.client.waiting import Waiter
from txndb.client.wire import NextChunk, OpenCopy, RawResult, Wire
from txndb.exceptions.sqlstate import SqlState
from txndb.pgwire import frontend
from txndb.pgwire.backend import NOT_RUN, SAFE_TO_RESEND, NotificationResponse
from txndb.text.lexical import code_start, without_comments
from txndb.text.scripts import split_script
from txndb.text.session_state import LASTING, REPORT_OPTION, STATE_PARAMETER, UNCOMMITTED

BATCH_ROWS: Final = 256
"""The number of parameter rows that `executemany` sends before it waits for the responses. The responses to one batch
must fit in the socket's buffers.
"""

_STALE: Final = frozenset((SqlState.INVALID_SQL_STATEMENT_NAME, SqlState.FEATURE_NOT_SUPPORTED))
_RESHAPES: Final = ("ALTER", "CREATE", "DROP")
_RESETS: Final = ("RESET", "DISCARD")
_WANTS_STATE: Final = {REPORT_OPTION: "on"}
_MAY_HAVE_COMMITTED: Final = "The statement could not be canceled, and may have committed."


class ConnectOptions(msgspec.Struct, frozen=True):
    """The options of a `ProtocolSession`. `settings` are the session parameters, which are sent in the startup message
    of every connection, including after a failover.
    """

    paramstyle: str
    autocommit: bool
    settings: dict[str, str]


def read_arguments(
    target: TargetName | Omitted | None,
    paramstyle: str = "pyformat",
    autocommit: bool = False,
    user: str | None = None,
    password: str | None = None,
    database: str | None = None,
    application_name: str = APPLICATION_NAME,
    options: Mapping[str, str] | str | None = None,
    memory: str | None = None,
    route: Route | None = None,
    compatibility: str | None = None,
    timeout: float | None = None,
    **parameters: object,
) -> tuple[Target, ConnectOptions]:
    """Validate the arguments of `connect`, and return the target to connect to and the options of the session."""
    if paramstyle not in ("pyformat", "qmark"):
        raise InterfaceError(f"paramstyle {paramstyle!r} is neither pyformat nor qmark")
    if database is not None and parameters.get("dbname") is not None:
        raise InterfaceError("database and dbname mean the same: give only one of them")
    if isinstance(options, str):
        options = {"options": options}
    if target is None and not parameters:
        raise InterfaceError(
            'the connection target is None: name a server or a directory, or write ":memory:" for a temporary database'
        )
    if isinstance(target, Omitted):
        target = None
    parsed = parse_target(target, read_keyword_arguments(parameters) if parameters else None)
    if memory is not None and not parsed.embedded:
        raise InterfaceError("memory applies only to an embedded database; start a server with --memory")
    changes = {"user": user, "password": password, "database": database, "memory": memory}
    given = {name: value for name, value in changes.items() if value is not None}
    parsed = msgspec.structs.replace(parsed, **given)
    if route is not None:
        parsed = msgspec.structs.replace(parsed, route=parse_route(route))
        text_bytes("".join(map(str, route)))
    settings = dict(parsed.default_settings)
    settings.setdefault("DateStyle", "ISO")
    settings["client_encoding"] = "UTF8"
    if application_name != APPLICATION_NAME or "application_name" not in settings:
        settings["application_name"] = application_name
    settings |= dict(parsed.settings) | dict(options or {})
    if compatibility is not None:
        settings["txndb.compatibility"] = compatibility
    if timeout is not None:
        settings["lock_timeout"] = lock_timeout_of(timeout)
    for text in (parsed.user, parsed.password, parsed.database, *settings, *settings.values()):
        text_bytes(text)
    return parsed, ConnectOptions(paramstyle, autocommit, settings)


class CopyOut(msgspec.Struct):
    """A COPY … TO STDOUT that has been sent: its text, and the connection's handle for it."""

    sql: str
    handle: object


class ProtocolSession:
    """Runs the statements of one connection, tracks its transaction and reconnects. Both the blocking and the asyncio
    driver use it.
    """

    def __init__(self, dialer: Dialer, waiter: Waiter, connect_options: ConnectOptions, wire: Wire) -> None:
        self.dialer = dialer
        self.wire = wire
        self.modes = TransactionModes(autocommit=connect_options.autocommit)
        self.ended_count = 0
        """The number of calls of `commit` and `rollback`."""
        self.cursor_numbers = itertools.count(1)
        self.closed = False
        self.was_closed_cleanly = False
        self.lost = False
        self.reconnects = True
        """Whether a lost session that had no state is replaced without a call of `reconnect`."""
        self.loaders = Loaders()
        self._waiter = waiter
        self._options = connect_options
        self._statements = PreparedStatements()
        self._defaults = SessionDefaults()
        self._copy_sql = ""
        """The text of the COPY that `begin_copy` has started last."""

    @staticmethod
    async def connect(target: Target, waiter: Waiter, connect_options: ConnectOptions) -> ProtocolSession:
        """Open a session to a target, starting its node if it is embedded."""
        dialer = await waiter.call(lambda: dialer_for(target), lambda unused: unused.close())
        try:
            return await ProtocolSession.open(dialer, waiter, connect_options)
        except DatabaseError as error:
            if not error.hint and (hint := directory_hint(target)):
                error.hint = hint
                error.add_note(f"HINT:  {hint}")
            raise

    @staticmethod
    async def open(dialer: Dialer, waiter: Waiter, connect_options: ConnectOptions) -> ProtocolSession:
        """Open a session through `dialer`. The session owns the dialer, which is closed with it or if opening fails."""
        try:
            return ProtocolSession(
                dialer,
                waiter,
                connect_options,
                await dialer.open(connect_options.settings | _WANTS_STATE, waiter),
            )
        except BaseException:
            await waiter.call(dialer.close, lambda _: None)
            raise

    async def clone(self, database: str = "", user: str = "") -> ProtocolSession:
        """Open another session to the same cluster or embedded node."""
        self.must_be_open()
        text_bytes(database + user)
        session = await ProtocolSession.open(self.dialer.share(database, user), self._waiter, self._options)
        session.modes = self.modes.copy()
        return session

    async def close(self, waiter: Waiter | None = None) -> None:
        """Close the session. Closing the last session of an embedded node also stops the node, and waits for that
        through `waiter`, which defaults to the session's own `Waiter`.
        """
        if not self.closed:
            was_in_transaction = self.status == "T"
            self.closed = True
            self.was_closed_cleanly = not self.wire.closed
            self.wire.close()
            await (waiter or self._waiter).call(self.dialer.close, lambda _: None)
            if was_in_transaction:
                self.modes.check_abandoned_transaction()

    async def end(self, *, commit: bool) -> None:
        """Commit or roll back the open transaction and close the session, at the end of a `with` block."""
        if self.closed:
            return
        try:
            if commit:
                await self.commit()
            elif not self.wire.closed:
                # An inherited connection must not replace the exception, such as SystemExit, that ends a child.
                with contextlib.suppress(InterfaceError):
                    await self.rollback()
        finally:
            await self.close()

    @property
    def needs_reconnect(self) -> bool:
        """Whether the connection is lost, and only `reconnect` may replace it (invariant 2)."""
        return self.wire.closed and not self._is_replaceable()

    def _is_replaceable(self) -> bool:
        state = set(self.wire.parameters.get(STATE_PARAMETER, LASTING).split(",")) - {"", UNCOMMITTED}
        return self.reconnects and state <= self._defaults.list_replayed(self.modes.settings)

    async def reconnect(self) -> None:
        """Close the connection, and open a new one. If that fails, the old session still counts as lost."""
        self.must_be_open()
        self.wire.close()
        self.lost = False
        wire = await self.dialer.open(self._options.settings | _WANTS_STATE, self._waiter)
        self.wire = wire
        self._statements = PreparedStatements()
        self._defaults = SessionDefaults()
        if self.closed:  # closed while reconnecting
            wire.close()

    async def cancel(self) -> None:
        """Cancel the running statement, which then fails with SQLSTATE 57014. This may be called while another thread
        or task is using the session.
        """
        self.must_be_open()
        await self.wire.cancel()

    async def notifications(self, timeout_s: float | None) -> list[NotificationResponse]:
        """Return the NOTIFY messages received since the last call, waiting up to `timeout_s` if there are none.

        This method does not reconnect after a lost connection, because the new connection would not be listening on any
        channel.
        """
        self.must_be_open()
        wire = self.wire
        with self._track_loss(wire, self.status != "I"):
            await wire.await_notification(timeout_s)
        arrived = wire.notifications
        wire.notifications = []
        return arrived

    # transactions

    @property
    def status(self) -> str:
        """The transaction status in the last ReadyForQuery: "I" (idle), "T" (in a transaction) or "E" (failed). If the
        connection was lost, the status is "E" until an interrupted transaction is rolled back, and otherwise "I".
        """
        if self.wire.closed:
            return "E" if self.lost else "I"
        return self.wire.status

    async def begin(self) -> None:
        """Begin a transaction now, also under autocommit."""
        await self._ready_wire()
        await self._roundtrip_on_any_node(self.modes.begin_message, 0)

    def _record_end(self) -> None:
        self.ended_count += 1
        if self.modes.is_guessed:
            self.modes.record_end()

    async def commit(self) -> None:
        """Commit the open transaction. If it had already failed, the server rolls it back and this raises an error.

        If the connection is lost during COMMIT, raise SQLSTATE 08007: the transaction may or may not have committed.
        """
        self.must_be_open()
        self._record_end()
        if self.lost:
            self.lost = False
            raise errors.lost("the connection was lost and the transaction with it")
        if self.wire.closed or self.wire.status == "I":
            return
        failed = self.wire.status == "E"
        try:
            await self.wire.roundtrip(_COMMIT)
        except BaseException as error:
            if not failed:
                self._check_outcome(error, self.wire, "COMMIT", in_transaction=True)
            raise
        if failed:
            raise errors.class_of(SqlState.IN_FAILED_SQL_TRANSACTION)(
                "the transaction had failed and was rolled back"
            )

    async def rollback(self) -> None:
        """Roll back the open transaction, and abandon any COPY … TO STDOUT that has not been read to its end."""
        self.must_be_open()
        if self.modes.is_guessed and self.status == "I":
            await self.wire.end_copy()
            self.modes.check_rollback()
        self._record_end()
        self.lost = False
        await self.wire.end_copy()
        if not self.wire.closed and self.wire.status != "I":
            try:
                await self.wire.roundtrip(_ROLLBACK)
            except errors.OperationalError:
                # A lost connection has rolled the transaction back, so only a pool needs to know.
                if not (self.wire.closed and self.reconnects):
                    raise

    def must_be_open(self) -> None:
        """Raise `InterfaceError` if `close` was called, or if the embedded database belongs to another process."""
        if self.closed:
            raise InterfaceError("the connection is closed")
        if isinstance(self.dialer, EmbeddedDialer):
            self.dialer.check_not_inherited()

    # statements

    async def _ready_wire(self) -> Wire:
        """Return the connection to use, reconnecting if it was lost outside a transaction."""
        self.must_be_open()
        if self.lost:
            raise errors.lost("the connection was lost and the transaction with it; roll back first")
        wire = self.wire
        wire.must_be_free()
        if wire.is_suspect and wire.status == "I" and not wire.closed:
            await wire.leave_if_unavailable()
        is_demoted = wire.needs_primary and wire.parameters.get("in_hot_standby") == "on"
        if is_demoted and wire.status == "I" and self._is_replaceable():
            wire.close()
        if (wire.status == "I" or wire.closed) and not wire.alive():
            if not self.reconnects:
                raise errors.lost("the server closed the connection")
            if self.needs_reconnect:
                raise errors.lost_session()
            await self.reconnect()
            wire = self.wire
        applied = self._defaults.applied
        if applied != self.modes.settings and wire.status == "I" and (applied or self.modes.autocommit):
            try:
                await self._defaults.apply(wire, self.modes.settings)
            except errors.OperationalError as error:
                if not self._absorb_if_not_run(error):
                    raise
                return await self._ready_wire()
        return wire

    async def _roundtrip(self, wire: Wire, request: bytes, extra: int, sql: str = "") -> list[RawResult]:
        """Send `request` and return its results. `extra` is 1 if the request starts with a BEGIN that the driver added,
        whose result is dropped, and 0 otherwise. `sql` is the program's text in the request. If the connection is lost
        inside a transaction, set `lost`.
        """
        inside = extra > 0 or wire.status != "I"
        try:
            return (await wire.roundtrip(request, 1 + extra))[extra:]
        except BaseException as error:
            if wire.closed:
                self.lost = inside
            self._check_outcome(error, wire, sql, in_transaction=inside)
            raise

    def _check_outcome(self, error: BaseException, wire: Wire, sql: str, *, in_transaction: bool) -> None:
        """Raise 08007 if `error` has cut off the answer to a request that may have committed. An interrupt gets a note
        instead. If the request may have given the session state, keep the driver from reconnecting.
        """
        if isinstance(error, errors.Error):
            is_refused = error.fields.get("R") in (SAFE_TO_RESEND, NOT_RUN)
            if not wire.closed or is_refused or error.sqlstate == SqlState.TRANSACTION_TIMEOUT:
                return
        elif wire.was_cancelled and not wire.closed:
            return
        commits = may_commit(sql, in_transaction=in_transaction)
        has_lost_answer = wire.closed and (commits or not in_transaction)
        if has_lost_answer and (
            UNCOMMITTED in wire.parameters.get(STATE_PARAMETER, "") or may_make_state(sql)
        ):
            wire.parameters[STATE_PARAMETER] = LASTING
        if not commits:
            return
        if not isinstance(error, errors.Error):
            error.add_note(_MAY_HAVE_COMMITTED)
            return
        self.lost = False
        raise errors.unknown_outcome(error) from error

    def _absorb_if_not_run(self, error: DatabaseError) -> bool:
        """Return whether a failed request may be sent again on a new connection. If so, no transaction was lost."""
        if not self.reconnects or error.fields.get("R") != SAFE_TO_RESEND:
            return False
        self.lost = False
        self.wire.parameters[STATE_PARAMETER] = ""
        return True

    async def _roundtrip_on_any_node(self, request: bytes, extra: int, sql: str = "") -> list[RawResult]:
        """Like `_roundtrip`, but go on to another node if this one stops first. `request` must name no statement."""
        while True:
            try:
                return await self._roundtrip(self.wire, request, extra, sql)
            except errors.OperationalError as error:
                if not self._absorb_if_not_run(error):
                    raise
            await self._ready_wire()

    def _begin(self, wire: Wire) -> tuple[bytes, int]:
        """Return the BEGIN message to send before the next statement, and the number of ReadyForQuery messages that it
        causes. Return (b"", 0) if autocommit is on or a transaction is already open.
        """
        if self.modes.autocommit or wire.status != "I":
            return b"", 0
        return self.modes.begin_message, 1

    async def run(self, sql: Query, parameters: Parameters | None) -> list[RawResult]:
        """Run a statement (or several, if there are no parameters) and return all raw results.

        If the connection is lost and `sql` may have committed a write, raise SQLSTATE 08007, as `commit` does.
        """
        if type(sql) is not str:
            sql = query_text(sql)
        text_bytes(sql)
        if self.status != "I" and _is_rollback(sql) and not self.wire.alive():
            self.lost = False
        if self.modes.is_guessed and self.status == "I" and _is_rollback(sql):
            self.modes.check_rollback()
        answers = await self._run(sql, parameters)
        if self.modes.is_guessed:
            self.modes.record_request(sql)
            if answers and answers[-1].tag in ("COMMIT", "ROLLBACK"):
                self.modes.record_end()
        for answer in answers:
            if self._defaults.applied and answer.tag.startswith(_RESETS):
                self._defaults.forget_values()
            if answer.tag.startswith(_RESHAPES):
                self._statements.forget_all()
            elif answer.rows and (unknown := self.loaders.unknown_in(answer)):
                await self._learn_types(unknown)
        return answers

    async def run_without_begin(self, sql: str) -> list[RawResult]:
        """Run a statement in the open transaction, or else as under autocommit."""
        autocommit = self.modes.autocommit
        self.modes.autocommit = True
        try:
            return await self.run(sql, None)
        finally:
            self.modes.autocommit = autocommit

    async def run_script(self, script: Query) -> None:
        """Commit the open transaction, and run each statement of a script as under autocommit, until one fails."""
        text = query_text(script)
        text_bytes(text)
        if self.status != "I":
            await self.commit()
        statements = split_script(text)
        for index, statement in enumerate(statements):
            try:
                await self.run_without_begin(statement)
            except errors.OperationalError as error:
                # After another error of a lost connection, the program would run the whole script again.
                is_lost = self.wire.closed and error.sqlstate != SqlState.TRANSACTION_RESOLUTION_UNKNOWN
                if is_lost and may_commit("\n;".join(statements[:index]), in_transaction=False):
                    raise errors.class_of(SqlState.TRANSACTION_RESOLUTION_UNKNOWN)(
                        f"the connection was lost at statement {index + 1}, and earlier ones have committed",
                        detail=error.message,
                    ) from error
                raise
        if self.status == "I":
            self.modes.record_end()

    def escape_percent(self, text: str) -> str:
        """Prepare quoted text for a statement that has parameters."""
        return text if self._options.paramstyle == "qmark" else text.replace("%", "%%")

    async def _learn_types(self, oids: list[int]) -> None:
        async def ask(sql: str) -> RawResult:
            return (await self._roundtrip_on_any_node(frontend.query(sql), 0))[0]

        try:
            await self.loaders.learn(oids, ask)
        except errors.Error as error:
            if self.status != "I":
                raise
            self.loaders.fail(oids, error)  # the statement has committed, and must not seem to have failed

    async def _run(self, sql: str, parameters: Parameters | None) -> list[RawResult]:
        wire = await self._ready_wire()
        begin, extra = self._begin(wire)
        if parameters is None:
            return await self._roundtrip_on_any_node(begin + frontend.query(sql), extra, sql)
        text, values = place(sql, self._options.paramstyle, parameters)
        adapted = [adapt(value) for value in values]
        key = (text, tuple([oid for oid, _ in adapted]))
        idle = wire.status == "I"
        name, prefix = self._statements.use(key)
        try:
            return await self._roundtrip(wire, begin + prefix + _bind(name, adapted) + _RUN, extra, sql)
        except DatabaseError as error:
            if self._absorb_if_not_run(error):
                return await self._run(sql, parameters)
            stale = error.sqlstate in _STALE and bool(name) and not prefix
            if name and (stale or prefix):
                self._statements.forget(key)
            if not stale or not idle:
                raise
            # Invariant 4: the prepared statement is gone or stale on the server, and nothing ran.
            if wire.status != "I":
                await self._roundtrip(wire, _ROLLBACK, 0)
            return await self._run(sql, parameters)

    async def _run_batches(self, sql: str, rows: Iterable[Parameters]) -> list[RawResult]:
        """Run a statement once for each row of parameters, sending BATCH_ROWS rows per round trip. The statement is
        parsed once per batch, and again whenever the parameter types change.

        All rows run in one transaction. With autocommit, a single batch is an implicit transaction. For several
        batches, this method sends BEGIN, and the caller must commit.
        """
        text_bytes(sql)
        wire = await self._ready_wire()
        own = self.modes.autocommit and wire.status == "I"
        begin, extra = self._begin(wire)
        answers: list[RawResult] = []
        batch: list[bytes] = []
        parsed: tuple[int, ...] = ()
        for row in rows:
            text, values = place(sql, self._options.paramstyle, row)
            adapted = [adapt(value) for value in values]
            if len(batch) == BATCH_ROWS:
                if own and not answers:
                    begin = self.modes.begin_message
                    extra = 1
                answers += await self._roundtrip_on_any_node(
                    begin + b"".join(batch) + frontend.SYNC, extra, sql
                )
                begin, extra = self._begin(self.wire)
                batch = []
            oids = tuple([oid for oid, _ in adapted])
            parse = frontend.parse("", text, oids) if not batch or oids != parsed else b""
            parsed = oids
            batch.append(parse + _bind("", adapted) + _RUN_MANY)
        if batch:
            answers += await self._roundtrip_on_any_node(begin + b"".join(batch) + frontend.SYNC, extra, sql)
        return answers

    async def run_many(self, sql: Query, rows: Iterable[Parameters]) -> list[RawResult]:
        """Run a statement once for each row of parameters, all in one transaction. If autocommit is on and no
        transaction was open, commit afterward, or roll back after an error.
        """
        outside = self.status == "I"
        text = query_text(sql)
        try:
            answers = await self._run_batches(text, rows)
        except BaseException:
            if self.modes.autocommit and outside and self.status != "I":
                await self.rollback()
            raise
        if self.modes.autocommit and outside and self.status != "I":
            await self.commit()
        if answers:
            self.modes.record_request(text)
        return answers

    # COPY

    @contextlib.contextmanager
    def _track_loss(self, wire: Wire, inside: bool, sql: str = "") -> Iterator[None]:
        """If the connection is lost in the block while `inside` a transaction, mark that transaction as lost. `sql` is
        the statement that the server can complete during the block, if any.
        """
        try:
            try:
                yield
            finally:
                if wire.closed and not self.closed:
                    self.lost = inside
        except BaseException as error:
            self._check_outcome(error, wire, sql, in_transaction=inside)
            raise

    async def _ready_for_copy(self, sql: str) -> Wire:
        text_bytes(sql)
        self.modes.record_request(sql)
        wire = await self._ready_wire()
        if not self.modes.autocommit and wire.status == "I":
            try:
                with self._track_loss(wire, True):
                    await wire.roundtrip(self.modes.begin_message)
            except errors.OperationalError as error:
                if not self._absorb_if_not_run(error):
                    raise
                return await self._ready_for_copy(sql)
        return wire

    async def copy_in(self, sql: str, next_chunk: NextChunk) -> str:
        """Run COPY … FROM STDIN and return the command tag."""
        wire = await self._ready_for_copy(sql)
        inside = wire.status != "I"
        has_taken_data = has_sent_all = False

        async def take_chunk() -> bytes | None:
            nonlocal has_taken_data, has_sent_all
            has_taken_data = True
            chunk = await next_chunk()
            has_sent_all = chunk is None
            return chunk

        try:
            with self._track_loss(wire, inside):
                return (await wire.copy_in(frontend.query(sql), take_chunk)).tag
        except BaseException as error:
            if has_sent_all:
                self._check_outcome(error, wire, sql, in_transaction=inside)
            if not isinstance(error, errors.OperationalError):
                raise
            # After a COPY has failed, the node's promise covers only the rest of its data.
            if has_taken_data or not self._absorb_if_not_run(error):
                raise
        return await self.copy_in(sql, next_chunk)

    async def begin_copy(self, sql: str) -> OpenCopy:
        """Start a COPY in either direction. `abort_copy` must follow, and does nothing if the COPY has ended."""
        wire = await self._ready_for_copy(sql)
        try:
            # A COPY … FROM STDIN cannot commit before it has its data.
            with self._track_loss(wire, wire.status != "I", sql if is_copy_out(sql) else ""):
                copy = await wire.begin_copy(frontend.query(sql))
        except errors.OperationalError as error:
            if not self._absorb_if_not_run(error):
                raise
            return await self.begin_copy(sql)
        self._copy_sql = sql
        return copy

    async def send_copy_data(self, copy: OpenCopy, chunk: bytes) -> None:
        with self._track_loss(self.wire, self.wire.status != "I"):
            await self.wire.send_copy_data(copy, chunk)

    async def finish_copy_in(self, copy: OpenCopy) -> None:
        with self._track_loss(self.wire, self.wire.status != "I", self._copy_sql):
            await self.wire.finish_copy_in(copy)

    async def receive_copy_data(self, copy: OpenCopy) -> list[bytes]:
        """Return the next chunks of a COPY's data, or none at the end."""
        with self._track_loss(self.wire, self.wire.status != "I", self._copy_sql):
            while not copy.tag:
                if data := await self.wire.read_copy_chunk(copy.reader):
                    return [data, *filter(None, self.wire.take_received_chunks())]
        return []

    async def abort_copy(self, copy: OpenCopy) -> None:
        await self._end_copy(copy.reader)

    async def begin_copy_out(self, sql: str) -> CopyOut:
        """Start COPY … TO STDOUT. Return a handle for `read_copy_chunk` and for `end_copy_out`, which must follow."""
        wire = await self._ready_for_copy(sql)
        try:
            with self._track_loss(wire, wire.status != "I"):
                return CopyOut(sql, await wire.begin_copy_out(frontend.query(sql)))
        except errors.OperationalError as error:
            if not self._absorb_if_not_run(error):
                raise
        return await self.begin_copy_out(sql)

    async def read_copy_chunk(self, copy: CopyOut) -> bytes | None:
        """Return the next chunk of a COPY's data, or None at the end."""
        while True:
            try:
                return await self.wire.read_copy_chunk(copy.handle)
            except errors.OperationalError as error:
                if not self._absorb_if_not_run(error):
                    self._check_outcome(error, self.wire, copy.sql, in_transaction=self.wire.status != "I")
                    raise
            await self.wire.end_copy()
            copy.handle = (await self.begin_copy_out(copy.sql)).handle

    async def end_copy_out(self, copy: CopyOut) -> None:
        """Cancel the COPY … TO STDOUT identified by `copy` if it is still being read.

        Otherwise do nothing, because garbage collection of an abandoned iterator may call this much later.
        """
        await self._end_copy(copy.handle)

    async def _end_copy(self, handle: object) -> None:
        wire = self.wire
        if wire.is_copying(handle):
            with self._track_loss(wire, wire.status != "I"):
                await wire.end_copy()


_ROLLS_BACK: Final = re.compile(r"\s*(?:ROLLBACK|ABORT)(?:\s+(?:WORK|TRANSACTION))?[\s;]*", re.IGNORECASE)
_COMMIT: Final = frontend.query("COMMIT")
_ROLLBACK: Final = frontend.query("ROLLBACK")
_RUN: Final = frontend.describe("P", "") + frontend.execute("") + frontend.SYNC
_RUN_MANY: Final = frontend.execute("")


def _is_rollback(sql: str) -> bool:
    """Return whether `sql` is a single ROLLBACK or ABORT of the whole transaction. For speed, any other kind of
    statement is examined only up to its first word.
    """
    return bool(_ROLLS_BACK.match(sql, code_start(sql)) and _ROLLS_BACK.fullmatch(without_comments(sql)))


def _bind(name: str, adapted: list[tuple[int, bytes | None]]) -> bytes:
    formats: tuple[int, ...] = ()
    for oid, _ in adapted:
        if oid == BYTEA_OID:
            formats = tuple([1 if oid == BYTEA_OID else 0 for oid, _ in adapted])
            break
    return frontend.bind("", name, [value for _, value in adapted], formats)
