"""Injects serialization failures into a PostgreSQL connection, by filtering the bytes between client and server.

    client --from_client--> RetryFilter --to_server--> server
    client <--to_client---- RetryFilter <--from_server-- server

An application must cope with 40001 at any statement of a transaction, including COMMIT, but real contention triggers
only a few of these cases, by chance. `FailurePlan.fail(count, at)` makes the next `count` transaction blocks fail at
their statement number `at`, just as the server would fail them. The transaction has no effect, later statements get
25P02 until ROLLBACK, and ROLLBACK TO SAVEPOINT does not rescue it (rule K7).

Invariants:

1. A block that got 40001 is rolled back at the server.
2. Responses keep the order of the requests. A response that the filter generates waits until the server has answered
   all earlier requests.
3. Before the first ReadyForQuery, and while no failure is planned, everything passes unchanged.

Limits: the filter never fails a single autocommit statement, because the server retries those itself, up to fifty times
(rule K6). It never fails ROLLBACK.
It also never fails COPY, or an implicit transaction of several statements in one simple query or before one
Sync, although the server may fail these with 40001. Within a block, several statements in one simple query count as
one. A block is not failed if AND CHAIN has begun it, or a BEGIN that is not the first statement of its query.

The message formats are from the PostgreSQL 15 documentation, chapter 55.7. The modules `world` (simulated clusters) and
`proxy` (real processes) use this filter.
"""

from __future__ import annotations

import struct
from collections import deque
from typing import Final

import msgspec

from txndb.exceptions.sqlstate import SqlState
from txndb.pgwire import backend
from txndb.pgwire.framing import message
from txndb.tools.transaction_blocks import Command, TransactionBlock, commands_in

INJECTED_MESSAGE: Final = "could not serialize access: failure injected by the test"
_LENGTH: Final = struct.Struct("!I")
_READY: Final = ord("Z")
_RETRY_FIELDS: Final = (
    ("S", "ERROR"),
    ("V", "ERROR"),
    ("C", SqlState.SERIALIZATION_FAILURE),
    ("M", INJECTED_MESSAGE),
    ("D", "Reason: the test asked for it."),
    ("H", "Retry the transaction."),
)
_FAILED_FIELDS: Final = (
    ("S", "ERROR"),
    ("V", "ERROR"),
    ("C", SqlState.IN_FAILED_SQL_TRANSACTION),
    ("M", "current transaction is aborted, commands ignored until end of transaction block"),
)
_REFUSED_TLS: Final = (b"N", b"NN")


class FailurePlan(msgspec.Struct):
    """Says which upcoming transactions are to get an injected 40001 error. All connections of a cluster
    share one plan.
    """

    count: int = 0
    at: int = 1
    fired: int = 0
    """The number of blocks that have failed since the last call of `fail`."""
    or_at_commit: bool = False

    def fail(self, count: int, at: int = 1, *, or_at_commit: bool = False) -> None:
        """Make the next `count` blocks fail at their statement number `at` (1 is the first after BEGIN; COMMIT
        counts). With `or_at_commit`, a block that has fewer statements fails at its COMMIT.
        """
        if count < 0 or at < 1:
            raise ValueError("`count` must be at least 0, and `at` must be at least 1")
        self.count = count
        self.at = at
        self.or_at_commit = or_at_commit
        self.fired = 0

    def describe(self) -> str:
        """Describe the planned failures in one line, for a test cluster's log of injected faults."""
        return f"40001 for the next {self.count} transaction blocks, at statement {self.at}"

    def take(self, statement: int, *, is_commit: bool = False) -> bool:
        """Return whether to inject a failure at this statement number of a transaction, and if so count the failure
        as used.
        """
        is_due = statement == self.at or (self.or_at_commit and is_commit and statement < self.at)
        if not self.count or not is_due:
            return False
        self.count -= 1
        self.fired += 1
        return True


class _PendingReady(msgspec.Struct):
    """A queue entry that says how to finish answering one Query or Sync message of the client.

    If `ready` is set, it is the filter's own complete response, and the server is not involved. Otherwise the server's
    response is edited: `before` is inserted before its ReadyForQuery, `status` replaces the transaction status in that
    message (b"-" drops the message), and `silent` drops all its other messages.
    """

    ready: bytes = b""
    before: bytes = b""
    status: bytes = b""
    silent: bool = False


