"""The interface of a connection to a publisher, which `txndb.cluster.outgoing` implements."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Protocol

from txndb.exceptions import SqlError, TxndbError

TextRow = list[str]
"""A row of a result, in which NULL is the empty string."""


class PublisherError(SqlError):
    """The publisher reported an error, or the connection to it failed. The connection cannot be used any more."""


class StreamHandler(Protocol):
    """The receiver of a replication stream. Times are the publisher's, in microseconds since 2000-01-01."""

    def on_payload(self, payload: bytes, sent_us: int) -> None:
        """Handle a message of the output plugin."""

    def on_keepalive(self, lsn: int, sent_us: int, *, wants_reply: bool) -> None: ...

    def on_oversized(self, error: TxndbError) -> None:
        """Note that a message was dropped because of its size."""


class Connection(Protocol):
    async def query(self, sql: str) -> list[TextRow]:
        """Run a statement or a replication command with a small result."""

    async def start_copy(self, sql: str) -> None:
        """Send COPY TO STDOUT or START_REPLICATION, and wait until the data begins."""

    def copied_data(self) -> AsyncIterator[bytes]:
        """Yield the data of a COPY in small chunks."""

    async def receive(self, handler: StreamHandler) -> None:
        """Wait for some messages of the replication stream, and pass them to `handler`."""

    def confirm(self, lsn: int, *, wants_reply: bool = False) -> None:
        """Tell the publisher that it may discard the commits below `lsn`."""

    def close(self) -> None: ...
