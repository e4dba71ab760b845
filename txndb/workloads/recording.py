"""The base class of workload clients, which retries transactions and records their outcomes in a history.

A subclass defines how to connect and how to read the time: `txndb.sim.clients` in the simulator, and
`txndb.testing.jepsen.client` over the network. Both record the same kind of history.

An operation is recorded according to what its client can know (invariants):

1. `ok` only after the commit was acknowledged.
2. `fail` when the transaction's COMMIT was never sent, the node answered with an error other than "outcome unknown", or
   the operation itself found that there was nothing to do (`RefusedError`).
3. `info` otherwise: the connection broke or timed out while a COMMIT, or a single statement that writes, was in flight.
"""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Sequence
from random import Random
from typing import Any, Final, Protocol, TypeVar

from txndb.checkers.history import History
from txndb.exceptions import (
    FeatureNotSupportedError,
    OutcomeUnknownError,
    OverloadedError,
    RetryError,
    SqlError,
    TxndbError,
)
from txndb.workloads.api import ConnectionLostError, GaveUpError, QueryResult, RefusedError

T = TypeVar("T")
_ATTEMPTS_MAX: Final = 30


class OpenConnection(Protocol):
    """A client's connection to a gateway."""

    @property
    def broken(self) -> bool:
        """Whether the connection is unusable."""

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction block is open, failed or not."""

    async def execute(self, sql: str, params: tuple[Any, ...] = ()) -> QueryResult:
        """Run one statement; raises the node's `TxndbError`, or `ConnectionLostError`."""

    def close(self) -> None:
        """Disconnect."""


