"""What a session of an embedded node knows about the thread or task of the program that uses it."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from typing import Final, Protocol, Self


class Caller(Protocol):
    """The thread or task that has sent a connection's latest request. The driver implements this."""

    def keeps_waiting(self, other: Self) -> bool:
        """Return whether nobody will use the connection of `other` for as long as this caller waits."""

    def queue_warning(self, message: str, afterward: Callable[[], None]) -> None:
        """Have the program warned when the connection next receives a notice.

        The node's loop then runs `afterward`, unless the program treats the warning as an error.
        """


CONNECTING_CALLER: Final[ContextVar[Caller | None]] = ContextVar("connecting_caller", default=None)
"""The driver sets this while it connects to an embedded node. The task of the new connection inherits the value."""
