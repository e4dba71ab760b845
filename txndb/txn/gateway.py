"""The interface through which transaction coordinators use the node that they run on (their gateway)."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any, Protocol

from txndb.clock import Clock
from txndb.exceptions import UnavailableError
from txndb.memory.budget import MemoryBudget
from txndb.primitives.ids import AttemptId, NodeId, Timestamp, make_attempt_id
from txndb.ranges.contention import ContentionLog
from txndb.resources.limits import NodeLimits
from txndb.txn.api import ProgramCompiler
from txndb.txn.attempt import Attempt
from txndb.txn.finishing import Finisher
from txndb.txn.routing import Sender
from txndb.txn.upgrades import LostUpgrades


class Gateway(Protocol):
    """The services of a node that all transactions coordinated there share, such as its clock and request sender."""

    node: NodeId
    incarnation: int
    clock: Clock
    sender: Sender
    finisher: Finisher
    lost_upgrades: LostUpgrades
    compile_program: ProgramCompiler
    limits: NodeLimits
    """The limits on a transaction's size, and its default lock timeout."""
    memory: MemoryBudget

    @property
    def outcome_ttl_us(self) -> int:
        """How long ranges keep the outcome of a transaction (rule M6)."""

    @property
    def contention(self) -> ContentionLog:
        """The node's record of recent lock waits and aborts."""

    def next_counter(self) -> int:
        """Return a fresh counter value, which keeps the ids of transactions that start here at the same timestamp
        distinct.
        """

    def register(self, attempt: Attempt) -> None:
        """Record that an attempt (one try of a transaction) is running on this gateway.

        The gateway then tells leaseholders that ask that the attempt is alive, so that it keeps its locks (K5). It also
        notifies the attempt if an older transaction wounds (aborts) it.
        """

    def unregister(self, attempt: Attempt) -> None:
        """Stop tracking a transaction attempt, once every range has resolved its writes or released its locks."""

    def cleanups(self) -> list[asyncio.Task[None]]:
        """Return the tasks that release the locks of attempts that have ended on this node."""

    def range_bytes_max(self, key: bytes) -> int:
        """Return the size above which the range of `key` is split."""

    async def split_range(self, key: bytes) -> None:
        """Make `key` the start of a range, which may later be merged again."""

    def spawn(self, work: Coroutine[Any, Any, Any], name: str) -> asyncio.Task[Any]:
        """Start a background task, which the node cancels when it stops."""


def must_be_bounded(gateway: Gateway) -> None:
    """Raise `UnavailableError` if the gateway's clock error may exceed the cluster's bound (rule T1)."""
    if not gateway.clock.within_bound():
        raise UnavailableError(
            "this node's clock may be off by more than the cluster's bound on clock error",
            hint="The node serves again when its clock is synchronized. Use another node until then.",
        )


def new_attempt_id(gateway: Gateway, start_ts: Timestamp) -> AttemptId:
    """Return a cluster-wide unique id for a new attempt (one try of a transaction)."""
    return make_attempt_id(start_ts, gateway.node, gateway.incarnation, gateway.next_counter())
