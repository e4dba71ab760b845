"""The machines of a second site, with a network of their own, and the faults that they and the location suffer."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from random import Random
from typing import Any, Final, TypeVar

from msgspec.structs import replace

from txndb.exceptions import DiskFullError, TxndbError, UnavailableError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.ranges import api
from txndb.sim.machine.bucket import Bucket
from txndb.sim.machine.host import Machinery, SimHost
from txndb.sim.machine.loop import stack_of
from txndb.sim.machine.network import Network, NetworkOptions
from txndb.sim.machine.process import NodeCore
from txndb.sim.machine.sockets import Sockets
from txndb.sim.nemesis.scene import Scene
from txndb.sim.seeds import derive
from txndb.sim.watchers.moments import Moments

T = TypeVar("T")
RESTART_US: Final = 500_000
LATE_INGEST_SHARE: Final = 0.3
LATE_INGEST_S_MAX: Final = 8.0


def second_site(
    first: Machinery, machines: int, buckets: dict[str, Bucket], number: int = 2
) -> list[SimHost]:
    """Return the machines of a new cluster that shares only its event loop and `buckets` with another."""
    seed = derive(first.seed, "site", number).randrange(1 << 32)
    network = Network(first.loop, derive(seed, "network"), NetworkOptions(), first.trace)
    own = {"moments": Moments(), "sockets": Sockets(), "added": [], "promises": None, "is_aged": False}
    return replace(first, network=network, seed=seed, machines=machines, buckets=buckets, **own).hosts()


class FaultyBucket(Bucket):
    """One site's way to a location. It can fail as a whole, and hide or damage a file for that site alone."""

    def __init__(self, address: str, files: dict[str, bytes]) -> None:
        super().__init__(address)
        self.files = files
        self.is_down = False
        self.loses_answers = False
        """Whether a call takes effect, and fails all the same."""
        self.damaged: set[str] = set()

    def heal(self) -> None:
        self.is_down = self.loses_answers = False
        self.damaged.clear()

    async def read(self, name: str) -> bytes:
        data = await super().read(name)
        return data[:-1] if name in self.damaged else data

    async def write(self, name: str, data: bytes) -> None:
        await self._reach(lambda: Bucket.write(self, name, data))

    async def delete(self, name: str) -> None:
        await self._reach(lambda: Bucket.delete(self, name))

    async def _reach(self, call: Callable[[], Awaitable[None]]) -> None:
        await call()
        if self.loses_answers:
            raise sql_error(SqlState.IO_ERROR, f"{self.address} has not answered in time")

    async def run_blocking(self, work: Callable[[], T]) -> T:
        if self.is_down:
            await super().run_blocking(lambda: None)
            raise sql_error(SqlState.IO_ERROR, f"{self.address} cannot be reached")
        return await super().run_blocking(work)


class Supervisor:
    """Restarts the second site's nodes that stop for a good reason, and delays copies of their ingests."""

    def __init__(self, hosts: list[SimHost], rng: Random, problem: Callable[[str], None]) -> None:
        self._rng = rng
        self._problem = problem
        self.has_started = asyncio.Event()
        self.has_ingested = asyncio.Event()
        """It is set whenever a node sends an ingest, which means that a step is unfinished."""
        for host in hosts:
            host.on_fatal = self._on_fatal
            host.on_ready = self._on_ready

    def _on_ready(self, host: SimHost) -> None:
        self._repeat_ingests(host)
        self.has_started.set()

    def _on_fatal(self, host: SimHost, error: BaseException) -> None:
        if isinstance(error, OSError | DiskFullError | UnavailableError) or isinstance(
            error.__cause__, OSError
        ):
            host.shared.network.later(RESTART_US, Scene.start, host)
        else:
            self._problem(f"standby: n{host.machine} stopped itself: {error}\n{stack_of(error)}")

    def _repeat_ingests(self, host: SimHost) -> None:
        """Let some ingests arrive again seconds later, as those do that the network has held back."""
        assert isinstance(host.core, NodeCore)
        node = host.core.node
        send = node.sender.send

        async def repeat(key: bytes, request: api.Request) -> None:
            await asyncio.sleep(self._rng.random() * LATE_INGEST_S_MAX)
            with suppress(TxndbError):
                await send(key, request, node.sender.deadline_us())
                host.shared.trace.counts["standby_late_ingest"] += 1

        def send_twice(key: bytes, request: api.Request, *rest: Any, **options: Any) -> Any:
            if isinstance(request, api.PackedIngest):
                self.has_ingested.set()
                if self._rng.random() < LATE_INGEST_SHARE:
                    node.spawn(repeat(key, request), "late ingest")
            return send(key, request, *rest, **options)

        node.sender.send = send_twice  # type: ignore[method-assign]
