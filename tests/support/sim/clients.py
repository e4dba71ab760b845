"""A stub database server with scripted behavior, for testing the clients that run the simulator's workloads."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

from tests.support.sim.toy_node import Rangeless, ToyResult
from txndb.checkers.history import History
from txndb.sim.clients import Client
from txndb.sim.machine.host import Core, Machinery, Parts, SimEnvironment
from txndb.sim.machine.loop import VirtualLoop
from txndb.sim.machine.network import Network, NetworkOptions
from txndb.sim.seeds import derive
from txndb.sim.trace import Trace


class Scripted(Rangeless):
    """A stub that acts as both a node and its SQL sessions, and logs the statements that it receives.

    `on` maps a statement's text to a queue of callbacks. Each execution of the statement runs the next callback.
    """

    def __init__(self, log: list[str], on: dict[str, list[Callable[[], None]]]) -> None:
        self.log = log
        self.on = on
        self.status = "I"

    async def start(self, join: list[str], advertise: str) -> None:
        pass

    async def new_session(self, user: str, database: str) -> Scripted:
        self.log.append("login")
        return Scripted(self.log, self.on)

    async def execute(self, sql: str, params: tuple[Any, ...] = ()) -> ToyResult:
        self.log.append(sql)
        self.status = "I" if sql in ("COMMIT", "ROLLBACK") else "T" if sql == "BEGIN" else self.status
        await asyncio.sleep(0.001)
        hooks = self.on.get(sql)
        if hooks:
            hooks.pop(0)()
            await asyncio.sleep(0.001)
        return ToyResult(sql, [])

    def cancel(self, *, client_gone: bool = False) -> None:
        self.log.append("cancel")

    async def close(self) -> None:
        self.log.append("close")


class Setting:
    """A test setup with one simulated host that runs the `Scripted` stub, and one workload client."""

    def __init__(self) -> None:
        self.loop = VirtualLoop()
        self.log: list[str] = []
        self.on: dict[str, list[Callable[[], None]]] = {}
        self.history = History()

        async def open_core(env: SimEnvironment) -> Core:
            return Scripted(self.log, self.on)

        network = Network(self.loop, derive(1, "net"), NetworkOptions(), Trace())
        (self.host,) = Machinery(network, Parts(open_core), seed=1, machines=1).hosts()
        self.host.start()
        self.loop.run_until_us(1000)
        self.client = Client(
            0, [self.host], derive(1, "c"), self.history, lambda what: None, clients=4, timeout_us=1_000_000
        )

    async def _work(self) -> str:
        await self.client.statement("UPDATE")
        return "done"

    def transact(self) -> list[str]:
        task = self.loop.create_task(
            self.client.operation("f", "k", "v", lambda: self.client.transaction(self._work))
        )
        self.loop.run_until_us(self.loop.now_us + 5_000_000)
        task.result()
        return [op.type for op in self.history.ops]

    def single(self, *, writes: bool) -> list[str]:
        async def one() -> str:
            return (await self.client.single("SINGLE", writes=writes)).tag

        task = self.loop.create_task(self.client.operation("f", "k", "v", one))
        self.loop.run_until_us(self.loop.now_us + 5_000_000)
        task.result()
        return [op.type for op in self.history.ops]

    def on_statement(self, at: str, *what: Callable[[], None]) -> None:
        self.on[at] = list(what)
