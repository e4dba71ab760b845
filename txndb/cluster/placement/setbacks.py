"""Remembers the nodes that have wasted replica ids, of which a range has a limited number.

A learner that is dropped wastes an id, and so does a voter that has to be replaced. Two pauses keep a node from causing
that again and again:

1. A process whose learners fail, perhaps because the snapshot fills its disk, is skipped for a time that doubles with
   each failure in a row. That time is at most about an hour, except for a range that is short of ids.
2. A restart ends that pause, because an operator may have repaired the node. But the time for which a new process must
   have run doubles with each earlier one that wasted an id. A node in a crash loop so wastes ids only until that time
   exceeds the life of its processes.

Each leader keeps its own record in memory. A node's record is forgotten when a process has run for a day without
wasting an id.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec

from txndb.cluster.wire.messages import Member
from txndb.primitives.ids import NodeId

PAUSE_US: Final = 250_000
"""The pause that the doubling starts from."""
DOUBLINGS_MAX: Final = 14
FORGOTTEN_AFTER_US: Final = 86_400_000_000


class _Record(msgspec.Struct):
    incarnation: int
    started_us: int
    """The monotonic time since which that process is known to run."""
    failed_processes: int = 0
    """How many earlier processes of the node wasted an id."""
    has_wasted: bool = False
    failed_learners: int = 0
    failed_us: int = 0


class Setbacks:
    """The record of wasted replica ids on one leader. All times are monotonic."""

    def __init__(self) -> None:
        self._records: dict[NodeId, _Record] = {}

    def observe(self, members: Iterable[Member], now_us: int) -> None:
        """Take note of the restarts of the nodes that have a record."""
        if not self._records:
            return
        for member in members:
            record = self._records.get(member.node)
            if record is None:
                continue
            if member.incarnation != record.incarnation:
                failed_processes = record.failed_processes + record.has_wasted
                self._records[member.node] = _Record(member.incarnation, now_us, failed_processes)
            elif now_us - record.started_us > FORGOTTEN_AFTER_US and not record.has_wasted:
                del self._records[member.node]

    def on_lost_voter(self, member: Member, now_us: int) -> None:
        """Record that a voter is being replaced because its node is dead."""
        self._record_of(member, now_us).has_wasted = True

    def on_failed_learner(self, member: Member, now_us: int) -> None:
        record = self._record_of(member, now_us)
        record.has_wasted = True
        record.failed_learners += 1
        record.failed_us = now_us

    def on_promotion(self, node: NodeId) -> None:
        if (record := self._records.get(node)) is not None:
            record.failed_learners = 0

    def _record_of(self, member: Member, now_us: int) -> _Record:
        self.observe([member], now_us)
        return self._records.setdefault(member.node, _Record(member.incarnation, now_us))

    def unproven(self, now_us: int) -> set[NodeId]:
        """Return the nodes whose processes have not run for long enough after their predecessors' failures."""
        return {
            node
            for node, record in self._records.items()
            if record.failed_processes and now_us - record.started_us < PAUSE_US << record.failed_processes
        }

    def skipped(self, now_us: int, *, ids_are_short: bool = False) -> set[NodeId]:
        """Return the nodes that must not get a new replica now."""
        skipped = self.unproven(now_us)
        for node, record in self._records.items():
            doublings = (
                record.failed_learners if ids_are_short else min(record.failed_learners, DOUBLINGS_MAX)
            )
            if doublings and now_us - record.failed_us < PAUSE_US << doublings:
                skipped.add(node)
        return skipped
