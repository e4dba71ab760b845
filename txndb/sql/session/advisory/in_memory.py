"""The advisory locks that one transaction holds without storing them (rule K17).

Such a lock is an entry in the leaseholder's lock table, on the existence key of the lock's row. It is granted only
while that row does not exist, so every lock that is contended, or held at session level, goes through `table`.

Invariant: once one of these locks may have been lost, `confirm` and the transaction's commit fail, even if the lock has
been released since.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from txndb.exceptions import RetryError, UnavailableError
from txndb.sql.session.advisory.table import LOCKS, key_mode
from txndb.txn.api import KV

RELEASE_WAIT_S: Final = 10.0
"""The longest that the end of a transaction waits for the release of its locks."""


class LocksInMemory:
    """Takes and releases the locks, through a companion of the session's transaction."""

    def __init__(self, kv: KV) -> None:
        self.companion = kv.begin()
        self.companion.waits.no_wound = True
        self.companion.allow_reclaim()
        self.held: dict[bytes, bool] = {}
        """Whether each lock is shared, by name."""
        self._turn = asyncio.Lock()
        """Keeps a release, which runs in the background, apart from the companion's other requests."""

    async def take(self, names: Sequence[bytes], *, shared: bool) -> int:
        """Take distinct locks in order, up to the first that is stored or not free. Return how many were taken."""
        async with self._turn:
            count = await self.companion.lock_vacant([LOCKS + name for name in names], key_mode(shared))
        self.held.update(dict.fromkeys(names[:count], shared))
        return count

    async def confirm(self) -> None:
        """Raise `RetryError` if a lock may have been lost."""
        async with self._turn:
            await self.companion.check()

    async def settle(self) -> None:
        """Wait for a release that is under way."""
        async with self._turn:
            pass

    async def release(self, names: Sequence[bytes]) -> None:
        """Release some locks, and whatever a canceled `take` has got. If that fails, the transaction cannot commit."""
        async with self._turn:
            with suppress(RetryError, UnavailableError):
                await self.companion.unlock_vacant([LOCKS + name for name in names])

    async def close(self) -> None:
        """Release all locks."""
        await self.companion.rollback()
        await self.companion.released(RELEASE_WAIT_S)
