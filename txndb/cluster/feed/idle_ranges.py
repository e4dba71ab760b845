"""Proves that idle ranges have no changes up to a timestamp, without waking them (rule X4).

A quiescent range may have no lease. Its leader therefore first promises to commit nothing more at or below a past
timestamp, and then has a quorum confirm that its term is still the latest. Any successor is thus elected after that
timestamp, and commits above it (rule L1). One call to each node serves all ranges.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from typing import Final, NamedTuple

from txndb.cluster.role import NodeRole
from txndb.cluster.wire.member_calls import Call
from txndb.primitives.ids import NodeId, RangeId, ReplicaId, Timestamp
from txndb.raft import quorum
from txndb.raft.types import Config
from txndb.ranges.descriptor import node_of
from txndb.ranges.replica import Replica
from txndb.sql.replication.feed import IdleSpan
from txndb.txn.api import Span


class ReplicaTerm(NamedTuple):
    range_id: RangeId
    replica_id: ReplicaId
    term: int


_CONFIRM: Final = Call("confirm terms", list[ReplicaTerm], list[ReplicaTerm], timeout_us=500_000)


@dataclass
class Promise:
    """A leader's promise, and the voters that have confirmed its term since."""

    span: IdleSpan
    term: int
    config: Config
    confirmed_by: set[ReplicaId]

    def has_quorum(self) -> bool:
        return quorum.holds(self.config, self.confirmed_by.__contains__)


class IdleRanges:
    """Makes the promises of one node's leaders, and confirms the terms of other nodes' leaders."""

    def __init__(self, node: NodeRole) -> None:
        self._node = node
        node.member_calls.answer(_CONFIRM, self._on_confirm)

    async def find(self, span: Span, since: Timestamp, at: Timestamp) -> list[IdleSpan]:
        """Return the ranges led here that overlap `span`, and certainly have no version above `since` up to `at`."""
        store = self._node.store
        if store.resources.may_have_lost_commits:
            return []
        promises = {
            slot.replica.range_id: promise
            for slot in store.table.overlapping(*span)
            if slot.replica.is_serving and (promise := _promise(slot.replica, span, since, at)) is not None
        }
        await self._confirm(promises)
        return [promise.span for promise in promises.values() if promise.has_quorum()]

    async def _confirm(self, promises: dict[RangeId, Promise]) -> None:
        node = self._node
        questions: dict[NodeId, list[ReplicaTerm]] = {}
        for range_id, promise in promises.items():
            for voter in promise.config.electorate:
                if node_of(voter) in node.live_peers:
                    questions.setdefault(node_of(voter), []).append(
                        ReplicaTerm(range_id, voter, promise.term)
                    )
        answers: asyncio.Queue[list[ReplicaTerm]] = asyncio.Queue()

        async def ask(peer: NodeId, terms: list[ReplicaTerm]) -> None:
            answer = await node.member_calls.ask(peer, _CONFIRM, terms)
            answers.put_nowait(answer or [])

        for peer, terms in questions.items():
            node.spawn(ask(peer, terms), "confirming terms")
        for _ in questions:
            for confirmed in await answers.get():
                promises[confirmed.range_id].confirmed_by.add(confirmed.replica_id)
            if all(map(Promise.has_quorum, promises.values())):
                return

    async def _on_confirm(self, terms: list[ReplicaTerm]) -> list[ReplicaTerm]:
        slots = self._node.store.slots
        return [
            asked
            for asked in terms
            if (slot := slots.get(asked.range_id)) is not None
            and slot.replica.replica_id == asked.replica_id
            and slot.replica.raft.term == asked.term
        ]


def _promise(replica: Replica, span: Span, since: Timestamp, at: Timestamp) -> Promise | None:
    leaseholder = replica.leaseholder
    raft = replica.raft
    if leaseholder is None or replica.is_withheld or raft.term != leaseholder.term or not raft.is_settled():
        return None
    descriptor = leaseholder.state.descriptor
    newest = leaseholder.state.max_applied_ts
    start, end = span
    if (
        descriptor.end <= start
        or end <= descriptor.start
        or newest > since
        or not leaseholder.promise_idle(at)
    ):
        return None
    return Promise(
        IdleSpan(descriptor.start, descriptor.end, newest), raft.term, raft.config, {replica.replica_id}
    )
