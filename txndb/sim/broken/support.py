"""Leases of quiescent ranges (rule Z2): deliberately broken variants that tests must detect."""

from __future__ import annotations

from typing import Final

from txndb.primitives.ids import NodeId, ReplicaId
from txndb.raft.core import Raft
from txndb.raft.support import INCARNATION_SHIFT, Cover, NodeHeartbeatReply, NodeSupport, Promise, Support
from txndb.sim.broken.variants import Variant

_on_reply: Final = Support.on_reply
_begin: Final = Cover.begin
_withdraw: Final = Promise.withdraw
_discard_state: Final = Raft.discard_state
_promise_to: Final = NodeSupport._promise_to


def _count_unanswered(raft: Raft) -> None:
    """Take a node heartbeat for answered as soon as it is sent."""
    for peer in raft._covered_peers():
        peer.acked_us = max(peer.acked_us, raft._support.support_of(peer.replica).sent_us)
    raft._lease_us = None


def _forget_confirmed(support: Support, reply: NodeHeartbeatReply, now_us: int) -> None:
    """Remember only the withdrawals that the last reply has named."""
    support.withdrawn.clear()
    _on_reply(support, reply, now_us)


def _mix_replies(support: Support, reply: NodeHeartbeatReply, now_us: int) -> None:
    """Keep the highest time of all replies, and the epoch of the one that arrived last."""
    _on_reply(support, reply, now_us)
    support.epoch = reply.epoch


def _remember_last_quiescence(cover: Cover, leader: ReplicaId, quiescence: int) -> int:
    """Remember the quiescence that arrived last, instead of the highest."""
    cover._highest = 0
    return _begin(cover, leader, quiescence)


def _withdraw_last_quiescence(promise: Promise, group: int, quiescence: int) -> None:
    promise._unconfirmed.pop(group, None)
    _withdraw(promise, group, quiescence)


def _discard_withdrawals(raft: Raft) -> None:
    """Delete a group's unconfirmed withdrawals together with its replica."""
    _discard_state(raft)
    for promise in raft._support._promises.values():
        promise._unconfirmed.pop(raft.options.group, None)


def _repeat_epochs(support: NodeSupport, node: NodeId, incarnation: int) -> Promise | None:
    """Count epochs from the start after each restart."""
    promise = _promise_to(support, node, incarnation)
    if promise is not None:
        promise.epoch %= 1 << INCARNATION_SHIFT
    return promise


VARIANTS: Final[dict[str, list[Variant]]] = {
    "Z2": [Variant(Raft, "_count_node_replies", _count_unanswered)],
    "Z2-epoch": [Variant(NodeSupport, "_promise_to", _repeat_epochs)],
    "Z2-late-ack": [Variant(Support, "on_reply", _forget_confirmed)],
    "Z2-late-quiescence": [
        Variant(Cover, "begin", _remember_last_quiescence),
        Variant(Promise, "withdraw", _withdraw_last_quiescence),
    ],
    "Z2-replica": [Variant(Raft, "discard_state", _discard_withdrawals)],
    "Z2-replies": [Variant(Support, "on_reply", _mix_replies)],
    "Z2-time": [Variant(Raft, "_hear_node_heartbeats", lambda raft: None)],
    "Z2-vote": [
        Variant(Cover, "end", lambda cover: None),
        Variant(Raft, "_validate_lease", lambda raft: None),
    ],
}
