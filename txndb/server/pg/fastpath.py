"""The fast path of a connection: it handles a statement with a cached plan in one step, instead of message by message.

It applies to a simple Query, and to the sequence Bind, [Describe,] Execute, Sync. No session portal is created.

An autocommit statement that accesses rows by key is submitted straight from the socket's read callback to a batch,
which runs it together with other sessions' statements (`sql.session.shortcuts.batching`). The batch's completion
callback sends the response. The statement's messages stay queued until then, so that the connection's task can still
handle them if the batch declines the statement.

A statement in a transaction block is answered in the socket's read callback too, if it need not wait
(`sql.session.shortcuts.at_once`), or in the scheduler's callback if it waits only for its turn. Any other runs in the
connection's task, so that a cancel request or a timeout can interrupt it. The callbacks resume that task directly.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from txndb.pgwire import backend, frontend
from txndb.primitives.datum import Datum
from txndb.server.pg.shapes import CodecCache, Shape
from txndb.server.pg.statements import Statement
from txndb.server.pg.stream import PgStream
from txndb.sql.session.api import Result
from txndb.sql.session.planning.source import Source
from txndb.sql.session.queries.prepared import PreparedStatement
from txndb.sql.session.session import Session
from txndb.sql.session.shortcuts.routing import Route

_DESCRIBE_PORTAL: Final = frontend.Describe("P", "")

log = logging.getLogger(__name__)


class FastPath:
    """Finds the route of a connection's next statement, and starts it if that is BATCH or IN_BLOCK. When a batched
    statement completes, `finish` is called with the encoded response or the error.
    """

    def __init__(
        self,
        stream: PgStream,
        session: Session,
        codecs: CodecCache,
        statements: Mapping[str, Statement],
        portals: dict[str, tuple[Statement, tuple[int, ...]]],
        finish: Callable[[bytes | Exception], None],
    ) -> None:
        self._stream = stream
        self._session = session
        self._codecs = codecs
        self._statements = statements
        self._portals = portals
        self._finish = finish
        # The other fields describe the statement that `route` has looked at last.
        self._message_count = 0
        """The number of messages in the statement: 1 for Query, 3 for Bind, Execute and Sync, and 4 with Describe."""
        self._max_rows = 0
        self._shape: Shape | None = None
        self._prepared: PreparedStatement | None = None
        self._unstarted: tuple[Source, Sequence[Datum]] | None = None
        """The statement and its parameters, until it is started."""
        self._result: Result | None = None
        """The result of a statement that has run at once, if the connection's task has to send it."""
        self.is_left_to_task = False
        """Whether a statement has left the admission queue unanswered, so that `run_in_block` must follow."""
        self.error: Exception | None = None
        """The error with which the connection's task must answer the message at the head of the queue."""

    def fail(self, error: Exception) -> None:
        """Give up the statement at the head of the queue, because routing or starting it has raised an error."""
        self.error = error
        self._unstarted = None
        self._session.at_once.forget()

    def route(self) -> Route:
        """Return the route of the statement at the head of the queue. Any other message has the general route."""
        first = self._stream.queue[0]
        if type(first) is frontend.Bind:
            return self._route_bind(first)
        if type(first) is not frontend.Query or (source := self._session.announce_query(first.sql)) is None:
            return Route.GENERAL
        self._message_count = 1
        self._max_rows = 0
        self._prepared = None
        self._unstarted = source, ()
        return self._session.router.route(source)

    def _route_bind(self, bind: frontend.Bind) -> Route:
        """A Bind can take a shortcut if it is for the unnamed portal, and its Execute is already queued."""
        session = self._session
        queue = self._stream.queue
        source = session.announce_prepared(bind.statement)
        count = 4 if len(queue) > 3 and queue[1] == _DESCRIBE_PORTAL else 3
        if source is None or len(queue) < count or bind.portal:
            return Route.GENERAL
        execute = queue[count - 2]
        statement = self._statements.get(bind.statement)
        if (
            type(execute) is not frontend.Execute
            or execute.portal
            or statement is None
            or statement.reads_names
        ):
            return Route.GENERAL
        route = session.router.route(source, is_pipelined=type(queue[count - 1]) is not frontend.Sync)
        if route is Route.GENERAL or route is Route.SET:
            return route
        if (execute.max_rows and route is Route.IN_BLOCK) or not (
            decoded := statement.try_bind(bind, session)
        ):
            return Route.GENERAL
        params, self._shape = decoded
        self._message_count = count
        self._max_rows = execute.max_rows
        self._prepared = statement.prepared
        self._unstarted = source, params
        return route

    def submit(self) -> bool:
        """Submit the statement whose route is BATCH. Return False if it must take the general route after all."""
        assert self._unstarted is not None
        is_started = self._stream.is_held = self._session.submitter.submit(*self._unstarted, self._on_done)
        self._unstarted = None
        return is_started

    def answer_at_once(self) -> bool:
        """Try to answer the statement whose route is IN_BLOCK, or to queue it while the stream is held.

        If this fails, `run_in_block` must follow.
        """
        if self._answer():
            return True
        assert self._unstarted is not None
        if self._result is None and self._session.at_once.enqueue(self._unstarted[0], self._on_turn):
            self._stream.is_held = True
        return self._stream.is_held

    def _on_turn(self, may_run: bool) -> None:
        """Answer a statement that leaves the admission queue. This must not raise, because the scheduler calls it."""
        stream = self._stream
        try:
            self.is_left_to_task = not (may_run and self._answer())
        except Exception as error:  # noqa: BLE001 - it fails the statement
            self.fail(error)
        if may_run and self.is_left_to_task:
            stream.resume()
        else:
            stream.release(0)

    def _answer(self) -> bool:
        assert self._unstarted is not None
        result = self._session.run_at_once(*self._unstarted, self._prepared)
        if result is None:
            return False
        answer = self._quick_answer(result)
        if answer is None:
            self._result = result
            return False
        self._take_messages()
        try:
            self._finish(answer)
        except Exception:
            log.exception("closing a client connection: could not send the result of its statement")
            self._stream.hang_up()
        return True

    def _quick_answer(self, result: Result) -> bytes | None:
        """Return the encoded result, or None if encoding fails or may take long. The task then does it."""
        complete = backend.command_complete(result.tag)
        if result.columns is None:
            return complete
        try:
            shape = (
                self._shape
                if self._message_count > 1
                else self._codecs.shape(result.columns, (), self._session)
            )
            if shape is None or not shape.is_quick(result.rows):
                return None
            rows = shape.encode(result.rows)
        except Exception:  # noqa: BLE001 - see the docstring
            return None
        return rows + complete if self._message_count > 1 else shape.description + rows + complete

    def _take_messages(self) -> None:
        """Remove the messages of the statement from the queue, and confirm its Bind."""
        self._unstarted = None
        queue = self._stream.queue
        first = queue.popleft()
        if type(first) is frontend.Bind:
            for _ in range(self._message_count - 1):
                queue.popleft()
            self._portals[""] = self._statements[first.statement], first.result_formats
            self._confirm_bind()

    async def run_in_block(self) -> Result:
        """Run or continue the statement that `answer_at_once` has not answered."""
        assert self._unstarted is not None
        source, params = self._unstarted
        result = self._result
        self._result = None
        self.is_left_to_task = False
        self._take_messages()
        if result is not None:
            return result
        if self._prepared is None:
            return await self._session.run(source, params)
        return await self._session.run_prepared(self._prepared, params)

    def _confirm_bind(self) -> None:
        """Queue BindComplete, and the response to Describe if the client sent one."""
        out = self._stream.out
        out.append(backend.BIND_COMPLETE)
        if self._message_count == 4:
            out.append(backend.NO_DATA if self._shape is None else self._shape.description)

    def describe(self, result: Result) -> Shape | None:
        """Return the row description and encoder for a result, or None if it has no columns.

        For a simple Query, also queue the RowDescription message.
        """
        if self._message_count > 1:
            return self._shape
        if result.columns is None:
            return None
        shape = self._codecs.shape(result.columns, (), self._session)
        self._stream.out.append(shape.description)
        return shape

    def _on_done(self, outcome: Result | Exception | None) -> None:
        """Send the result of a batched statement to the client. This must not raise, because it runs in the task that
        serves the whole batch.
        """
        if outcome is None:
            self._stream.release(0)
            return
        count = self._message_count
        if count > 1:
            self._confirm_bind()
        try:
            answer = outcome if isinstance(outcome, Exception) else self._encode(outcome)
        except Exception as error:  # noqa: BLE001 - it fails the statement
            answer = error
        try:
            self._finish(answer)
        except Exception:
            log.exception("closing a client connection: could not send the result of its batched statement")
            self._stream.hang_up()
        self._stream.release(count)

    def _encode(self, result: Result) -> bytes:
        shape = self.describe(result)
        rows = result.rows
        if shape is None:
            return backend.command_complete(result.tag)
        if 0 < self._max_rows < len(rows):
            return shape.encode(rows[: self._max_rows]) + backend.PORTAL_SUSPENDED
        return shape.encode(rows) + backend.command_complete(result.tag)
