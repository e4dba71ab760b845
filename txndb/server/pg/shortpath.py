"""The short path of a connection: an autocommit statement by key goes from the socket's callback into a batch
(`sql.session.batching`), and the batch's callback answers it. It needs neither the connection's task nor a portal.

The statement's messages stay in the queue until it has an outcome. If it has to run alone, the task handles them.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from typing import Final

from txndb.pgwire import backend, frontend
from txndb.server.pg.contract import WireResult, WireSession
from txndb.server.pg.shapes import CodecCache, Shape
from txndb.server.pg.statements import Statement
from txndb.server.pg.stream import PgStream

_DESCRIBE_PORTAL: Final = frontend.Describe("P", "")

log = logging.getLogger(__name__)


class ShortPath:
    """Submits the statement at the head of a connection's queue. `finish` sends the rest of its answer."""

    def __init__(
        self,
        stream: PgStream,
        session: WireSession,
        codecs: CodecCache,
        statements: Mapping[str, Statement],
        finish: Callable[[bytes | Exception], None],
    ) -> None:
        self._stream = stream
        self._session = session
        self._codecs = codecs
        self._statements = statements
        self._finish = finish
        self._sql = ""
        self._message_count = 0
        """The statement is one Query, or Bind, Execute and Sync, with or without a Describe."""
        self._max_rows = 0
        self._shape: Shape | None = None

    def submit(self) -> bool:
        """Start the next statement, or return False if the task has to handle the next message."""
        first = self._stream.queue[0]
        if type(first) is frontend.Bind:
            started = self._submit_bind(first)
        elif type(first) is frontend.Query:
            self._sql, self._message_count, self._max_rows = first.sql, 1, 0
            started = self._session.can_batch_query(first.sql) and self._session.submit((), self._on_done)
        else:
            return False
        self._stream.is_held = started
        return started

    def _submit_bind(self, bind: frontend.Bind) -> bool:
        queue, session = self._stream.queue, self._session
        count = 4 if len(queue) > 3 and queue[1] == _DESCRIBE_PORTAL else 3
        if len(queue) < count or bind.portal or type(queue[count - 1]) is not frontend.Sync:
            return False
        execute, statement = queue[count - 2], self._statements.get(bind.statement)
        if (
            type(execute) is not frontend.Execute
            or execute.portal
            or statement is None
            or statement.reads_names
        ):
            return False
        if not session.can_batch(bind.statement):
            return False
        self._message_count, self._max_rows = count, execute.max_rows
        try:
            params = statement.parameters(bind, session)
            self._shape = statement.shape(bind.result_formats, session)
        except Exception:  # noqa: BLE001 - the task meets the same error, and reports it
            return False
        return session.submit(params, self._on_done)

    def _on_done(self, outcome: WireResult | Exception | None) -> None:
        """Answer the statement. This runs in its batch's task, which no failure here may disturb."""
        if outcome is None:
            self._stream.release(0)
            return
        out, count = self._stream.out, self._message_count
        if count > 1:
            out.append(backend.BIND_COMPLETE)
            if count == 4:
                out.append(backend.NO_DATA if self._shape is None else self._shape.description)
        try:
            answer = outcome if isinstance(outcome, Exception) else self._encode(outcome)
        except Exception as error:  # noqa: BLE001 - it fails the statement
            answer = error
        try:
            self._finish(answer)
        except Exception:
            log.exception("an answer could not be sent")
            self._stream.hang_up()
        self._stream.release(count)

    def _encode(self, result: WireResult) -> bytes:
        shape, rows = self._shape, result.rows
        if result.columns is None:
            return backend.command_complete(result.tag)
        if self._message_count == 1:
            shape = self._codecs.shape(self._sql, result.columns, (), self._session)
            self._stream.out.append(shape.description)
        assert shape is not None
        if 0 < self._max_rows < len(rows):
            return shape.encode(rows[: self._max_rows]) + backend.PORTAL_SUSPENDED
        return shape.encode(rows) + backend.command_complete(result.tag)
