"""The pool that runs a node's pure bulk work, away from the event loop where the environment allows it (rule Z7)."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Protocol, TypeVar

T = TypeVar("T")


class Pool(Protocol):
    """Runs *tasks*: calls of module-level functions, whose arguments and results can be pickled.

    A task may run in another process, and more than once. So it must carry all that its result depends on, and must not
    change its arguments.
    """

    def run(self, task: Callable[[], T], /) -> Awaitable[T]:
        """Return the task's result, or raise its error."""