class MessageSplitter:
    """Splits a stream of PostgreSQL protocol bytes into (type byte, whole message) pairs, buffering an
    incomplete one.
    """

    def __init__(self) -> None:
        self._buffer = bytearray()

    def feed(self, data: bytes) -> list[tuple[int, bytes]]:
        buffer = self._buffer
        buffer += data
        found = []
        at = 0
        while len(buffer) - at >= 5:
            end = at + 1 + _LENGTH.unpack_from(buffer, at + 1)[0]
            if len(buffer) < end:
                break
            found.append((buffer[at], bytes(buffer[at:end])))
            at = end
        del buffer[:at]
        return found


class RetryFilter:
    """Injects serialization failures into one connection."""

    def __init__(self, plan: FailurePlan) -> None:
        self._plan = plan
        self._started = False
        self._client = MessageSplitter()
        self._server = MessageSplitter()
        self._statements: dict[bytes, Command] = {}
        self._portals: dict[bytes, Command] = {}
        self._block = TransactionBlock()
        self._failed = False
        self._skipping = False
        """Whether messages are dropped up to the next Sync, after a failed Execute."""
        self._own: list[bytes] = []
        """The responses that the filter has generated since the last Sync, while the transaction block is failed."""
        self._ending = False
        self._answers: deque[_PendingReady] = deque()

    # --- the client's side

    def from_client(self, data: bytes) -> tuple[bytes, bytes]:
        """Filter the client's bytes, and return (bytes for the server, bytes for the client)."""
        if not self._started:
            return data, b""
        out: list[bytes] = []
        for kind, whole in self._client.feed(data):
            self._take(chr(kind), whole, out)
        return b"".join(out), self._own_answers()

    def _take(self, kind: str, whole: bytes, out: list[bytes]) -> None:
        if kind == "P":
            name, sql = whole[5:].split(b"\0", 2)[:2]
            self._statements[name] = _first_command(sql)
        elif kind == "B":
            portal, name = whole[5:].split(b"\0", 2)[:2]
            self._portals[portal] = self._statements.get(name, Command.OTHER)
        if self._failed:
            self._take_failed(kind, whole, out)
        elif kind == "Q":
            self._query(_first_command(whole[5:-1]), whole, out)
        elif kind == "E":
            self._execute(self._executed_by(whole), whole, out)
        elif kind == "S":
            self._sync(whole, out)
        elif not self._skipping:
            out.append(whole)

    def _executed_by(self, execute: bytes) -> Command:
        return self._portals.get(execute[5:].split(b"\0", 1)[0], Command.OTHER)

    def _note(self, command: Command) -> bool:
        """Track a statement's position in its transaction block, and return whether to inject a failure at it."""
        commits = self._block.follow(command)
        number = self._block.statement_number
        return number > 0 and command is not Command.ROLLBACK and self._plan.take(number, is_commit=commits)

    def _query(self, command: Command, whole: bytes, out: list[bytes]) -> None:
        if not self._note(command):
            self._answers.append(_PendingReady())
            out.append(whole)
        elif command.ends_block:
            self._roll_back(out, before=error_bytes(_RETRY_FIELDS))
        else:
            self._failed = True
            self._answers.append(_PendingReady(ready=error_bytes(_RETRY_FIELDS) + ready_bytes(b"E")))

    def _execute(self, command: Command, whole: bytes, out: list[bytes]) -> None:
        if self._skipping:
            return
        if not self._note(command):
            out.append(whole)
            return
        self._skipping = True
        self._ending = command.ends_block
        # A pipeline may wait for the error before it sends a Sync. This one finds the end of the earlier replies.
        out.append(message(b"S", b""))
        self._answers.append(_PendingReady(before=error_bytes(_RETRY_FIELDS), status=b"-"))

    def _sync(self, whole: bytes, out: list[bytes]) -> None:
        if not self._skipping:
            out.append(whole)
            self._answers.append(_PendingReady())
            return
        self._skipping = False
        if self._ending:
            self._ending = False
            self._roll_back(out)
        else:
            self._failed = True
            self._answers.append(_PendingReady(ready=ready_bytes(b"E")))

    def _roll_back(self, out: list[bytes], before: bytes = b"") -> None:
        out.append(message(b"Q", b"ROLLBACK\0"))
        self._answers.append(_PendingReady(before=before, silent=True))

    def _take_failed(self, kind: str, whole: bytes, out: list[bytes]) -> None:
        """Handle a client message after a failure was injected into the transaction block.

        The filter answers statements itself with 25P02. When the client ends the block, it sends ROLLBACK to the
        server.
        """
        if kind == "Q":
            if _first_command(whole[5:-1]).ends_block:
                self._end_failed(out, backend.command_complete("ROLLBACK"))
            else:
                self._answers.append(_PendingReady(ready=error_bytes(_FAILED_FIELDS) + ready_bytes(b"E")))
        elif kind == "S":
            own = b"".join(self._own)
            self._own = []
            self._skipping = False
            if self._ending:
                self._ending = False
                self._end_failed(out, own)
            else:
                self._answers.append(_PendingReady(ready=own + ready_bytes(b"E")))
        elif kind == "H" and self._own:
            self._answers.append(_PendingReady(ready=b"".join(self._own)))
            self._own = []
        elif kind == "X":
            out.append(whole)
        elif not self._skipping:
            self._answer_failed(kind, whole)

    def _answer_failed(self, kind: str, whole: bytes) -> None:
        if kind == "P" and not _first_command(whole[5:].split(b"\0", 2)[1]).ends_block:
            self._refuse()  # The client must not believe that the server has prepared the statement.
        elif kind in "PBC":
            self._own.append(message({"P": b"1", "B": b"2", "C": b"3"}[kind], b""))
        elif kind == "D":
            self._own.append(message(b"n", b""))
        elif kind == "E" and self._executed_by(whole).ends_block:
            self._ending = True
            self._own.append(backend.command_complete("ROLLBACK"))
        elif kind == "E":
            self._refuse()

    def _refuse(self) -> None:
        self._skipping = True
        self._own.append(error_bytes(_FAILED_FIELDS))

    def _end_failed(self, out: list[bytes], before: bytes) -> None:
        self._failed = False
        self._block.follow(Command.ROLLBACK)
        self._roll_back(out, before)

    # --- the server's side

    def from_server(self, data: bytes) -> bytes:
        """Filter the server's bytes, and return the bytes for the client."""
        if not self._started:
            if data not in _REFUSED_TLS:
                self._started = any(kind == _READY for kind, _ in self._server.feed(data))
            return data
        out: list[bytes] = []
        for kind, whole in self._server.feed(data):
            answer = self._answers[0] if self._answers else _PendingReady()
            if kind != _READY:
                if not answer.silent:
                    out.append(whole)
                continue
            if self._answers:
                self._answers.popleft()
            if not self._answers and not answer.status and whole.endswith(b"I"):
                # A query of several statements can end the block that it has begun.
                self._block.on_ready("I")
            out.append(answer.before)
            if answer.status != b"-":
                out.append(ready_bytes(answer.status) if answer.status else whole)
            out.append(self._own_answers())
        return b"".join(out)

    def _own_answers(self) -> bytes:
        """Dequeue and return the responses generated by the filter that no longer wait behind a response of
        the server.
        """
        out = []
        while self._answers and self._answers[0].ready:
            out.append(self._answers.popleft().ready)
        return b"".join(out)


def error_bytes(fields: tuple[tuple[str, str], ...]) -> bytes:
    """Encode an ErrorResponse message."""
    return backend.response(b"E", fields)


def ready_bytes(status: bytes) -> bytes:
    """Encode a ReadyForQuery message."""
    return message(b"Z", status)


def _first_command(sql: bytes) -> Command:
    """Classify a query string by its first statement, because the filter can only fail it as a whole."""
    return next(commands_in(sql.decode("utf-8", "replace")), Command.OTHER)
