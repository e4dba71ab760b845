"""The statements that one conversation has prepared: at most STATEMENTS_MAX, the least recently used closed first."""

from __future__ import annotations

from collections import OrderedDict
from typing import Final

from txndb.pgwire import frontend

STATEMENTS_MAX: Final = 128

Key = tuple[str, tuple[int, ...]]
"""A statement's text and the types of its parameters."""


class PreparedStatements:
    """Names on the server; a statement has the empty one until it is used a second time."""

    def __init__(self) -> None:
        self._names: OrderedDict[Key, str] = OrderedDict()
        self._count = 0
        self._to_close: list[bytes] = []

    def use(self, key: Key) -> tuple[str, bytes]:
        """The name to bind, and what must be sent before."""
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
            name = names[key] = f"txndb_{self._count}"
        prefix = b"".join(self._to_close) + frontend.parse(name, *key)
        self._to_close.clear()
        return name, prefix

    def forget(self, key: Key) -> None:
        """Do not use its name again."""
        if name := self._names.pop(key):
            self._to_close.append(frontend.close("S", name))

    def forget_all(self) -> None:
        """Their results may have other columns now, which a server refuses."""
        for key in list(self._names):
            self.forget(key)
