"""Deletes the data of dropped indexes before their history has expired, for `VACUUM (PURGE_DROPPED)`.

A range deletion raises the GC threshold of its whole range, so that a read of the past fails instead of finding no rows
(S1). To spare the history of other tables, each leader first splits its ranges at the ends of the retired spans
(`txndb.sql.ddl.index_data.garbage`), and deletes only whole ranges. These do not merge with others until the history in
question would have expired anyway (`txndb.cluster.placement.merge_queue`).

The statement's node asks all members to do this for the ranges that they lead. It repeats that until a round in which
every range had a leader, and no leader found anything left to do.
"""

from __future__ import annotations

import asyncio
from typing import Final

import msgspec

from txndb.cluster.housekeeping.garbage import GarbageCollector, holds_much
from txndb.cluster.placement.inventory import cover_all
from txndb.cluster.role import NodeRole
from txndb.cluster.wire.member_calls import Call
from txndb.exceptions import UnavailableError
from txndb.primitives.ids import TIMESTAMP_MAX, Timestamp
from txndb.ranges.descriptor import RangeDescriptor
from txndb.ranges.replica import Replica
from txndb.sql.backup.protected_timestamps import ProtectedTimestamp, read_protections_in_force
from txndb.sql.ddl.index_data.garbage import RetiredSpan, read_retired
from txndb.sql.session.shared.cluster import Purged

ROUND_US: Final = 5_000_000
"""How long a leader works before it reports."""
PAUSE_S: Final = 0.1
STUCK_US: Final = 30_000_000
"""The statement fails if no round has made progress for this long."""


class PurgeRequest(msgspec.Struct, frozen=True, array_like=True):
    ignores_protection: bool


class PurgeReport(msgspec.Struct, array_like=True):
    """What one leader did in a round."""

    finished: list[RangeDescriptor] = []
    """The ranges in which nothing is left to do."""
    split_count: int = 0
    deleted_count: int = 0
    protected_count: int = 0
    """The number of ranges in which data stays for a protected timestamp."""


_PURGE: Final = Call("purge", PurgeRequest, PurgeReport, timeout_us=30_000_000)


class Purge:
    """Leads the purges that one node's sessions ask for, and does that node's part in all purges."""

    def __init__(self, node: NodeRole, garbage: GarbageCollector) -> None:
        self._node = node
        self._garbage = garbage
        node.member_calls.answer(_PURGE, self._purge_own_ranges)

    async def run(self, *, ignores_protection: bool) -> Purged:
        """Delete the retired spans in all ranges. Raises `UnavailableError` if some range stays unavailable."""
        node = self._node
        request = PurgeRequest(ignores_protection)
        deleted_count = 0
        progressed_us = node.env.time.monotonic_us()
        while node.env.time.monotonic_us() - progressed_us < STUCK_US:
            reports = (await node.member_calls.ask_all(_PURGE, request)).values()
            deleted_count += sum(report.deleted_count for report in reports)
            finished = [descriptor for report in reports for descriptor in report.finished]
            if cover_all(sorted(finished, key=lambda descriptor: descriptor.start)):
                return Purged(deleted_count, sum(report.protected_count for report in reports))
            if any(report.split_count or report.deleted_count for report in reports):
                progressed_us = node.env.time.monotonic_us()
            await asyncio.sleep(PAUSE_S)
        raise UnavailableError(
            "some dropped data may not have been deleted, because a range is unavailable",
            detail=f"The data in {deleted_count} other ranges was deleted.",
            hint="Repeat the statement when all ranges have a quorum.",
        )

    async def _purge_own_ranges(self, request: PurgeRequest) -> PurgeReport:
        node = self._node
        node.engine.hurry_reclaiming()  # This also covers the ranges that the node only follows.
        spans = await read_retired(node, TIMESTAMP_MAX)
        protections = []
        if not request.ignores_protection:
            protections = [*await read_protections_in_force(node), *await node.sql.slot_protections()]
            # A shared snapshot gets a stored protection only when it is old.
            protections += [ProtectedTimestamp(at, ()) for at in await node.sql.all_shared_snapshots()]
        report = PurgeReport()
        deadline_us = node.env.time.monotonic_us() + ROUND_US
        for replica in list(node.store.leaders()):
            await self._purge_range(replica, spans, protections, report, deadline_us)
            await asyncio.sleep(0)
        return report

    async def _purge_range(
        self,
        replica: Replica,
        spans: list[RetiredSpan],
        protections: list[ProtectedTimestamp],
        report: PurgeReport,
        deadline_us: int,
    ) -> None:
        """Take the next step for one range, if there is one and the round has time for it, and add it to the report."""
        node = self._node
        holder = replica.leaseholder
        if holder is None or not holder.may_change():
            return
        descriptor = holder.state.descriptor
        is_protected = False
        for span in spans:
            start = max(span.start, descriptor.start)
            end = min(span.end, descriptor.end)
            if start >= end or not holds_much(node.engine, start, end):
                continue
            if any(protected.at <= span.at and protected.covers(start, end) for protected in protections):
                is_protected = True
                continue
            if node.env.time.monotonic_us() > deadline_us:
                return
            if cuts := [key for key in (end, start) if descriptor.start < key < descriptor.end]:
                for key in cuts:
                    await node.split_queue.split(key, mergeable=True)
                report.split_count += 1
            elif await self._garbage.delete_span(replica, start, end, Timestamp(span.at + 1)):
                report.deleted_count += 1
            return
        report.protected_count += is_protected
        report.finished.append(descriptor)
