"""Lets quiescent groups keep their leases, through one heartbeat between each pair of nodes (rule Z2).

The idea is that of CockroachDB's store liveness. A *node heartbeat* stands for one Raft heartbeat of each follower that
it *covers*, and its reply for their acknowledgements. So the safety argument is that of every lease (L3).

    leader's node                                    follower's node
    Heartbeat(quiescence=7)          ----------->    the follower is covered
                                     <-----------    HeartbeatResponse(quiescence=7, epoch)
    NodeHeartbeat(sent_us)           ----------->    all covered followers have heard their leaders
    they have acknowledged sent_us   <-----------    NodeHeartbeatReply(sent_us, epoch, withdrawn)

Invariants:

1. A follower has heard its leader when its node last answered. It keeps that time when it stops being covered.
2. From then on, every reply names the highest quiescence that the follower has acknowledged, until the leader's node
   confirms that. The leader never counts that number or a lower one again.
3. The numbers of one node's quiescences rise, across all groups and restarts. An epoch never repeats.
4. A reply's time counts only for acknowledgements of the same epoch, and only in the process that sent the heartbeat.

This module has no clock and no I/O, and stores nothing. A restarted voter waits one election timeout instead.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from typing import Final

import msgspec

from txndb.primitives.ids import NodeId, ReplicaId
from txndb.raft.types import NEVER_US, Natural

INCARNATION_SHIFT: Final = 40
"""Epochs and the numbers of quiescences have their node's incarnation above this many bits of a counter."""
NO_TIME: Final = -1
WANTED_US: Final = 2_000_000
"""The longest that heartbeats to a near node continue after the last request that needed them."""
WANTED_US_MIN: Final = 250_000
"""They outlast a series of requests by its length plus this time, so a background job's lone read causes only a few."""
SERIES_PAUSE_US: Final = 3_000_000
"""A longer pause ends a series of requests."""
NEAR_US: Final = 10_000
DISTANT_WANTED_US: Final = 30_000_000
"""Heartbeats continue for this long if a round trip exceeds `NEAR_US`, because the next request would wait for one."""
OVERDUE_US: Final = 250_000
"""A leader no longer waits for the reply of a node that has owed one for this long."""


class NodeHeartbeat(msgspec.Struct, frozen=True, array_like=True, tag=80, gc=False):
    """Stands for a heartbeat of each quiescent leader on the sender."""

    incarnation: Natural
    sent_us: int
    epoch: Natural
    confirmed: Natural
    """How many of the withdrawals of `epoch` the sender has recorded."""


class NodeHeartbeatReply(msgspec.Struct, frozen=True, array_like=True, tag=81):
    """Answers a `NodeHeartbeat`, and echoes its `incarnation` and `sent_us`."""

    incarnation: Natural
    sent_us: int
    epoch: Natural
    withdrawal_count: Natural
    withdrawn: dict[int, int]
    """For each group with an unconfirmed withdrawal, the highest quiescence that no longer counts."""


class Promise:
    """What the covered followers on this node promise to the leaders in one process of another node."""

    __slots__ = ("_unconfirmed", "_withdrawal_count", "answered_us", "epoch", "incarnation")

    def __init__(self, incarnation: int, epoch: int) -> None:
        self.incarnation = incarnation
        self.epoch = epoch
        self.answered_us = NO_TIME
        self._withdrawal_count = 0
        self._unconfirmed: dict[int, tuple[int, int]] = {}
        """For each group, the withdrawn quiescence and the value of `_withdrawal_count` after its withdrawal."""

    def withdraw(self, group: int, quiescence: int) -> None:
        self._withdrawal_count += 1
        earlier, _ = self._unconfirmed.get(group, (0, 0))
        self._unconfirmed[group] = max(earlier, quiescence), self._withdrawal_count

    def answer(self, heartbeat: NodeHeartbeat, now_us: int) -> NodeHeartbeatReply:
        self.answered_us = now_us
        if self._unconfirmed and heartbeat.epoch == self.epoch:
            self._unconfirmed = {
                group: (quiescence, count)
                for group, (quiescence, count) in self._unconfirmed.items()
                if count > heartbeat.confirmed
            }
        withdrawn = {group: quiescence for group, (quiescence, _) in self._unconfirmed.items()}
        return NodeHeartbeatReply(
            heartbeat.incarnation, heartbeat.sent_us, self.epoch, self._withdrawal_count, withdrawn
        )


