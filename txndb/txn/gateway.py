"""The services that a node provides to the transactions whose gateway it is."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any, Protocol

from txndb.clock import Clock
from txndb.errors import UnavailableError
from txndb.ids import AttemptId, NodeId, Timestamp, make_attempt_id
from txndb.limits import NodeLimits
from txndb.txn.api import ProgramCompiler
from txndb.txn.attempt import Attempt
from txndb.txn.finishing import Finisher
from txndb.txn.routing import Sender
from txndb.txn.upgrades import LostUpgrades


class Gateway(Protocol):
    """The part of a node that the coordinators of its transactions share."""

    node: NodeId
    incarnation: int
    clock: Clock
    sender: Sender
    finisher: Finisher
    lost_upgrades: LostUpgrades
    compile_program: ProgramCompiler
    limits: NodeLimits
    """How large a transaction may be, and how long it waits for a lock unless it says otherwise."""

    @property
    def version_in_use(self) -> int:
        """The newest version whose messages all members understand."""

    def next_counter(self) -> int:
        """Return a number that distinguishes the attempts that this process starts at one timestamp."""

    def register(self, attempt: Attempt) -> None:
        """Register a live attempt: the gateway confirms it when asked (K5), and passes wound notices on."""

    def unregister(self, attempt: Attempt) -> None:
        """Forget an attempt once every participant has resolved or released it."""

    def cleanups(self) -> list[asyncio.Task[None]]:
        """Return the tasks that release the locks of attempts that have ended on this node."""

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
    """Return an id that no other attempt in the cluster has."""
    return make_attempt_id(start_ts, gateway.node, gateway.incarnation, gateway.next_counter())
