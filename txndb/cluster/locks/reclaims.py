"""Collects the gateways' locks for ranges whose new leaders got no handover (rule Y1).

The node asks each member once for all the ranges that it has begun to lead at the same time. A member copies its locks
in one step, and sends them in the pieces of a lease handover. Only a complete report counts.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterator
from itertools import count
from typing import Final, NamedTuple

import msgspec

from txndb.cluster.role import NodeRole
from txndb.cluster.wire.member_calls import Call, MemberCalls
from txndb.primitives.ids import NodeId, RangeId
from txndb.ranges.handover import HANDOVER_BYTES_MAX, cut_into_pieces, join_piece
from txndb.ranges.leaseholder import Leaseholder
from txndb.ranges.locks import LockEntry
from txndb.ranges.replica import Replica
from txndb.txn.locks import reporting
from txndb.txn.locks.reporting import ReclaimedRange

WAIT_S: Final = 1.0
POLL_S: Final = 0.05
"""How often the leader checks whether a member has fallen silent. A longer pause of its own counts only this much."""
GATHER_S: Final = 0.25
"""How long new leaders wait for a round that is under way. Each round makes a gateway go through all its locks."""
REPORT_LASTS_S: Final = 2 * WAIT_S
ANSWER_BYTES_GOAL: Final = HANDOVER_BYTES_MAX // 8

ReportId = tuple[NodeId, int, int]
"""The node that asks, its incarnation, and a number."""
Report = dict[RangeId, dict[bytes, LockEntry]]


class ReportRequest(msgspec.Struct, frozen=True, array_like=True):
    report_id: ReportId
    number: int
    """The number of answers that have arrived so far."""
    ranges: list[ReclaimedRange]


class ReportAnswer(msgspec.Struct, frozen=True, array_like=True):
    pieces: list[tuple[RangeId, bytes]]
    is_last: bool
    copy_id: tuple[int, int]
    """Identifies the copy of the locks, since a duplicate of the first request makes another one."""


class _Copy(NamedTuple):
    copy_id: tuple[int, int]
    pieces: Iterator[tuple[RangeId, bytes]]


REPORT: Final = Call("reclaim", ReportRequest, ReportAnswer)


class Reclaims:
    """Asks for reports on behalf of one node's leaders, and answers for its transactions."""

    def __init__(self, node: NodeRole, calls: MemberCalls) -> None:
        self._node = node
        self._calls = calls
        self._numbers = count(1)
        self._last_round: asyncio.Task[None] | None = None
        self._new_leaders: dict[Replica, Leaseholder] = {}
        self._unsent: dict[tuple[ReportId, int], _Copy] = {}
        """The rest of each large report, by the request that is expected next."""
        calls.answer(REPORT, self._answer)

    # -- the leader ----------------------------------------------------------------------------------------

    def begin(self, replica: Replica) -> None:
        """Start to collect the reports for a replica's present leaseholder."""
        if replica.leaseholder is None:
            return
        if not self._new_leaders:
            self._last_round = self._node.spawn(self._reclaim(self._last_round), "reclaim locks")
        self._new_leaders[replica] = replica.leaseholder

    async def _reclaim(self, previous: asyncio.Task[None] | None) -> None:
        if previous is not None and not previous.done():
            await asyncio.wait([previous], timeout=GATHER_S)
        leaders = {
            replica: holder for replica, holder in self._new_leaders.items() if replica.leaseholder is holder
        }
        self._new_leaders = {}
        descriptors = [holder.state.descriptor for holder in leaders.values()]
        ranges = sorted(ReclaimedRange(led.start, led.end, led.range_id) for led in descriptors)
        reports = await self._collect(ranges, {replica.former_leader for replica in leaders})
        for replica, holder in leaders.items():
            holder.on_reports(
                {
                    member: list(report.get(replica.range_id, {}).values())
                    for member, report in reports.items()
                }
            )
            self._node.store.process_outputs(replica)

    async def _collect(
        self, ranges: list[ReclaimedRange], former_leaders: Collection[NodeId]
    ) -> dict[NodeId, Report]:
        """Return the reports of the members that answer in time."""
        node = self._node
        routes = node.routes
        reports: dict[NodeId, Report] = {}
        tasks: dict[NodeId, asyncio.Task[None]] = {}
        for _ in range(round(WAIT_S / POLL_S)):
            peers = [
                peer
                for peer in filter(routes.is_answering, node.live_peers)
                if peer not in former_leaders or routes.was_heard_lately(peer)
            ]
            missing = [member for member in (node.node, *peers) if member not in reports]
            if not missing:
                break
            for member in missing:
                if member not in tasks or tasks[member].done():
                    tasks[member] = node.spawn(self._ask(member, ranges, reports), "ask for locks")
            await asyncio.wait([tasks[member] for member in missing], timeout=POLL_S)
        for task in tasks.values():
            task.cancel()
        return reports

    async def _ask(self, member: NodeId, ranges: list[ReclaimedRange], reports: dict[NodeId, Report]) -> None:
        if (report := await self._fetch(member, ranges)) is not None:
            reports[member] = report
        else:
            await asyncio.sleep(POLL_S)

    async def _fetch(self, member: NodeId, ranges: list[ReclaimedRange]) -> Report | None:
        report_id = self._node.node, self._node.incarnation, next(self._numbers)
        report: Report = {}
        copy_id = None
        number = 0
        while True:
            answer = await self._calls.ask(member, REPORT, ReportRequest(report_id, number, ranges))
            if answer is None or copy_id not in (None, answer.copy_id):
                return None
            if not all(
                join_piece(report.setdefault(range_id, {}), piece) for range_id, piece in answer.pieces
            ):
                return None
            if answer.is_last:
                return report
            copy_id = answer.copy_id
            number += 1
            await asyncio.sleep(0)

    # -- the gateway ---------------------------------------------------------------------------------------

    async def _answer(self, request: ReportRequest) -> ReportAnswer:
        """Return the next pieces of a report. If its copy is gone, the leader sees that from the new one's id."""
        copy = self._unsent.pop((request.report_id, request.number), None) or self._copy_locks(request.ranges)
        pieces = []
        size_bytes = 0
        for range_id, piece in copy.pieces:
            pieces.append((range_id, piece))
            size_bytes += len(piece)
            if size_bytes >= ANSWER_BYTES_GOAL:
                next_request = request.report_id, request.number + 1
                self._unsent[next_request] = copy
                asyncio.get_running_loop().call_later(REPORT_LASTS_S, self._unsent.pop, next_request, None)
                return ReportAnswer(pieces, is_last=False, copy_id=copy.copy_id)
        return ReportAnswer(pieces, is_last=True, copy_id=copy.copy_id)

    def _copy_locks(self, ranges: list[ReclaimedRange]) -> _Copy:
        node = self._node
        for start, end, _ in ranges:
            node.sender.reported.add(start, end)
        reports = reporting.report(node.transactions.values(), ranges)
        pieces = (
            (range_id, piece) for range_id, entries in reports.items() for piece in cut_into_pieces(entries)
        )
        return _Copy((node.incarnation, next(self._numbers)), pieces)
