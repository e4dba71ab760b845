"""A replication client for a `LeaseWorld`, and helpers that read slots through SQL."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from txndb.exceptions import TxndbError
from txndb.pgwire import frontend
from txndb.pgwire.replication import StatusUpdate, XLogData, parse_publisher_message
from txndb.server.pg.listener import PgServer
from txndb.testing.link import Link

_UNFILTERED = SimpleNamespace(from_client=lambda data: (data, b""), from_server=lambda data: data)
CREATE_SLOT = "SELECT pg_create_logical_replication_slot('s', 'test_decoding')"


def changes(world, node=2, verb="get"):
    """Return the changes of the slot `s`, without the schema's name and the columns' types."""
    rows = world.at(
        node, f"SELECT data FROM pg_logical_slot_{verb}_changes('s', NULL, NULL, 'include-xids', 'off')"
    )
    return [line.removeprefix("table public.").replace("[integer]", "") for (line,) in rows]


def error_of(world, *statements, node=2):
    with pytest.raises(TxndbError) as raised:
        world.at(node, *statements)
    return raised.value


class ServerError(Exception):
    """An ErrorResponse. Its text has the severity, the SQLSTATE and the message."""


class Consumer:
    """A replication connection to a simulated node."""

    def __init__(self, world, number, **parameters):
        node = world.node(number)
        server = PgServer(node.new_session, process_ids=node.sql.services.new_process_id)
        self.link = Link(world.hosts[number - 1], server, lambda: world.wait(0.001), _UNFILTERED)
        self.position = 0
        self.link.sendall(frontend.startup({"user": "root", "replication": "database", **parameters}))
        self.until(b"Z")

    def _read(self, size):
        data = b""
        while len(data) < size:
            if not (part := self.link.recv(size - len(data))):
                raise EOFError
            data += part
        return data

    def _next(self):
        kind = self._read(1)
        body = self._read(int.from_bytes(self._read(4), "big") - 4)
        if kind == b"E":
            fields = {field[0]: field[1:] for field in body.decode().split("\0") if field}
            if fields["S"] == "ERROR":
                self.until(b"Z")
            raise ServerError(f"{fields['S']} {fields['C']} {fields['M']}")
        return kind, body

    def until(self, wanted):
        """Read until a message of the type `wanted` arrives. Return the last body of each message type."""
        bodies = {}
        while wanted not in bodies:
            kind, body = self._next()
            bodies[kind] = body
        return bodies

    def query(self, text):
        """Run a command, and return the values of its last row."""
        self.link.sendall(frontend.query(text))
        row = self.until(b"Z").get(b"D", b"")[2:]
        values = []
        while row:
            size = int.from_bytes(row[:4], "big", signed=True)
            values.append(None if size < 0 else row[4 : 4 + size].decode())
            row = row[4 + max(size, 0) :]
        return values

    def start(self, lsn="0/0", options=""):
        self.link.sendall(frontend.query(f"START_REPLICATION SLOT s LOGICAL {lsn} {options}"))
        self.until(b"W")
        return self

    def read_to(self, position):
        """Read until a keepalive reports the LSN `position` or a later one. Return the (LSN, message) pairs."""
        messages = []
        while self.position < position:
            message = parse_publisher_message(self.until(b"d")[b"d"])
            if isinstance(message, XLogData):
                messages.append((message.lsn, message.payload))
            else:
                self.position = message.lsn
        return messages

    def confirm(self, lsn):
        self.link.sendall(frontend.copy_data(StatusUpdate(lsn, lsn, lsn, 0, False).encode()))
