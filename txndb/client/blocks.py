"""The blocks of `with conn.transaction()`, for both drivers.

A block begins a transaction, or sets a savepoint if one is open. Invariants:
1. A block that ends without an exception has kept all of its work, unless it was asked to roll back.
2. An error during a rollback never replaces the exception that caused the rollback, which may be retryable.
3. If threads or tasks end their blocks out of order, each of them fails, and the last rolls back the transaction.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Generic, TypeVar

from txndb.client.errors import Error, ProgrammingError
from txndb.client.protocol_session import ProtocolSession
from txndb.client.waiting import Steps

C = TypeVar("C")


class Transaction(Generic[C]):
    """A block of `Connection.transaction`. `savepoint_name` is None if the block has no savepoint."""

    def __init__(self, connection: C, savepoint_name: str | None, *, force_rollback: bool) -> None:
        self.connection = connection
        self.savepoint_name = savepoint_name
        self.force_rollback = force_rollback
        self.is_outermost = False

    def absorbs(self, error: BaseException) -> bool:
        """Return whether `error` is a `Rollback`, of this driver or of psycopg, that ends at this block."""
        is_rollback = any(
            base.__name__ == "Rollback" and base.__module__.partition(".")[0] in ("txndb", "psycopg")
            for base in type(error).__mro__
        )
        return is_rollback and getattr(error, "transaction", None) in (None, self)


class Rollback(Exception):
    """Raise this to roll back the innermost block, or all up to `transaction`. The program continues after it."""

    def __init__(self, transaction: Transaction[Any] | None = None) -> None:
        super().__init__()
        self.transaction = transaction


class OpenBlocks:
    """The blocks of one connection that have begun and not ended."""

    def __init__(self, session: ProtocolSession) -> None:
        self._session = session
        self._blocks: list[Transaction[Any]] = []
        self._is_out_of_order = False

    def must_be_empty(self, method: str) -> None:
        if self._blocks:
            raise ProgrammingError(
                f"{method}() cannot be called in a transaction() block: leave the block, or raise txndb.Rollback"
            )

    async def begin(self, block: Transaction[Any]) -> None:
        session = self._session
        block.is_outermost = session.status == "I"
        try:
            if block.is_outermost:
                await session.begin()
            elif not block.savepoint_name:
                block.savepoint_name = f"txndb_block_{len(self._blocks) + 1}"
            if block.savepoint_name:
                await session.run(_savepoint(block), None)
        except BaseException:
            if block.is_outermost:
                with suppress(Error):
                    await session.rollback()
            raise
        if not self._blocks:
            self._is_out_of_order = False
        self._blocks.append(block)

    def leave(self, block: Transaction[Any], error: BaseException | None) -> Steps[None]:
        """Remove a block at once, even if its task is then cancelled, and return the coroutine that ends it."""
        self._is_out_of_order |= block is not self._blocks[-1]
        self._blocks.remove(block)
        return self._end(block, error)

    async def _end(self, block: Transaction[Any], error: BaseException | None) -> None:
        """Keep or undo the work of a block. `error` is the exception that has ended it, if any."""
        if self._is_out_of_order:
            if not self._blocks:
                await self._session.rollback()
            raise ProgrammingError(
                "transaction() blocks have ended out of order: give each thread or task its own connection"
            )
        if error is not None and not block.absorbs(error):
            with suppress(Error):
                await self._undo(block)
        elif error is not None or block.force_rollback:
            await self._undo(block)
        elif block.is_outermost:
            await self._session.commit()
        else:
            await self._release(block)

    async def _release(self, block: Transaction[Any]) -> None:
        try:
            await self._session.run(f"RELEASE {_savepoint(block)}", None)
        except Error:  # The program may have caught a statement's error inside the block.
            with suppress(Error):
                await self._undo(block)
            raise

    async def _undo(self, block: Transaction[Any]) -> None:
        if block.is_outermost:
            await self._session.rollback()
        else:
            await self._session.run(f"ROLLBACK TO {_savepoint(block)}; RELEASE {_savepoint(block)}", None)


def _savepoint(block: Transaction[Any]) -> str:
    assert block.savepoint_name
    return 'SAVEPOINT "' + block.savepoint_name.replace('"', '""') + '"'
