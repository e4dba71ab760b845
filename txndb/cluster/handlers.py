"""The handlers of what peers send to a node: the items of frames, and unary calls. Most pass it on to a component."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final, Protocol

from txndb.cluster.clocks import bound, lowering
from txndb.cluster.clocks import watch as clockwatch
from txndb.cluster.housekeeping.background import BackgroundTasks
from txndb.cluster.housekeeping.clock_keeper import ClockKeeper
from txndb.cluster.locks import hurries, probes, recalls, yield_requests
from txndb.cluster.members import advertised, claim, host_clock, joining, version
from txndb.cluster.members.silence import SilentPeers
from txndb.cluster.placement.placement import Placement
from txndb.cluster.replicas import consistency
from txndb.cluster.role import NodeRole
from txndb.cluster.sql.layer import SqlNode
from txndb.cluster.wire import relayed_calls
from txndb.cluster.wire.messages import (
    AliveQuery,
    AliveReply,
    CallQuery,
    CallStatus,
    ClockQuery,
    ClockReply,
    Descriptors,
    Hurry,
    Item,
    JoinRequest,
    JoinResponse,
    KvRequest,
    KvResponse,
    Members,
    Notified,
    NotifyAgain,
    Ping,
    PolicyNews,
    ProbeEnvelope,
    RaftEnvelope,
    Recall,
    Recalled,
    Relayed,
    Report,
    SequenceRequest,
    SequenceResponse,
    SessionMessage,
    Unanswered,
    WoundNotice,
    YieldRefusal,
    YieldRequest,
)
from txndb.exceptions import reasons
from txndb.primitives.ids import NodeId
from txndb.raft.support import NodeHeartbeat, NodeHeartbeatReply
from txndb.ranges import api
from txndb.resources.scheduler import Flow
from txndb.txn.routing import RangeCache


class ReceivingNode(NodeRole, host_clock.HostClockNode, Protocol):
    """The components of a node that receive messages."""

    background_tasks: BackgroundTasks
    cache: RangeCache
    clock_keeper: ClockKeeper
    cluster_id: bytes
    is_closed: bool
    placement: Placement
    relayed_calls: relayed_calls.RelayedCalls
    silent_peers: SilentPeers

    @property
    def sql(self) -> SqlNode: ...
    @property
    def has_room(self) -> bool: ...
    def replica_checksums(self) -> dict[int, tuple[int, bytes]]: ...
    def status(self) -> dict[str, Any]: ...


def _on_raft(node: ReceivingNode, sender: NodeId, item: RaftEnvelope) -> None:
    node.store.on_raft(item)


def _on_node_heartbeat(node: ReceivingNode, sender: NodeId, item: NodeHeartbeat) -> None:
    node.store.node_heartbeats.on_heartbeat(sender, item)


def _on_node_heartbeat_reply(node: ReceivingNode, sender: NodeId, item: NodeHeartbeatReply) -> None:
    node.store.node_heartbeats.on_reply(sender, item)


def _on_kv_request(node: ReceivingNode, sender: NodeId, item: KvRequest) -> None:
    if not node.calls.begin_serving(sender, item.number):
        return
    if item.share is None:
        _serve_request(node, sender, item)
        return
    scheduler = node.scheduler
    request = item.request
    is_long = type(request) in (api.Scan, api.SnapshotScan, api.ReadChanges) or (
        type(request) is api.Prepare and request.staged
    )
    tenant = scheduler.tenant(item.share)
    if is_long and not scheduler.may_run(tenant):
        if tenant.has_long_queue:
            node.send(sender, KvResponse(item.number, api.Waiting()))
        flow = Flow(tenant, lambda: True)  # Its statement has begun, so it goes before new ones.
        scheduler.enqueue(flow, lambda: _serve_request(node, sender, item))
    else:
        began_us = scheduler.now_us()
        _serve_request(node, sender, item)
        scheduler.charge(tenant, began_us)


def _serve_request(node: ReceivingNode, sender: NodeId, item: KvRequest) -> None:
    if node.is_closed:
        return
    handle = (sender, item.number)
    response = node.store.handle(item.range_id, item.request, handle, None if item.is_routed else sender)
    if response is not None:
        node.calls.answer(handle, response)


def _on_kv_response(node: ReceivingNode, sender: NodeId, item: KvResponse) -> None:
    node.calls.on_response(item)


def _on_call_query(node: ReceivingNode, sender: NodeId, item: CallQuery) -> None:
    node.calls.on_query(sender, item)


def _on_call_status(node: ReceivingNode, sender: NodeId, item: CallStatus) -> None:
    node.calls.on_status(item)


def _on_clock_query(node: ReceivingNode, sender: NodeId, item: ClockQuery) -> None:
    node.send(sender, ClockReply(item, clockwatch.READING.answer.encode(_read_clock(node))))


def _on_clock_reply(node: ReceivingNode, sender: NodeId, item: ClockReply) -> None:
    node.pending_requests.on_reply(sender, item.query.number, item)


def _read_clock(node: ReceivingNode) -> clockwatch.ClockReading:
    return node.clock_keeper.reading(cluster_id=node.cluster_id, has_room=node.has_room)


def _on_wound(node: ReceivingNode, sender: NodeId, item: WoundNotice) -> None:
    txn = node.transactions.get(item.attempt)
    if txn is not None:
        txn.on_wound(reasons.OLDER_TRANSACTION, item.key, item.winner)


def _on_alive_query(node: ReceivingNode, sender: NodeId, item: AliveQuery) -> None:
    node.send(sender, node.background_tasks.report_live_attempts(item))


def _on_alive_reply(node: ReceivingNode, sender: NodeId, item: AliveReply) -> None:
    node.background_tasks.on_alive(item)


def _on_members(node: ReceivingNode, sender: NodeId, item: Members) -> None:
    node.membership.merge(item.members, is_relayed=True)
    node.membership.learn_sql_address(sender, item.members)
    host_clock.on_reached(node)  # even if nothing is new: the sender may have begun to serve


def _on_descriptors(node: ReceivingNode, sender: NodeId, item: Descriptors) -> None:
    for descriptor in item.descriptors:
        node.cache.insert(descriptor)
        node.placement.replica_gc.on_descriptor(descriptor)
    if not item.descriptors:
        node.descriptor_exchange.answer(sender, item.wanted)


def _on_report(node: ReceivingNode, sender: NodeId, item: Report) -> None:
    node.placement.on_report(sender, item)


def _on_policy_news(node: ReceivingNode, sender: NodeId, item: PolicyNews) -> None:
    node.placement.keeper.learn(item.policy)


def _on_session(node: ReceivingNode, sender: NodeId, item: SessionMessage) -> None:
    node.sql.on_message(sender, item)


def _on_notified(node: ReceivingNode, sender: NodeId, item: Notified) -> None:
    node.sql.notifier.on_notified(sender, item)


def _on_notify_again(node: ReceivingNode, sender: NodeId, item: NotifyAgain) -> None:
    node.sql.notifier.on_again(sender, item)


def _on_sequence_request(node: ReceivingNode, sender: NodeId, item: SequenceRequest) -> None:
    node.sql.sequence_peers.on_request(sender, item)


def _on_sequence_response(node: ReceivingNode, sender: NodeId, item: SequenceResponse) -> None:
    node.pending_requests.on_reply(sender, item.request_id[1], item)


def _on_relayed(node: ReceivingNode, sender: NodeId, item: Relayed) -> None:
    node.routes.on_relayed(sender, item)


def _on_ping(node: ReceivingNode, sender: NodeId, item: Ping) -> None:
    node.routes.on_ping(sender, item)


def _on_unanswered(node: ReceivingNode, sender: NodeId, item: Unanswered) -> None:
    node.silent_peers.on_unanswered(item.node)


ITEM_HANDLERS: Final[dict[type[Item], Callable[[ReceivingNode, NodeId, Any], None]]] = {
    RaftEnvelope: _on_raft,
    NodeHeartbeat: _on_node_heartbeat,
    NodeHeartbeatReply: _on_node_heartbeat_reply,
    KvRequest: _on_kv_request,
    KvResponse: _on_kv_response,
    WoundNotice: _on_wound,
    AliveQuery: _on_alive_query,
    AliveReply: _on_alive_reply,
    Members: _on_members,
    Descriptors: _on_descriptors,
    SessionMessage: _on_session,
    Notified: _on_notified,
    NotifyAgain: _on_notify_again,
    Report: _on_report,
    PolicyNews: _on_policy_news,
    ProbeEnvelope: probes.on_probe,
    YieldRequest: yield_requests.on_request,
    YieldRefusal: yield_requests.on_refusal,
    Hurry: hurries.on_hurry,
    Recall: recalls.on_recall,
    Recalled: recalls.on_recalled,
    SequenceRequest: _on_sequence_request,
    SequenceResponse: _on_sequence_response,
    Relayed: _on_relayed,
    Ping: _on_ping,
    Unanswered: _on_unanswered,
    CallQuery: _on_call_query,
    CallStatus: _on_call_status,
    ClockQuery: _on_clock_query,
    ClockReply: _on_clock_reply,
}


def answer_bare_calls(node: ReceivingNode) -> None:
    """Register the handlers of the components that work before their node is a member."""

    async def admit(request: JoinRequest) -> JoinResponse:
        response = await node.membership.admit(node, node.clock_bound, request)
        # Without this sync, a power loss could make this member forget the node that it admitted, and raise the
        # clock error bound without it (T1).
        await node.store.writer.sync()
        return response

    def checksums(_: None) -> dict[int, tuple[int, str]]:
        by_range = node.replica_checksums()
        return {range_id: (index, checksum.hex()) for range_id, (index, checksum) in by_range.items()}

    answer = node.member_calls.answer
    answer(joining.JOIN, admit)
    answer(joining.CLUSTER_ID, lambda _: node.cluster_id)
    answer(bound.STEP, node.clock_bound.on_call)
    answer(lowering.STEP, node.clock_keeper.lowering.on_call)
    answer(version.STEP, node.version.on_call)
    answer(clockwatch.READING, lambda _: _read_clock(node))
    answer(relayed_calls.RELAY, node.relayed_calls.on_call)
    answer(host_clock.WHEREABOUTS, partial(host_clock.answer, node))
    answer(
        claim.CLAIM, lambda asked: claim.answer(node.cluster_id, node.node, node.membership.members, asked)
    )
    answer(advertised.STATUS, lambda _: node.status())
    answer(consistency.ALL_CHECKSUMS, checksums)
