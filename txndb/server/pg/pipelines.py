"""Finds consecutive executions of one statement among a connection's queued messages (`shortcuts.pipelines`).

An execution is Bind, an optional Describe and Execute, for the unnamed portal and without a row limit. Some drivers
also parse the same unnamed statement again before each one.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from typing import Final, NamedTuple

from txndb.pgwire import backend, frontend
from txndb.primitives.datum import Datum
from txndb.server.pg.shapes import Shape
from txndb.server.pg.statements import Statement
from txndb.server.pg.stream import ClientMessage
from txndb.sql.executor.writes.writer import PREFETCHED_ROWS_MAX
from txndb.sql.session.session import Session

_DESCRIBE: Final = frontend.Describe("P", "")
_EXECUTE: Final = frontend.Execute("", 0)
_END: Final = (0, None)


class Executions(NamedTuple):
    """Two or more executions of one prepared statement."""

    first_bind: frontend.Bind
    shape: Shape | None
    parameters: list[list[Datum]]
    confirmations: list[bytes]
    """For each execution, the responses that come before its rows."""


def take_executions(
    queue: deque[ClientMessage], statements: Mapping[str, Statement], session: Session
) -> Executions | None:
    """Remove and return the executions at the head of the queue, whose route is SET, if there are several."""
    first = queue[0]
    assert type(first) is frontend.Bind
    statement = statements[first.statement]
    parameters: list[list[Datum]] = []
    confirmations: list[bytes] = []
    message_count = 0
    shape: Shape | None = None
    messages = enumerate(queue, 1)
    while len(parameters) < PREFETCHED_ROWS_MAX:
        _, bind = next(messages, _END)
        is_parsed_again = type(bind) is frontend.Parse and not first.statement and bind == statement.parse
        if is_parsed_again:
            _, bind = next(messages, _END)
        position, message = next(messages, _END)
        is_described = message == _DESCRIBE
        if is_described:
            position, message = next(messages, _END)
        if type(bind) is not frontend.Bind or bind.portal or message != _EXECUTE:
            break
        if bind.statement != first.statement or bind.result_formats != first.result_formats:
            break
        if (decoded := statement.try_bind(bind, session)) is None:
            break
        values, shape = decoded
        confirmation = (
            backend.PARSE_COMPLETE + backend.BIND_COMPLETE if is_parsed_again else backend.BIND_COMPLETE
        )
        if is_described:
            confirmation += backend.NO_DATA if shape is None else shape.description
        parameters.append(values)
        confirmations.append(confirmation)
        message_count = position
    if len(parameters) < 2:
        return None
    for _ in range(message_count):
        queue.popleft()
    return Executions(first, shape, parameters, confirmations)
