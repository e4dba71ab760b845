"""Makes a silent node cost requests one timeout, however many ranges it leads.

The followers of a quiescent range do not notice that their leader is gone. When a request needs a silent node
(`txndb.cluster.wire.routes`), this node therefore queues all replicas that follow it for their elections
(rule Z1). It also asks the other members to check that node, and to do the same if it does not answer them either.

While no request needs the node, its ranges are left alone until the failure detector reports it.
"""

from __future__ import annotations

from typing import Final, Protocol

from txndb.cluster.environment import Environment
from txndb.cluster.replicas.store import Store
from txndb.cluster.wire.calls import Calls
from txndb.cluster.wire.messages import Item, Unanswered
from txndb.cluster.wire.routes import Routes
from txndb.primitives.ids import NodeId

REMEMBER_US: Final = 2_000_000
"""How long a member's request to check a node holds, and the shortest time between two such requests."""


class WaitingNode(Protocol):
    """The part of a node that `SilentPeers` uses."""

    env: Environment
    calls: Calls
    routes: Routes
    live_peers: dict[NodeId, None]

    @property
    def store(self) -> Store:
        """The replicas."""

    def send(self, to: NodeId, item: Item) -> None:
        """Queue a message for a peer."""


class SilentPeers:
    """One node's reaction to peers that have stopped answering."""

    def __init__(self, node: WaitingNode) -> None:
        self._node = node
        self._needed_until_us: dict[NodeId, int] = {}
        """The peers that another member's requests wait for."""
        self._announced_until_us: dict[NodeId, int] = {}

    def on_silent(self, peer: NodeId) -> None:
        """Fail the requests that wait for a peer which has fallen silent, so that they try other replicas."""
        node = self._node
        if node.calls.fail_all(peer, "does not answer"):
            self.on_needed(peer)
        elif node.env.time.monotonic_us() < self._needed_until_us.pop(peer, 0):
            node.store.on_peer_silent(peer)

    def on_needed(self, peer: NodeId) -> None:
        """Start the elections in all ranges of a silent peer, because a request needs one of them."""
        node = self._node
        now_us = node.env.time.monotonic_us()
        if now_us < self._announced_until_us.get(peer, 0):
            return
        self._announced_until_us[peer] = now_us + REMEMBER_US
        node.store.on_peer_silent(peer)
        for other in node.live_peers:
            if other != peer:
                node.send(other, Unanswered(peer))

    def on_unanswered(self, peer: NodeId) -> None:
        """Check a peer that does not answer another member's requests."""
        if peer in self._node.live_peers:
            self._needed_until_us[peer] = self._node.env.time.monotonic_us() + REMEMBER_US
            self._node.routes.doubt(peer)
