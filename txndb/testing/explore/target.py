"""What an exploration needs from a cluster. `txndb.testing.base.Cluster` provides it, and describes the methods."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from random import Random
from typing import Any, Protocol, TypeVar

from txndb import aio
from txndb.client.connection import Connection
from txndb.testing.connection_faults import DisconnectPlan
from txndb.testing.history import History

T = TypeVar("T")


class NodeFaults(Protocol):
    """The faults of nodes in one run."""

    def begin(self, kind: str, rng: Random) -> None:
        """Start a fault in the background. It ends by itself."""

    def end(self) -> None:
        """End the faults now."""


class Cluster(Protocol):
    """A simulated or a real cluster."""

    seed: int
    is_repeatable: bool
    disconnects: DisconnectPlan
    history: History

    @property
    def nodes(self) -> tuple[int, ...]: ...
    @property
    def has_url(self) -> bool: ...
    @property
    def now_s(self) -> float: ...
    def connect(self, node: int = 0, *, autocommit: bool = False) -> Connection: ...
    async def connect_async(self, node: int = 0) -> aio.Connection: ...
    def wait(self, seconds: float) -> None: ...
    def heal(self) -> None: ...
    def run_event_loop(self, main: Callable[[], Coroutine[Any, Any, T]], timeout_s: float) -> T: ...
    def start_thread(self, work: Callable[[], None]) -> None: ...
    def reset(self, seed: int) -> NodeFaults: ...
