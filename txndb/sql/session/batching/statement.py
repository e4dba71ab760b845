"""One statement in a batch of autocommit statements.

The statement runs on the ordinary executor, for which the `BatchedStatement` object stands in as the transaction. It
has no asyncio task: its coroutine runs until it needs to read keys, and the batch resumes it with their values. Its
writes stay in its own buffer until it has succeeded, so a statement that fails writes nothing (rule B3).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Container, Coroutine, Generator, Mapping, Sequence
from contextlib import suppress
from types import coroutine
from typing import Any, Final, ParamSpec, Protocol

from txndb.errors import InternalError, TxndbError
from txndb.primitives.datum import Datum
from txndb.sql.bridge import CannotWaitError
from txndb.sql.catalog.descriptors import ForeignKeyDesc, TableDesc
from txndb.sql.catalog.leases import Age
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.executor.executable import Executable
from txndb.sql.executor.operators.base import Rows
from txndb.sql.large_values import PAUSING, Pausing
from txndb.sql.session.execution import Execution
from txndb.sql.session.planning.source import Source
from txndb.sql.session.transactions import Transactions
from txndb.sql.session.undo import StatementMark
from txndb.txn.api import Lock, LockMark, ReadView, existence_key_of

KEYS_MAX: Final = 128
WRITE_BYTES_MAX: Final = 64 * 1024
"""A statement that exceeds either limit runs unbatched, because it would gain nothing and delay the rest of
its batch.
"""

Values = list[bytes | None]
P = ParamSpec("P")


def _awaitable(
    method: Callable[P, Generator[BatchedStatement, Values, Values]],
) -> Callable[P, Awaitable[Values]]:
    """Make a generator method awaitable. This wraps `types.coroutine`, because mypy does not match a method with a
    protocol if that decorator is used directly.
    """
    return coroutine(method)


class MustRunAloneError(Exception):
    """The statement needs an operation that batches do not support, so it must run in its own transaction."""


class Holder(Protocol):
    """The queue or the batch that a statement is in."""

    def interrupt(self, statement: BatchedStatement) -> None:
        """Stop a statement that was canceled or timed out (see `BatchedStatement.interruption`), unless its commit was
        already sent.
        """


class EndCallback(Protocol):
    """The callback that tells a session, once, that its statement has finished in a batch or must run unbatched."""

    def __call__(self, statement: BatchedStatement, is_final: bool) -> None:
        """`is_final` means that the statement's result or error goes to the client. Otherwise it must run alone."""


