"""Chooses the route to each peer: the direct connection, or one other member that relays.

A peer that was sent something, and from which nothing has come since, is pinged. If it does not answer, or its
connection is down, it is also pinged through other members. One that brings an answer becomes the relay, until a direct
ping is answered again. A peer that answers on no route is *silent*.

Invariants:
1. `on_reachable` and `on_unreachable` report a change of route like a reconnection, because frames may have been lost.
   Frames may also overtake each other then, which the protocol tolerates.
2. A relay forwards only what it got from the origin, and only over its direct connection, so there are no loops. It
   keeps no state, and buffers nothing beyond that connection's bounded queue.
3. A relayed frame is dropped if its origin is not a member, or has been replaced by a later incarnation.
4. Time counts only while this process runs, so a node that was suspended does not take its peers for silent.

`txndb.cluster.wire.relayed_calls` sends unary calls and snapshots along the same routes.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, Protocol

from txndb.cluster.environment import Environment
from txndb.cluster.wire.messages import Member, Ping, Relayed, encode_frame
from txndb.primitives.ids import NodeId

PING_US: Final = 150_000
SEARCH_US: Final = 300_000
SILENT_US: Final = 550_000
"""After these times without an answer, a peer is pinged, is pinged through other members, and counts as silent."""
SLOW_SILENT_US: Final = 2_000_000
SLOW_FOR_US: Final = 60_000_000
"""A silent peer that answers after all was only slow. For this long it counts as silent only after `SLOW_SILENT_US`.

Otherwise a request that keeps it busy for longer than `SILENT_US` would be given up every time.
"""
HEAD_START_US: Final = 100_000
"""How long the route in use may still answer after another has. A peer that was busy answers on all at once."""
BUSY_LINK_US: Final = 1_500_000
"""How long a direct connection stays in use without an answer, if the peer's machine acknowledges its data.

