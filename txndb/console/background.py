"""Reads that need a quorum. They run in the background, so that a page can be rendered from their last result."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from txndb.cluster.node import Node
from txndb.errors import TxndbError

_WAIT_S: Final = 0.5


class BackgroundRead:
    """A background read that stores its result. It never runs twice at once."""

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
        with suppress(TxndbError):
            await self._read()