class Support:
    """What the leaders on this node know from the replies of one other node."""

    def __init__(self) -> None:
        self.epoch = 0
        self.acked_us = NO_TIME
        self.confirmed = 0
        """The epoch, the echoed time and the count of withdrawals, all from the reply to the newest heartbeat."""
        self.withdrawn: dict[int, int] = {}
        self.sent_us = NO_TIME
        self._wanted_until_us = NO_TIME
        self._is_distant = False
        self._first_request_us = self._last_request_us = NO_TIME
        """The bounds of the latest series of requests."""
        self._owed_since_us = NEVER_US
        """Since when a leader has needed a newer reply."""

    def on_reply(self, reply: NodeHeartbeatReply, now_us: int) -> None:
        for group, quiescence in reply.withdrawn.items():
            self.withdrawn[group] = max(self.withdrawn.get(group, 0), quiescence)
        if self.acked_us <= reply.sent_us <= now_us:
            self.epoch = reply.epoch
            self.acked_us = reply.sent_us
            self.confirmed = reply.withdrawal_count
            self._owed_since_us = NEVER_US
            self._is_distant = now_us - reply.sent_us > NEAR_US

    def on_disconnected(self) -> None:
        """Stop counting the last reply. A leader then proposes nothing whose outcome it could not learn."""
        self.acked_us = NO_TIME

    def want(self, now_us: int) -> bool:
        """Ask for heartbeats to the node, and return whether it is still worth waiting for its reply."""
        if self._last_request_us == NO_TIME or now_us > self._last_request_us + SERIES_PAUSE_US:
            self._first_request_us = now_us
        self._last_request_us = now_us
        series_us = min(now_us - self._first_request_us + WANTED_US_MIN, WANTED_US)
        self._wanted_until_us = now_us + (DISTANT_WANTED_US if self._is_distant else series_us)
        self._owed_since_us = min(self._owed_since_us, now_us)
        return now_us - self._owed_since_us < OVERDUE_US

    def is_wanted(self, now_us: int) -> bool:
        """Return whether the node should get heartbeats. One follows each request, or its reply would stay owed."""
        return now_us < self._wanted_until_us or self.sent_us < self._last_request_us

    def covers(self, group: int, quiescence: int, epoch: int) -> bool:
        """Return whether `acked_us` counts for a follower that has acknowledged a quiescence in an epoch."""
        return epoch == self.epoch and quiescence > self.withdrawn.get(group, 0)

    def may_cover(self, group: int, quiescence: int, epoch: int) -> bool:
        """Return whether the next reply may count for such a follower."""
        return epoch >= self.epoch and quiescence > self.withdrawn.get(group, 0)


class NodeSupport:
    """The support that one process gives to the leaders on other nodes, and gets from their followers."""

    def __init__(self, incarnation: int = 0, node_of: Callable[[ReplicaId], NodeId] = NodeId) -> None:
        self.supports: defaultdict[NodeId, Support] = defaultdict(Support)
        self._incarnation = incarnation
        self._node_of = node_of
        self._promises: dict[NodeId, Promise] = {}
        self._counter = incarnation << INCARNATION_SHIFT

    def _next_number(self) -> int:
        self._counter += 1
        return self._counter

    # -- for leaders -----------------------------------------------------------------------------------------

    def number_quiescence(self) -> int:
        """Return the number of a new quiescence."""
        return self._next_number()

    def support_of(self, follower: ReplicaId) -> Support:
        return self.supports[self._node_of(follower)]

    def take_heartbeats(self, now_us: int, interval_us: int) -> list[tuple[NodeId, NodeHeartbeat]]:
        """Return the heartbeats to send now. A node gets one in each interval, while requests need its replies."""
        due = []
        for node, support in self.supports.items():
            is_recent = support.sent_us != NO_TIME and now_us < support.sent_us + interval_us
            if support.is_wanted(now_us) and not is_recent:
                support.sent_us = now_us
                due.append((node, NodeHeartbeat(self._incarnation, now_us, support.epoch, support.confirmed)))
        return due

    def on_reply(self, sender: NodeId, reply: NodeHeartbeatReply, now_us: int) -> None:
        if (
            reply.incarnation == self._incarnation
        ):  # The clock of an earlier process may have had another base.
            self.supports[sender].on_reply(reply, now_us)

    def on_disconnected(self, node: NodeId) -> None:
        if node in self.supports:
            self.supports[node].on_disconnected()

    def forget(self, group: int) -> None:
        """Forget a group whose replica here is gone. A later one uses higher numbers than any that were withdrawn."""
        for support in self.supports.values():
            support.withdrawn.pop(group, None)

    # -- for followers ---------------------------------------------------------------------------------------

    def promise_for(self, leader: ReplicaId, quiescence: int) -> Promise | None:
        """Return the promise that covers a quiescence, or None if its leader has since restarted."""
        return self._promise_to(self._node_of(leader), quiescence >> INCARNATION_SHIFT)

    def on_heartbeat(
        self, sender: NodeId, heartbeat: NodeHeartbeat, now_us: int
    ) -> NodeHeartbeatReply | None:
        """Return the reply to a heartbeat, or None if its sender has since restarted."""
        promise = self._promise_to(sender, heartbeat.incarnation)
        return None if promise is None else promise.answer(heartbeat, now_us)

    def _promise_to(self, node: NodeId, incarnation: int) -> Promise | None:
        """A new process gets a new promise. Its predecessor's followers keep the old one, whose time stands still."""
        promise = self._promises.get(node)
        if promise is None or promise.incarnation < incarnation:
            promise = self._promises[node] = Promise(incarnation, self._next_number())
        return promise if promise.incarnation == incarnation else None


class Cover:
    """Whether one follower is covered, and by which promise."""

    __slots__ = ("_group", "_highest", "_promise", "_support", "is_covered")

    def __init__(self, support: NodeSupport, group: int) -> None:
        self._support = support
        self._group = group
        self._promise: Promise | None = None
        self._highest = 0
        """The highest quiescence that the follower has acknowledged under `_promise`."""
        self.is_covered = False

    @property
    def heard_us(self) -> int:
        """When a covered follower has last heard its leader through its node, or `NO_TIME`."""
        return self._promise.answered_us if self.is_covered and self._promise is not None else NO_TIME

    def begin(self, leader: ReplicaId, quiescence: int) -> int:
        """Cover an uncovered follower. Return the epoch for its acknowledgement, or 0 if it stays uncovered."""
        promise = self._support.promise_for(leader, quiescence)
        if promise is None:
            return 0
        self._highest = max(self._highest, quiescence) if promise is self._promise else quiescence
        self._promise = promise
        self.is_covered = True
        return promise.epoch

    def end(self) -> None:
        """Withdraw the cover. The follower must first have noted `heard_us`."""
        if self.is_covered and self._promise is not None:
            self.is_covered = False
            self._promise.withdraw(self._group, self._highest)
