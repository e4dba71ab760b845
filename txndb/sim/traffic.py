"""Sets the pace of a workload's clients.

Operations cost processor time, so they are spent where they can find bugs. Clients normally pause between operations.
In a *surge* they do not: one precedes each fault, so that it strikes running transactions, more follow while it lasts,
and one fills each calm interval. A client that had to retry a transaction block pauses even then, or retries would
take most of the time.
"""

from __future__ import annotations

import asyncio
from typing import Final

from txndb.sim.clients import Client, ClientOptions
from txndb.sim.machine.loop import VirtualLoop, settle
from txndb.workloads import Workload

FAILURE_PAUSE_US: Final = 20_000
SURGE_OPERATIONS: Final = 2
"""The operations for each client in the surge before a fault."""


class Traffic:
    """The clients of one run, and their tasks."""

    def __init__(self, loop: VirtualLoop, workload: Workload, think_us: int) -> None:
        self.think_us = think_us
        """The mean pause between a client's operations."""
        self.clients: list[Client] = []
        self.tasks: list[asyncio.Task[None]] = []
        self._loop = loop
        self._workload = workload
        self._surge_left = 0
        self._pauses: dict[Client, asyncio.Future[None]] = {}
        self._is_stopping = False

    def add(self, client: Client) -> None:
        self.clients.append(client)
        self.tasks.append(self._loop.create_task(self._work(client)))

    def behave(self, options: ClientOptions) -> None:
        """Set how often the clients hang up, idle and read slowly."""
        for client in self.clients:
            if client.behavior is not None:
                client.behavior.options = options

    def surge(self, operations: int = 0) -> None:
        """End all pauses, and skip the pause after the next `operations` operations, or else after a few."""
        self._surge_left = operations or SURGE_OPERATIONS * len(self.clients)
        for pause in self._pauses.values():
            settle(pause, None, None)

    def stop(self) -> None:
        """Let each client finish its operation, and disconnect."""
        self._is_stopping = True
        self.surge()

    async def _work(self, client: Client) -> None:
        while not self._is_stopping:
            before = client.operations_ok
            retries = client.retries
            await self._workload.operate(client)
            if client.operations_ok == before:
                await asyncio.sleep(FAILURE_PAUSE_US / 1e6)
            elif self._surge_left and client.retries == retries:
                self._surge_left -= 1
                continue
            if not self._is_stopping:
                await self._think(client)
        client.close()

    async def _think(self, client: Client) -> None:
        pause = self._pauses[client] = self._loop.create_future()
        until_us = self._loop.now_us + client.rng.randrange(2 * self.think_us)
        timer = self._loop.call_at_us(until_us, settle, pause, None, None)
        await pause
        timer.cancel()
