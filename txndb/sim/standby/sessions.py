"""Short sessions on random nodes of either site, whose failures are expected while there are faults."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from random import Random
from typing import Any, Final, TypeVar

from txndb.exceptions import TxndbError
from txndb.exceptions.sqlstate import SqlState
from txndb.sim.clients import ConnectionLostError, SimConnection
from txndb.sim.machine.host import SimHost
from txndb.sim.standby.changes import DATABASE
from txndb.sql.session.session import Session

T = TypeVar("T")
TIMEOUT_US: Final = 30_000_000
CATCH_UP_S: Final = 120.0
INTERRUPTIONS: Final = (TxndbError, ConnectionLostError)


class NotYetError(Exception):
    """The standby has not come as far as it must."""


class Sessions:
    """Runs statements, and reports internal errors and work that never succeeds to `problem`."""

    def __init__(self, rng: Random, problem: Callable[[str], None]) -> None:
        self._rng = rng
        self._problem = problem

    async def repeat(self, mean_pause_s: float, work: Callable[[], Awaitable[object]]) -> None:
        while True:
            await asyncio.sleep(2 * self._rng.random() * mean_pause_s)
            try:
                await work()
            except INTERRUPTIONS as error:
                self.reject_internal(error)

    async def persist(self, what: str, work: Callable[[], Awaitable[T]]) -> T:
        """Repeat work on the healed sites until it succeeds, which it must."""
        loop = asyncio.get_running_loop()
        limit_s = loop.time() + CATCH_UP_S
        while True:
            try:
                return await work()
            except (*INTERRUPTIONS, NotYetError) as error:
                self.reject_internal(error)
                if loop.time() > limit_s:
                    self._problem(f"it could not {what} in {CATCH_UP_S:.0f} s: {error}")
            await asyncio.sleep(0.5)

    def reject_internal(self, error: Exception) -> None:
        if isinstance(error, TxndbError) and error.code == SqlState.INTERNAL_ERROR:
            self._problem(f"a statement has failed with an internal error: {error}")

    @asynccontextmanager
    async def connected(self, hosts: list[SimHost], database: str = DATABASE) -> AsyncIterator[SimConnection]:
        ready = [host for host in hosts if host.ready]
        if not ready:
            raise ConnectionLostError("no node is ready")
        connection = SimConnection(self._rng.choice(ready), TIMEOUT_US)
        try:
            await connection.open(database)
            yield connection
        finally:
            connection.close()

    async def run(
        self, hosts: list[SimHost], statements: Sequence[str], database: str = DATABASE, idle_s: float = 0.0
    ) -> list[tuple[Any, ...]]:
        """Run statements in a new session, with a random pause before each, and return the rows of the last."""
        rows: list[tuple[Any, ...]] = []
        async with self.connected(hosts, database) as connection:
            for sql in statements:
                await asyncio.sleep(self._rng.random() * idle_s)
                rows = (await connection.execute(sql)).rows
        return rows

    async def call(self, hosts: list[SimHost], work: Callable[[Session], Awaitable[T]]) -> T:
        async with self.connected(hosts, "defaultdb") as connection:
            return await connection.run(work)