class RecordingClient(ABC):
    """An implementation of `txndb.workloads.api.SqlClient` that runs one operation at a time and records it in a
    history.
    """

    def __init__(
        self,
        number: int,
        rng: Random,
        history: History,
        count: Callable[[str], None],
        *,
        clients: int,
        locking: bool = False,
    ) -> None:
        """Create the client with process number `number`, out of `clients` in total.

        After an unknown outcome, the client adds `clients` to its process number, which keeps the numbers unique.
        `count` is called with the name of each event, such as "retry", for statistics. With `locking`, all reads take
        locks, so that no clock error can affect them.
        """
        self.process = number
        self.rng = rng
        self.operations_ok = 0
        self.retries = 0
        self.machine = 0
        """The machine to which the client last tried to connect."""
        self._history = history
        self._count = count
        self._clients = clients
        self.locking = locking
        self._connection: OpenConnection | None = None
        self._commit_sent = False

    @abstractmethod
    async def _open(self) -> OpenConnection:
        """Connect to any gateway, or raise `ConnectionLostError`."""

    @abstractmethod
    def _now_us(self) -> int:
        """Return the current time, for the history's timestamps."""

    def _on_unknown(self, error: OutcomeUnknownError) -> None:
        """Record that the gateway does not know whether the transaction committed."""
        self._count("outcome_unknown")

    async def operation(self, f: str, key: Any, value: Any, perform: Callable[[], Awaitable[Any]]) -> bool:
        """Run `perform` and record it in the history as the operation `f` with `key` and `value`.

        If it succeeds, its result is recorded as the value of the `ok` event. Return whether it succeeded.
        """
        self._history.add(self.process, "invoke", f, value, key, self._now_us())
        self._commit_sent = False
        try:
            result = await perform()
        except (ConnectionLostError, OutcomeUnknownError) as error:
            if isinstance(error, OutcomeUnknownError):
                self._on_unknown(error)
            self._drop()
            self._finish("info" if self._commit_sent else "fail", f, value, key, _error_text(error))
            return False
        except RefusedError as error:
            self.operations_ok += 1
            self._count("refused")
            self._finish("fail", f, value, key, _error_text(error))
            return False
        except (TxndbError, GaveUpError) as error:
            self._count(f"error_{error.code}" if isinstance(error, TxndbError) else "gave_up")
            self._drop()
            self._finish("fail", f, value, key, _error_text(error))
            return False
        self.operations_ok += 1
        self._finish("ok", f, result, key)
        return True

    async def transaction(self, body: Callable[[], Awaitable[T]], begin: str = "BEGIN") -> T:
        """Run `body` between BEGIN and COMMIT, retrying it on the same connection after a serialization failure."""
        if self.locking and begin.endswith(("READ ONLY", "READ COMMITTED", "REPEATABLE READ")):
            begin = "BEGIN"
        for attempt in range(_ATTEMPTS_MAX):
            connection = await self._connected()
            try:
                await connection.execute(begin)
                result = await body()
                self._commit_sent = True
                if (await connection.execute("COMMIT")).tag != "COMMIT":
                    self._commit_sent = False
                    raise GaveUpError("the server rolled the transaction back at COMMIT")
                return result
            except (RetryError, OverloadedError) as error:
                self._commit_sent = False
                self._count("retry" if isinstance(error, RetryError) else "overloaded")
                self.retries += 1
                if connection.in_transaction:
                    await connection.execute("ROLLBACK")
                await asyncio.sleep(self.rng.random() * min(0.2, 0.002 * (1 << attempt)))
            except (SqlError, FeatureNotSupportedError):
                if connection.in_transaction:  # the caller may expect this error, and go on
                    await connection.execute("ROLLBACK")
                raise
        raise GaveUpError(f"gave up on the transaction after {_ATTEMPTS_MAX} failed attempts")

    async def single(self, sql: str, params: tuple[Any, ...] = (), *, writes: bool = False) -> QueryResult:
        """Run one statement as its own transaction, retrying it after a serialization failure."""
        if self.locking and sql.startswith("SELECT"):
            return await self.transaction(lambda: self.statement(sql, params))
        for attempt in range(_ATTEMPTS_MAX):
            try:
                connection = await self._connected()
                self._commit_sent = writes
                return await connection.execute(sql, params)
            except (RetryError, OverloadedError) as error:
                self._commit_sent = False
                self._count("retry" if isinstance(error, RetryError) else "overloaded")
                await asyncio.sleep(self.rng.random() * min(0.2, 0.002 * (1 << attempt)))
        raise GaveUpError(f"gave up on the statement after {_ATTEMPTS_MAX} failed attempts")

    async def statement(self, sql: str, params: tuple[Any, ...] = ()) -> QueryResult:
        """Run one statement of the open transaction. This never reconnects."""
        if self._connection is None:
            raise ConnectionLostError("the connection was lost during the transaction")
        return await self._connection.execute(sql, params)

    async def pipeline(self, sql: str, parameters: Sequence[tuple[Any, ...]]) -> list[QueryResult]:
        return [await self.statement(sql, params) for params in parameters]

    async def connection(self) -> OpenConnection:
        """Connect if necessary, for a workload that sends each `statement` itself and retries nothing."""
        return await self._connected()

    def note_commit(self) -> None:
        """Note that the next `statement` commits, so that losing the connection leaves the outcome unknown."""
        self._commit_sent = True

    async def leave(self) -> None:
        """Disconnect; the next transaction goes to any gateway."""
        self._drop()

    def close(self) -> None:
        self._drop()

    async def _connected(self) -> OpenConnection:
        if self._connection is None or self._connection.broken:
            self._connection = None
            self._connection = await self._open()
        return self._connection

    def _drop(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def _finish(self, kind: str, f: str, value: Any, key: Any, error: str | None = None) -> None:
        self._history.add(self.process, kind, f, value, key, self._now_us(), error)
        self._count(kind)
        if kind == "info":
            self.process += self._clients


def _error_text(error: Exception) -> str:
    """Return the error text to record for an operation that was not ok."""
    if isinstance(error, TxndbError):
        return f"{error.code}: {error} {error.detail}".rstrip()
    return f"{type(error).__name__}: {error}"