A ping may wait behind a large frame. Changing the route would give up that frame's request, again on every route.
"""
RELAY_LOST_US: Final = 1_000_000
SEARCH_EVERY_US_MAX: Final = 1_000_000
RELAYS_ASKED: Final = 3
TICK_US_MAX: Final = 100_000
NO_ROUTE: Final = NodeId(0)


class RoutedNode(Protocol):
    """The part of a node that `Routes` uses."""

    env: Environment
    node: NodeId
    incarnation: int
    cluster_id: bytes

    def other_members(self) -> Mapping[NodeId, Member]:
        """Every member but this one."""

    def on_frame(self, sender: NodeId, frame: bytes) -> None:
        """Handle a frame, whichever route it took."""

    def on_reachable(self, peer: NodeId) -> None:
        """There is a new route to the peer."""

    def on_unreachable(self, peer: NodeId) -> None:
        """The route to the peer is gone, and frames under way may be lost."""

    def on_silent(self, peer: NodeId) -> None:
        """The peer has a route, but has stopped answering."""


class _Check:
    """The wait for a sign that the route to one peer works."""

    __slots__ = ("heard_us", "is_pinged", "needs_answer", "offer", "offer_us", "search_us", "since_us")

    def __init__(self, since_us: int) -> None:
        self.since_us = since_us
        self.heard_us = since_us
        """When the peer was last heard on any route, or `since_us`."""
        self.search_us = since_us + SEARCH_US
        self.is_pinged = False
        self.needs_answer = False
        """Whether only the answer to a ping counts as hearing the peer, which may send but not receive."""
        self.offer = NO_ROUTE
        """The first other route on which a ping was answered."""
        self.offer_us = 0


class Routes:
    """One node's routes to its peers. A route is named by its first hop, which is the peer itself if it is direct."""

    def __init__(self, node: RoutedNode) -> None:
        self._node = node
        self._transport = node.env.transport
        self._members: dict[NodeId, int] = {}
        """The peers to keep a route to, each with its latest known incarnation."""
        self._connected: dict[NodeId, None] = {}
        self._hops: dict[NodeId, NodeId] = {}
        self._checks: dict[NodeId, _Check] = {}
        self._heard_us: dict[NodeId, int] = {}
        self._slow_until_us: dict[NodeId, int] = {}
        self.relays: dict[NodeId, NodeId] = {}
        """The peers that are reached through another member, each with that member."""
        self.silent: dict[NodeId, None] = {}
        self.forwarded_bytes = 0
        self._now_us = 0
        self._ticked_us = node.env.time.monotonic_us()
        self._retry_direct_us = 0

    # -- members and connections ---------------------------------------------------------------------------

    def add(self, member: Member) -> None:
        """Keep a route to a member from now on."""
        self._members.setdefault(member.node, member.incarnation)
        self._learn_incarnation(member.node, member.incarnation)
        if member.node not in self._hops:
            self._check(member.node)

    def forget(self, peer: NodeId) -> None:
        """Drop the route to a member that has left, and those through it."""
        self._members.pop(peer, None)
        self._slow_until_us.pop(peer, None)
        self.on_disconnected(peer)
        self._switch(peer, NO_ROUTE)

    def is_connected(self, peer: NodeId) -> bool:
        """Return whether the direct connection to a peer is up."""
        return peer in self._connected

    def on_connected(self, peer: NodeId) -> None:
        """Use a new connection. If the peer is relayed, do so only when it has answered there."""
        self._connected[peer] = None
        if peer in self.relays:
            self._ping(peer, peer)
        else:
            self._switch(peer, peer)

    def on_disconnected(self, peer: NodeId) -> None:
        """Drop the routes that begin with a broken connection."""
        self._connected.pop(peer, None)
        if peer not in self.relays:
            self._switch(peer, NO_ROUTE)
        for relayed in [relayed for relayed, relay in self.relays.items() if relay == peer]:
            self._drop_relay(relayed)

    def _learn_incarnation(self, peer: NodeId, incarnation: int) -> None:
        if incarnation > self._members[peer]:
            self._members[peer] = incarnation
            if peer in self.relays:  # No connection breaks to show that the peer has restarted.
                self._switch(peer, self.relays[peer])

    def _drop_relay(self, peer: NodeId) -> None:
        self._switch(peer, peer if peer in self._connected else NO_ROUTE)

    def _switch(self, peer: NodeId, hop: NodeId) -> None:
        node = self._node
        old_relay = self.relays.pop(peer, NO_ROUTE)
        self._checks.pop(peer, None)
        self.silent.pop(peer, None)
        self._heard_us.pop(peer, None)
        if self._hops.pop(peer, NO_ROUTE):
            node.on_unreachable(peer)
        if hop not in (NO_ROUTE, peer):
            self.relays[peer] = hop
            if hop != old_relay:
                node.env.event(f"node {peer} does not answer directly, and is reached through node {hop}")
        elif old_relay:
            node.env.event(f"stopped relaying messages to node {peer} through node {old_relay}")
        if hop:
            self._hops[peer] = hop
            node.on_reachable(peer)
        elif peer in self._members:
            self._check(peer).search_us = self._now_us

    # -- frames --------------------------------------------------------------------------------------------

    def send(self, to: NodeId, payload: bytes) -> None:
        """Send a frame along the peer's route. It is dropped if there is none."""
        if to not in self._checks and to in self._members:
            self._checks[to] = _Check(self._now_us)
        if to in self.relays:
            self._send_over(self.relays[to], to, payload)
        else:
            self._transport.send(to, payload)

    def _send_over(self, hop: NodeId, to: NodeId, frame: bytes) -> None:
        if hop != to:
            frame = encode_frame([Relayed(self._node.node, self._node.incarnation, to, frame)])
        self._transport.send(hop, frame)

    def on_relayed(self, sender: NodeId, item: Relayed) -> None:
        """Forward a frame for another member, or deliver one that was forwarded to this node."""
        origin = item.origin
        if origin not in self._members or item.incarnation < self._members[origin]:
            return
        if item.to == self._node.node:
            self._learn_incarnation(origin, item.incarnation)
            self.on_heard(origin, sender)
            self._node.on_frame(origin, item.frame)
        elif origin == sender and item.to in self._connected:
            self.forwarded_bytes += len(item.frame)
            self._transport.send(item.to, encode_frame([item]))

    def on_heard(self, peer: NodeId, hop: NodeId) -> None:
        """Note that a frame of `peer` has arrived from `hop`."""
        self._heard_us[peer] = self._now_us
        check = self._checks.get(peer)
        if check is not None and not check.needs_answer:
            self._end_silence(peer, check)
            if hop == self._hops.get(peer):
                del self._checks[peer]

    def _end_silence(self, peer: NodeId, check: _Check) -> None:
        check.heard_us = self._now_us
        if peer in self.silent:
            del self.silent[peer]
            self._slow_until_us[peer] = self._now_us + SLOW_FOR_US

    # -- checks --------------------------------------------------------------------------------------------

    def is_answering(self, peer: NodeId) -> bool:
        """Return whether a peer has a route, and is not known to be silent."""
        return peer in self._hops and peer not in self.silent

    def was_heard_lately(self, peer: NodeId) -> bool:
        return self._now_us - self._heard_us.get(peer, 0) < SILENT_US

    def expect(self, peer: NodeId) -> None:
        """Check the route to a peer unless something arrives on it soon."""
        if peer in self._members:
            self._check(peer)

    def doubt(self, peer: NodeId) -> None:
        """Check the route to a peer at once, because another member gets no answer from it."""
        if peer in self.silent:
            self._node.on_silent(peer)
        elif peer in self._members and peer not in self._checks:
            self._checks[peer] = _Check(self._now_us - PING_US)

    def _check(self, peer: NodeId) -> _Check:
        check = self._checks.get(peer)
        if check is None:
            check = self._checks[peer] = _Check(self._now_us)
        return check

    def _ping(self, peer: NodeId, hop: NodeId) -> None:
        check = self._checks.get(peer)
        # A slow peer is told early too. If this node cannot receive, the peer's patience then starts at once.
        is_overdue = check is not None and self._now_us - check.heard_us > SILENT_US
        ping = Ping(NO_ROUTE if hop == peer else hop, is_missed=peer in self.silent or is_overdue)
        self._send_over(hop, peer, encode_frame([ping]))

    def on_ping(self, peer: NodeId, ping: Ping) -> None:
        """Answer a ping on the route that it took, or note the answer to one."""
        hop = ping.relay or peer
        current = self._hops.get(peer, NO_ROUTE)
        if not ping.is_answer:
            self._send_over(hop, peer, encode_frame([Ping(ping.relay, is_answer=True)]))
            if (ping.is_missed or (ping.relay and hop != current)) and peer in self._members:
                # The peer misses this node's frames, even if its own arrive here.
                self._check(peer).needs_answer = True
            return
        check = self._checks.get(peer)
        if check is not None:
            self._end_silence(peer, check)
        if hop == current:
            self._checks.pop(peer, None)
        elif hop == peer and peer in self._connected:
            self._switch(peer, peer)
        elif check is not None and not check.offer:
            check.offer = hop
            check.offer_us = self._now_us

    def on_tick(self) -> None:
        """Advance the checks. Called many times a second."""
        ticked_us = self._node.env.time.monotonic_us()
        elapsed_us = min(ticked_us - self._ticked_us, TICK_US_MAX)
        self._ticked_us = ticked_us
        self._now_us += elapsed_us
        for peer, check in list(self._checks.items()):
            if self._now_us - check.since_us >= PING_US or peer not in self._hops:
                self._advance(peer, check)
        if self._now_us >= self._retry_direct_us:
            self._retry_direct_us = self._now_us + SEARCH_EVERY_US_MAX
            for peer in filter(self.is_connected, self.relays):
                self._ping(peer, peer)

    def _advance(self, peer: NodeId, check: _Check) -> None:
        now_us = self._now_us
        hop = self._hops.get(peer, NO_ROUTE)
        waited_us = now_us - check.since_us
        is_busy = hop == peer and waited_us < BUSY_LINK_US and self._transport.reachable_us(peer) > 0
        if check.offer and now_us - check.offer_us >= HEAD_START_US and not is_busy:
            if check.offer in self._connected:
                self._switch(peer, check.offer)
                return
            check.offer = NO_ROUTE
        if peer in self.relays and waited_us >= self._patience_us(peer) + RELAY_LOST_US:
            self._drop_relay(peer)
            return
        if now_us >= check.search_us:
            check.search_us = now_us + min(max(waited_us // 4, PING_US), SEARCH_EVERY_US_MAX)
            for candidate in self._candidates(peer, hop):
                self._ping(peer, candidate)
        elif hop and not check.is_pinged:
            self._ping(peer, hop)
        check.is_pinged = True
        if hop and peer not in self.silent and now_us - check.heard_us >= self._patience_us(peer):
            self.silent[peer] = None
            self._node.on_silent(peer)

    def _patience_us(self, peer: NodeId) -> int:
        return SLOW_SILENT_US if self._now_us < self._slow_until_us.get(peer, 0) else SILENT_US

    def _candidates(self, peer: NodeId, hop: NodeId) -> list[NodeId]:
        """Return the routes to try: the one in use, the direct one, and a few members that answer directly."""
        relays = [
            other
            for other, first in self._hops.items()
            if other == first and other not in (peer, hop) and other not in self.silent
        ]
        if len(relays) > RELAYS_ASKED:
            start = self._node.env.rand.randrange(len(relays))
            relays = (relays[start:] + relays[:start])[:RELAYS_ASKED]
        return [*filter(self.is_connected, dict.fromkeys((hop, peer))), *relays]

    def metrics(self) -> dict[str, float]:
        """Return the metrics of relaying."""
        return {
            "txndb_peers_relayed": float(len(self.relays)),
            "txndb_peer_forwarded_bytes_total": float(self.forwarded_bytes),
        }
