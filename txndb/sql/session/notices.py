"""The notices that a session has yet to send. They wait for the end of their statement, which may run again."""

from __future__ import annotations

from sys import getsizeof
from typing import Final

from txndb.memory.budget import MemoryKind
from txndb.memory.holdings import Holdings
from txndb.sql.session.api import Notice

NOTICE_BYTES: Final = 512
"""The memory of a notice without its texts. It also limits how many short ones `take` returns."""


def _bytes_of(notice: Notice) -> int:
    return NOTICE_BYTES + getsizeof(notice.message) + getsizeof(notice.detail) + getsizeof(notice.hint)


class Notices(list[Notice]):
    """Notices in their order, which count against the node's memory budget. Only these methods may change the list."""

    def __init__(self, holdings: Holdings) -> None:
        self._charge = holdings.charge(MemoryKind.NOTICES)
        self._sizes: list[int] = []

    def add(self, notice: Notice, *, may_refuse: bool) -> None:
        """Append a notice. With `may_refuse`, raise 53200 if there is no room for it."""
        size = _bytes_of(notice)
        self._charge.resize(self._charge.bytes + size, may_refuse=may_refuse)
        self._sizes.append(size)
        self.append(notice)

    def take(self, bytes_max: int) -> list[Notice]:
        """Remove and return the first notices, up to the one that reaches `bytes_max`."""
        count = 0
        while bytes_max > 0 and count < len(self):
            bytes_max -= self._sizes[count]
            count += 1
        taken = self[:count]
        self._remove(slice(count))
        return taken

    def truncate(self, count: int) -> None:
        """Drop all notices but the first `count`."""
        if len(self) > count:
            self._remove(slice(count, None))

    def clear(self) -> None:
        self.truncate(0)

    def _remove(self, part: slice) -> None:
        self._charge.resize(self._charge.bytes - sum(self._sizes[part]))
        del self[part], self._sizes[part]