class BatchedStatement:
    """A statement in a batch, with the state of its current execution.

    `wanted` holds the keys that it is waiting to read. Once that is None, the statement has a `result` or an `error`.
    """

    __slots__ = (
        "_coroutine",
        "_mark",
        "_params",
        "_size",
        "_transactions",
        "age",
        "attempts",
        "catalog",
        "context",
        "error",
        "executable",
        "holder",
        "interruption",
        "mode",
        "no_wound",
        "on_end",
        "range_count",
        "reads",
        "result",
        "row_counts",
        "source",
        "wanted",
        "writes",
    )

    def __init__(
        self,
        transactions: Transactions,
        catalog: Catalog,
        executable: Executable,
        source: Source,
        params: Sequence[Datum],
        on_end: EndCallback,
    ) -> None:
        self._transactions = transactions
        self.context = context = transactions.context
        self.catalog = catalog
        self.executable = executable
        self.source = source
        self._params = params
        self.on_end = on_end
        self.no_wound = context.reads_committed
        self.holder: Holder | None = None
        self.age: Age | None = None
        """The statement's wound-wait priority, taken from the first batch that it was removed from. Its retries keep
        this priority, so that they do not lose their place in lock queues (rule K3).
        """
        self.attempts = 0
        self.interruption: TxndbError | None = None
        self.error: Exception | None = None
        self.wanted: Sequence[bytes] | None = None
        self.mode = Lock.NONE
        """The lock mode for the `wanted` keys. In a statement that writes, NONE means to read the latest values without
        a lock. KEY_SHARE asks for `Txn.lock_parents`, and is answered with the keys that exist.
        """
        self._coroutine: Coroutine[Any, Any, tuple[int, Rows]] | None = None
        self._mark = StatementMark(context, is_shortcut=True)

    # --- running

    def start(self) -> None:
        """Run the statement from its beginning until it needs keys."""
        context = self.context
        executable = self.executable
        if self._coroutine is not None:
            self.undo()
        self.result: tuple[int, Rows] | None = None
        self.range_count = 0
        """The number of ranges in which it has committed, if its batch tells that."""
        self.error = None
        self.reads: dict[bytes, bytes | None] = {}
        self.writes: dict[bytes, bytes | None] = {}
        self.row_counts: list[tuple[int, int, int]] = []
        self._size = 0
        exec_context = context.batch_context(self, self.catalog)
        try:
            values = self.source.values(executable, self._params, context.env)
        except Exception as error:  # noqa: BLE001 - it concerns this statement only
            self.wanted = None
            self.error = error
            return
        execution = Execution(self._transactions, None, executable, exec_context, values)
        self._coroutine = execution.run(executable.run_without_waiting)
        self.resume(None)

    def resume(self, values: Values | None) -> None:
        """Continue the statement with the values of the wanted keys."""
        assert self._coroutine is not None
        self.wanted = None
        token = PAUSING.set(Pausing.REFUSED) if self.executable.handles_large_values else None
        try:
            if self._coroutine.send(values) is not self:
                # The statement has computed for so long that it tried to yield to the event loop.
                self._coroutine.throw(MustRunAloneError())
        except StopIteration as end:
            self.result = end.value
        except Exception as error:  # noqa: BLE001 - it concerns this statement only
            self.error = error
        finally:
            if token is not None:
                PAUSING.reset(token)

    def undo(self) -> None:
        """Abandon the current execution."""
        if self.wanted is not None:
            assert self._coroutine is not None
            self.wanted = None
            with suppress(MustRunAloneError):
                self._coroutine.throw(MustRunAloneError())
        self._mark.undo_in_memory()

    @property
    def must_run_alone(self) -> bool:
        return isinstance(self.error, MustRunAloneError | CannotWaitError | RecursionError)

    # --- the transaction that the executor sees

    @_awaitable
    def get(
        self, keys: Sequence[bytes], lock: Lock = Lock.SHARED
    ) -> Generator[BatchedStatement, Values, Values]:
        """Suspend the statement until the batch has read `keys`, and return their values with its own
        writes applied.
        """
        if len(keys) + len(self.reads) > KEYS_MAX:
            raise MustRunAloneError
        if lock >= Lock.EXCLUSIVE:
            self.mode = Lock.EXCLUSIVE
            self.wanted = (
                keys
                if lock is Lock.EXCLUSIVE
                else [lock_key for key in keys for lock_key in (key, existence_key_of(key))]
            )
        else:
            self.wanted = keys
            self.mode = Lock.SHARED
        values = yield self
        if lock is Lock.UPDATE:
            values = values[::2]
        return list(map(self.writes.get, keys, values)) if self.writes else values

    async def lock(self, keys: Sequence[bytes]) -> None:
        if keys:
            await self.get(keys, Lock.EXCLUSIVE)

    async def prefetch(self, keys: Sequence[bytes], parents: Sequence[bytes] = ()) -> bool:
        """Return False, because the batch decides which keys share a request."""
        return False

    async def lock_parents(self, keys: Sequence[bytes]) -> Container[bytes]:
        if len(keys) > KEYS_MAX:
            raise MustRunAloneError
        return set(filter(None, await self._wait_for_parents(keys)))

    @_awaitable
    def _wait_for_parents(self, keys: Sequence[bytes]) -> Generator[BatchedStatement, Values, Values]:
        self.wanted = keys
        self.mode = Lock.KEY_SHARE
        return (yield self)

    def has_locked_row(self, key: bytes) -> bool:
        return self.reads.get(key) is not None

    def lock_mark(self) -> LockMark:
        """Return an empty mark, because the locks belong to the batch."""
        return LockMark()

    async def try_lock(self, keys: Sequence[bytes]) -> bool:
        """Lock the keys and return True.

        Although this is a "try", it may wait. That is safe, because a batch that waits too long is aborted and releases
        its locks.
        """
        await self.lock(keys)
        return True

    def unlocked_view(self) -> _UnlockedView:
        return _UnlockedView(self)

    def put(self, key: bytes, value: bytes | None) -> None:
        self._size += len(key) + len(value or b"")
        if self._size > WRITE_BYTES_MAX:
            raise MustRunAloneError
        self.writes[key] = value

    def put_all(self, writes: Mapping[bytes, bytes | None]) -> None:
        for key, value in writes.items():
            self.put(key, value)

    def buffered(self, keys: Sequence[bytes]) -> dict[bytes, bytes | None]:
        return {key: self.writes[key] for key in keys if key in self.writes}

    def delete(self, key: bytes) -> None:
        self.put(key, None)

    def count_rows(self, table_id: int, old: int, new: int) -> None:
        self.row_counts.append((table_id, old, new))

    def is_uncommitted(self, table: TableDesc, foreign_key: ForeignKeyDesc) -> bool:
        """Return False, because a batch runs no DDL."""
        return False

    def reference_view(self, table: TableDesc, ordinary: ReadView) -> None:
        """Return None, because a statement starts before its batch has a catalog lease."""

    def note_reference_write(self, table: TableDesc) -> None:
        raise InternalError(f'a batched statement wrote to the reference table "{table.name}"')


class _UnlockedView:
    """A batched statement's way to read the latest values without locks, used for the rows that foreign keys reference.

    The batch commits at a later timestamp than these reads.
    """

    timestamp = None

    def __init__(self, statement: BatchedStatement) -> None:
        self._statement = statement

    @_awaitable
    def get(self, keys: Sequence[bytes]) -> Generator[BatchedStatement, Values, Values]:
        statement = self._statement
        statement.wanted = keys
        statement.mode = Lock.NONE
        values = yield statement
        return list(map(statement.writes.get, keys, values))
