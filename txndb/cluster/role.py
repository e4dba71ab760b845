"""What the parts of a node need of it: the role `Node` plays for its SQL side, its catalogue leases and its upkeep.

A part is given its `NodeRole` and never imports the node, so the node is composed of parts that do not know it. The
role is read-only: a part asks and tells, it sets nothing.
"""

from __future__ import annotations

from typing import Any, Protocol

from txndb.cluster.clocks.bound import ClockBound
from txndb.cluster.identity import Identity
from txndb.cluster.members.version import ClusterVersion
from txndb.cluster.replicas.role import HoldingNode
from txndb.cluster.wire.calls import Calls
from txndb.cluster.wire.messages import Member
from txndb.ids import NodeId
from txndb.txn.api import KV
from txndb.txn.gateway import Attempt


class Splitter(Protocol):
    """Who splits ranges."""

    async def split(self, cut: bytes, *, loose: bool = False) -> None:
        """Split the range that holds `cut` there; a no-op where a range begins there already."""


class Timed(Protocol):
    """Who is called as time goes by."""

    def on_time(self) -> None:
        """Called about once a second."""

    async def collect_garbage(self) -> None:
        """Delete some of what dropped tables left behind."""


class NodeRole(HoldingNode, KV, Protocol):
    """A node as its parts see it: a gateway, a door to the key space, and what the body gave."""

    calls: Calls
    clock_bound: ClockBound
    version: ClusterVersion
    live_peers: dict[NodeId, None]
    """The peers a connection is up to."""
    introduced: dict[NodeId, None]
    """The peers that have spoken to this node. Who is still joining has no address to answer to."""
    transactions: dict[bytes, Attempt]
    """The attempts this node is the gateway of (K5)."""

    @property
    def identity(self) -> Identity:
        """Who the node is; raises `UnavailableError` before it is anybody."""

    @property
    def growth(self) -> Splitter:
        """The sizes and replicas of the ranges led here."""

    @property
    def sql(self) -> Timed:
        """The SQL side."""

    def retire(self) -> None:
        """This node is decommissioned: it is to stop."""

    def all_members(self) -> list[Member]:
        """Every member as far as known, this one included."""

    def send(self, to: NodeId, item: Any) -> None:
        """Queue one message to a peer; dropped when it is down."""

    def send_session(self, to: NodeId, payload: bytes) -> None:
        """Queue a message of the SQL layer to a peer; dropped when it is down."""
