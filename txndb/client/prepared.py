"""A connection's cache of prepared statements. Beyond STATEMENTS_MAX, the least recently used statement is closed."""

from __future__ import annotations

from collections import OrderedDict
from hashlib import sha256
from typing import Final

from txndb.pgwire import frontend

STATEMENTS_MAX: Final = 128

Key = tuple[str, tuple[int, ...]]
"""A statement's text and the types of its parameters."""


class PreparedStatements:
    """Tracks which statements a connection has prepared on the server, and their names.

    A statement is sent unnamed the first time. It gets a name, and stays prepared, when it is used again.
    """

    def __init__(self) -> None:
        self._names: OrderedDict[Key, str] = OrderedDict()
        self._count = 0
        self._to_close: list[bytes] = []

    def use(self, key: Key) -> tuple[str, bytes]:
        """Record a use of the statement. Return the name to put in its Bind message, and the Close and Parse messages
        to send before the Bind. There are no such messages if the statement is already prepared.
        """
        names = self._names
        name = names.get(key)
        if name is None:
            if len(names) >= STATEMENTS_MAX:
                self.forget(next(iter(names)))
            name = names[key] = ""
        else:
            names.move_to_end(key)
            if name:
                return name, b""
            self._count += 1
            # A pooler may share a session among clients, so one name must never stand for two statements.
            digest = sha256(repr(key).encode()).hexdigest()[:24]
            name = names[key] = f"txndb_{self._count}_{digest}"
        prefix = b"".join(self._to_close) + frontend.parse(name, *key)
        self._to_close.clear()
        return name, prefix

    def forget(self, key: Key) -> None:
        """Evict a statement. Its Close message is sent with the next Parse."""
        if name := self._names.pop(key):
            self._to_close.append(frontend.close("S", name))

    def forget_all(self) -> None:
        """Evict all statements, so that they are prepared again. This is needed after a schema change alters their
        result columns.
        """
        for key in list(self._names):
            self.forget(key)
