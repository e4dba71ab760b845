"""The interfaces between workloads, their clients, and the test runs that drive them.

A workload consists of SQL traffic and an invariant that the resulting history must satisfy. It depends only on this
module, the history and its checker, so the same traffic runs against a simulated cluster and against real processes
over the network. The test driver supplies the clients, such as `txndb.sim.clients` in virtual time.

Rules for a workload:

1. Values are passed as parameters (`$1`), never in the statement's text. Only identifiers, such as table names, may be
   formatted into the text.
2. Randomness comes from the client's `rng` or the workload's `Random`. Time comes only from the event loop.
3. Every value it writes is unique, so that a read identifies the write it saw.
4. A key is retired after a bounded number of operations. This keeps checking fast, even though an operation with an
   unknown outcome is concurrent with all later ones.
5. Results and arguments are plain JSON values (lists, strings, integers, None), so that a history can be saved.
6. The `perform` function passed to `SqlClient.operation` runs one transaction, or else documents what its several
   transactions guarantee. The `body` passed to `SqlClient.transaction` may be retried, so it keeps no state between
   runs.

Rules for how a client records outcomes (tested in `tests/sim/test_clients.py`):

1. `ok` only after the commit was acknowledged.
2. `fail` when COMMIT was never sent, when the node answered with an error other than "outcome unknown", or when
   `perform` raised `RefusedError` or `GaveUpError`.
3. `info` otherwise: the connection broke or timed out while a COMMIT, or a single statement that writes, was in flight.
   The process number is then never used again.
4. A transaction or single statement that conflicts (40001) or is refused for overload (53000) is retried from its
   start, on the same connection.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from random import Random
from typing import Any, Final, Protocol, TypeVar

from txndb.checkers.history import History

T = TypeVar("T")
READ_COMMITTED: Final = "BEGIN ISOLATION LEVEL READ COMMITTED"
REPEATABLE_READ: Final = "BEGIN ISOLATION LEVEL REPEATABLE READ"
_BEAT_S: Final = 0.1


class ConnectionLostError(Exception):
    """The connection broke or timed out; a statement in flight has an unknown outcome."""


class GaveUpError(Exception):
    """The transaction reached its retry limit without committing."""


class RefusedError(Exception):
    """The database refused the operation, which had no effect and is recorded as `fail`.

    Raised by an operation's `perform`, outside of any transaction. The connection stays in use.
    """


class QueryResult(Protocol):
    """The result of one statement."""

    @property
    def tag(self) -> str:
        """The command tag, as in `UPDATE 1`."""

    @property
    def rows(self) -> list[tuple[Any, ...]]:
        """The rows as Python values."""


class SqlClient(Protocol):
    """A test client that runs one operation at a time and records it in the history. It may switch gateways."""

    locking: bool
    """Whether the client runs all transactions as ordinary read-write ones, whatever their modes."""
    process: int
    """The process number under which operations are recorded. It changes after each unknown outcome."""
    rng: Random
    operations_ok: int
    """The number of operations that were answered so far, either with `ok` or by a `RefusedError`."""

    async def operation(self, f: str, key: Any, value: Any, perform: Callable[[], Awaitable[Any]]) -> bool:
        """Run `perform` and record it in the history as the operation `f` with `key` and `value`.

        If it succeeds, its result is recorded as the value of the `ok` event. Return whether it succeeded.
        """

    async def transaction(self, body: Callable[[], Awaitable[T]], begin: str = "BEGIN") -> T:
        """Run `body` between `begin` and COMMIT, and retry it after a serialization failure.

        Raises `TxndbError` for the node's errors, `ConnectionLostError`, `GaveUpError`.
        """

    async def single(self, sql: str, params: tuple[Any, ...] = (), *, writes: bool = False) -> QueryResult:
        """Run one statement in its own transaction, with retries. `writes` means that it may change data.

        Raises `TxndbError` for the node's errors, `ConnectionLostError`, `GaveUpError`.
        """

    async def statement(self, sql: str, params: tuple[Any, ...] = ()) -> QueryResult:
        """Run one statement of the open transaction. Call this only inside `body`.

        Raises `TxndbError` for the node's errors, `ConnectionLostError`.
        """

    async def pipeline(self, sql: str, parameters: Sequence[tuple[Any, ...]]) -> list[QueryResult]:
        """Like a `statement` for each tuple of parameters, but sent together if the client can do that."""

    async def leave(self) -> None:
        """Disconnect between transactions, so that the next one may run on any gateway.

        A client that stays connected gets real-time order from its one gateway's clock. Only a change of gateway tests
        whether the database guarantees that order across nodes.
        """


async def wander(client: SqlClient, share: float) -> None:
    """With probability `share`, disconnect so that the client's next transaction may use another gateway."""
    if client.rng.random() < share:
        await client.leave()


async def meet(client: SqlClient, share: float) -> None:
    """With probability `share`, sleep until the event loop's clock reaches the next tenth of a second.

    This makes several clients start transactions at the same moment, which exposes bugs that are visible only while a
    commit is in progress.
    """
    if client.rng.random() < share:
        now_s = asyncio.get_running_loop().time()
        await asyncio.sleep(_BEAT_S - now_s % _BEAT_S)


class Workload(Protocol):
    """A kind of SQL traffic, with the check of its history. Its parameters are drawn from the `Random` that it is
    created with.
    """

    model: str
    """The name of the workload's checker in `txndb check --model`."""

    async def set_up(self, client: SqlClient) -> None:
        """Create, fill and split the tables. This is not recorded."""

    async def operate(self, client: SqlClient) -> None:
        """Perform one operation, recorded in the history."""

    async def read_all(self, client: SqlClient) -> None:
        """Read all relevant data once more at the end, when the cluster is healed and idle."""

    def split_statement(self, rng: Random) -> str:
        """Return an `ALTER TABLE ... SPLIT AT` statement that splits one of the workload's tables at a random key."""

    def check(self, history: History, *, real_time: bool = True) -> list[str]:
        """Return the problems found in the history.

        Without `real_time` (a clock exceeded the error bound), only serializability is checked: no lost or torn writes
        and no dependency cycles. An operation may then be ordered before one that ended first.
        """
