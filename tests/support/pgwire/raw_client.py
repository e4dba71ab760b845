"""A client that sends batches of raw protocol messages."""

from __future__ import annotations

from typing import Any

from txndb.pgwire import backend, frontend
from txndb.pgwire.backend import DataRow, ReadyForQuery
from txndb.server.embedded import Embedded


class Raw:
    """A client that says exactly what a test tells it."""

    def __init__(self, embedded: Embedded) -> None:
        self.sock = embedded.connect()
        self.sock.settimeout(20)
        self.parser = backend.BackendParser()
        self.put(frontend.startup({"user": "root", "database": "defaultdb"}))

    def put(self, *data: bytes) -> list[Any]:
        """Send, and read up to ReadyForQuery."""
        self.sock.sendall(b"".join(data))
        got: list[Any] = []
        while not any(isinstance(message, ReadyForQuery) for message in got):
            more = self.sock.recv(1 << 20)
            assert more, "the server hung up"
            got += self.parser.feed(more)
        return got

    def hear(self, kind: type, *data: bytes) -> list[Any]:
        """Send, and read up to a message of this kind."""
        self.sock.sendall(b"".join(data))
        got: list[Any] = []
        while not any(isinstance(message, kind) for message in got):
            got += self.parser.feed(self.sock.recv(1 << 20))
        return got

    def query(self, sql: str) -> list[Any]:
        """A Query; its rows."""
        return values(self.put(frontend.query(sql)))


def batch(*texts: str) -> bytes:
    """Parse, Bind and Execute of each."""
    return b"".join(
        frontend.parse("", sql) + frontend.bind("", "", []) + frontend.execute("", 0) for sql in texts
    )


def values(messages: list[Any]) -> list[Any]:
    return [message.values for message in messages if isinstance(message, DataRow)]
