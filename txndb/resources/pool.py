"""The pool that runs a node's pure bulk work, away from the event loop where the environment allows it (rule Z7)."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Protocol, TypeVar

T = TypeVar("T")


class Pool(Protocol):
    """Runs *tasks*: calls of module-level functions, whose arguments and results can be pickled and have no cycles.

    A task may run in another process, and more than once. So it must carry all that its result depends on, and must not
    change its arguments.
    """

    def has_workers(self) -> bool:
        """Return whether the next task can expect to run outside the node's process, where blocking does no harm."""

    def run(self, task: Callable[[], T], /) -> Awaitable[T]:
        """Return the task's result, or raise its error."""


class InlinePool:
    """A `Pool` that calls its tasks in place, for embedded databases."""

    def has_workers(self) -> bool:
        return False

    async def run(self, task: Callable[[], T]) -> T:
        return task()
