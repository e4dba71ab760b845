"""The running queries from which cursors and portals take their rows."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import AsyncGenerator, AsyncIterator

from txndb.sql.executor.operators.base import Rows


class LockingStream(AsyncIterator[Rows]):
    """A query that locks each row when it is read, so its reader must not read ahead (`running.locking_query`)."""

    wanted: int | None = 1
    """The most rows that the next batch may have, or None for any number."""

    @abstractmethod
    async def materialize(self) -> None:
        """Choose the remaining rows without locking them, because the transaction is about to write."""

    @abstractmethod
    def idle_bytes(self) -> int:
        """Prepare for a pause, and return the memory of the rows that no account counts."""

    @abstractmethod
    def stop_watching(self) -> None:
        """Stop noting the transaction's writes, because no further row will be read."""

    @abstractmethod
    async def aclose(self) -> None:
        """End the query."""


def wanting(stream: AsyncIterator[Rows], wanted: int | None) -> AsyncIterator[Rows]:
    """Tell a query how many more rows its reader needs, or None for all, and return the query."""
    if isinstance(stream, LockingStream):
        stream.wanted = wanted
    return stream


async def close_stream(stream: AsyncIterator[Rows] | None) -> None:
    if isinstance(stream, AsyncGenerator | LockingStream):
        await stream.aclose()
