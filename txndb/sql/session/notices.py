"""The notices that a session has yet to send.

A statement that runs again drops the notices of its earlier attempt. If some were sent while it ran, the new attempt's
notices are left out for as long as they are the same.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from sys import getsizeof
from typing import Final

from txndb.memory.budget import MemoryKind
from txndb.memory.holdings import Holdings
from txndb.sql.session.api import Notice

NOTICE_BYTES: Final = 512
"""The memory of a notice without its texts. It also limits how many short ones `take` returns."""
REMEMBERED_MAX: Final = 1000
"""How many sent notices of a statement are recognized if it raises them again."""


def _bytes_of(notice: Notice) -> int:
    return NOTICE_BYTES + getsizeof(notice.message) + getsizeof(notice.detail) + getsizeof(notice.hint)


class Notices(list[Notice]):
    """Notices in their order, which count against the node's memory budget. Only these methods may change the list."""

    def __init__(self, holdings: Holdings) -> None:
        self._charge = holdings.charge(MemoryKind.NOTICES)
        self._sizes: list[int] = []
        self._sent_hashes: dict[int, int] = {}
        """The hashes of the notices that the running statement has sent, by their positions."""
        self.position = 0
        """The number of notices that were added and not dropped, including those that were sent."""
        self.is_withheld = False
        self.on_waiting: Callable[[], None] | None = None

    def add(self, notice: Notice, *, may_refuse: bool) -> None:
        """Append a notice. With `may_refuse`, raise 53200 if there is no room for it."""
        if not self and self.position in self._sent_hashes:
            if self._sent_hashes[self.position] == hash(notice):
                self.position += 1
                return
            self._sent_hashes = {at: sent for at, sent in self._sent_hashes.items() if at < self.position}
        size = _bytes_of(notice)
        self._charge.resize(self._charge.bytes + size, may_refuse=may_refuse)
        self._sizes.append(size)
        self.append(notice)
        self.position += 1
        if self.on_waiting is not None:
            self.on_waiting()

    def take(self, bytes_max: int) -> list[Notice]:
        """Remove and return the first notices, up to the one that reaches `bytes_max`."""
        count = 0
        while bytes_max > 0 and count < len(self):
            bytes_max -= self._sizes[count]
            count += 1
        taken = self[:count]
        self._remove(slice(count))
        return taken

    def take_early(self, bytes_max: int) -> list[Notice]:
        """Like `take`, for a statement that may still run again."""
        first = self.position - len(self)
        taken = self.take(bytes_max)
        room = REMEMBERED_MAX - len(self._sent_hashes)
        self._sent_hashes.update(enumerate(map(hash, taken[:room]), first))
        return taken

    def forget_sent(self) -> None:
        """Note that the notices from now on belong to another statement."""
        self._sent_hashes.clear()

    @contextmanager
    def withheld(self) -> Iterator[None]:
        """Keep notices from being sent early during the `with` block."""
        was_withheld = self.is_withheld
        self.is_withheld = True
        try:
            yield
        finally:
            self.is_withheld = was_withheld

    def truncate(self, position: int) -> None:
        """Go back to an earlier `position`, and drop the notices since then that are not sent yet."""
        if self.position > position:
            self._remove(slice(position - self.position, None))
            self.position = position

    def clear(self) -> None:
        self.truncate(self.position - len(self))

    def _remove(self, part: slice) -> None:
        self._charge.resize(self._charge.bytes - sum(self._sizes[part]))
        del self[part], self._sizes[part]
