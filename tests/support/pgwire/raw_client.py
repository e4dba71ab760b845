"""A test client that sends batches of raw PostgreSQL wire protocol messages."""

from __future__ import annotations

from typing import Any

from txndb.pgwire import backend, frontend
from txndb.pgwire.backend import DataRow, ReadyForQuery
from txndb.server.embedded import Embedded


class Raw:
    """A client connection for sending raw PostgreSQL wire protocol messages to an embedded node."""

    def __init__(self, embedded: Embedded, user: str = "root") -> None:
        self.sock = embedded.connect()
        self.sock.settimeout(20)
        self.parser = backend.BackendParser()
        self.put(frontend.startup({"user": user, "database": "defaultdb"}))

    def put(self, *data: bytes) -> list[Any]:
        """Send messages, and return the replies up to ReadyForQuery."""
        self.sock.sendall(b"".join(data))
        replies: list[Any] = []
        while not any(isinstance(message, ReadyForQuery) for message in replies):
            more = self.sock.recv(1 << 20)
            assert more, "the server hung up"
            replies += self.parser.feed(more)
        return replies

    def send_and_wait_for(self, kind: type, *data: bytes) -> list[Any]:
        """Send messages, and return the replies up to one of type `kind`."""
        if data:
            self.sock.sendall(b"".join(data))
        replies: list[Any] = []
        while not any(isinstance(message, kind) for message in replies):
            more = self.sock.recv(1 << 20)
            assert more, "the server hung up"
            replies += self.parser.feed(more)
        return replies

    def query(self, sql: str) -> list[Any]:
        """Run a simple query, and return its rows."""
        return values(self.put(frontend.query(sql)))


def batch(*texts: str) -> bytes:
    """Return the Parse, Bind and Execute messages for each statement, without a Sync."""
    return b"".join(
        frontend.parse("", sql) + frontend.bind("", "", []) + frontend.execute("", 0) for sql in texts
    )


def values(messages: list[Any]) -> list[Any]:
    return [message.values for message in messages if isinstance(message, DataRow)]
