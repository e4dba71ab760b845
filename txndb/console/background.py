"""Runs the console's database reads in the background, because they block while the cluster has no quorum.

A page waits briefly for such a read, and is otherwise rendered from the last result.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from txndb.cluster.node import Node
from txndb.exceptions import best_effort

_WAIT_S: Final = 0.5


class BackgroundRead:
    """Runs the function `read` as a background task on request, never twice at once. `read` must store its
    own result.
    """

    def __init__(self, node: Node, read: Callable[[], Awaitable[None]]) -> None:
        self._node = node
        self._read = read
        self._task: asyncio.Task[None] | None = None

    async def refresh(self) -> None:
        """Start the read and wait briefly for it, unless it is still running for an earlier request."""
        if self._task is None or self._task.done():
            self._task = self._node.spawn(self._run(), "console read")
            await asyncio.wait([self._task], timeout=_WAIT_S)

    async def _run(self) -> None:
        with best_effort():
            await self._read()
