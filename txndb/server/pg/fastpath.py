"""The fast path of a connection: it handles a statement with a cached plan in one step, instead of message by message.

It applies to a simple Query, and to the sequence Bind, [Describe,] Execute, Sync. No session portal is created.

An autocommit statement that accesses rows by key is submitted straight from the socket's read callback to a batch,
which runs it together with other sessions' statements (`sql.session.batching`). The batch's completion callback sends
the response. The statement's messages stay queued until then, so that the connection's task can still handle them if
the batch declines the statement.

A statement in a transaction block runs in the connection's task, so that a cancel request or a timeout can interrupt
it. The socket's read callback resumes that task directly.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Mapping
from typing import Final

from txndb.pgwire import backend, frontend
from txndb.primitives.datum import Datum
from txndb.server.pg.shapes import CodecCache, Shape
from txndb.server.pg.statements import Statement
from txndb.server.pg.stream import PgStream
from txndb.sql.session.api import Result
from txndb.sql.session.session import Session

_DESCRIBE_PORTAL: Final = frontend.Describe("P", "")

log = logging.getLogger(__name__)


class FastPath:
    """Runs a connection's next statement in one step if its plan is cached. When a batched statement completes,
    `finish` is called with the encoded response or the error.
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
        self._message_count = 0
        """The number of messages in the statement: 1 for Query, 3 for Bind, Execute and Sync, and 4 with Describe."""
        self._max_rows = 0
        self._shape: Shape | None = None

    def submit(self) -> bool:
        """Submit the next statement for batched execution. Return False if the connection's regular message loop must
        handle it instead.
        """
        first = self._stream.queue[0]
        session = self._session
        if type(first) is frontend.Bind:
            params = self._read_bind(first) if session.can_batch(first.statement) else None
            started = params is not None and session.submit(params, self._on_done)
        elif type(first) is frontend.Query:
            self._message_count = 1
            self._max_rows = 0
            started = session.can_batch_query(first.sql) and session.submit((), self._on_done)
        else:
            return False
        self._stream.is_held = started
        return started

    def start_in_block(self) -> Awaitable[Result] | None:
        """Start the next queued statement on the fast path, if it begins, continues or commits a transaction block.

        Remove its messages from the queue, and return an awaitable for its result. Return None if the regular handlers
        must process the next message instead.
        """
        queue = self._stream.queue
        session = self._session
        first = queue[0]
        if type(first) is frontend.Query:
            running = session.query_in_block(first.sql)
            if running is not None:
                queue.popleft()
                self._message_count = 1
            return running
        if type(first) is not frontend.Bind or not session.can_run_in_block(first.statement):
            return None
        params = self._read_bind(first)
        if params is None or self._max_rows:
            return None
        for _ in range(self._message_count):
            queue.popleft()
        self._portals[""] = self._statements[first.statement], first.result_formats
        self._confirm_bind()
        return session.run_in_block(first.statement, params)

    def _read_bind(self, bind: frontend.Bind) -> list[Datum] | None:
        """Decode the parameters of the Bind at the head of the queue, or return None if it cannot take the fast path.

        It can if it uses the unnamed portal, and its Execute and Sync (optionally after a Describe) are already queued.
        """
        queue = self._stream.queue
        count = 4 if len(queue) > 3 and queue[1] == _DESCRIBE_PORTAL else 3
        if len(queue) < count or bind.portal or type(queue[count - 1]) is not frontend.Sync:
            return None
        execute = queue[count - 2]
        statement = self._statements.get(bind.statement)
        if (
            type(execute) is not frontend.Execute
            or execute.portal
            or statement is None
            or statement.reads_names
        ):
            return None
        self._message_count = count
        self._max_rows = execute.max_rows
        decoded = statement.try_bind(bind, self._session)
        if decoded is None:
            return None
        params, self._shape = decoded
        return params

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
