"""`Parts`, through which the handlers of requests reach the state of one leaseholder."""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from txndb.clock import TimeSource
from txndb.ranges.leaseholder.boundaries import Boundaries
from txndb.ranges.leaseholder.closed_timestamps import ClosedTimestamps
from txndb.ranges.leaseholder.commit_wait import CommitWait
from txndb.ranges.leaseholder.ingest_gate import IngestGate
from txndb.ranges.leaseholder.locking import Locking
from txndb.ranges.leaseholder.proposals import Leadership, Proposals
from txndb.ranges.leaseholder.throttle import WriteThrottle
from txndb.ranges.leaseholder.timestamps import Timestamps
from txndb.ranges.leaseholder.waits import Waits
from txndb.ranges.locks import LockTable
from txndb.ranges.meter import Meter
from txndb.ranges.pacing import ResolvePacer
from txndb.ranges.reading import ReplicaReader
from txndb.ranges.state import RangeState


class Parts(msgspec.Struct, frozen=True, kw_only=True, eq=False):
    """The objects that a leaseholder uses throughout its term. Each owns one kind of state, and handlers own none."""

    state: RangeState
    reader: ReplicaReader
    leadership: Leadership
    time: TimeSource
    locks: LockTable
    locking: Locking
    boundaries: Boundaries
    timestamps: Timestamps
    closed_timestamps: ClosedTimestamps
    commit_wait: CommitWait
    waits: Waits
    proposals: Proposals
    throttle: WriteThrottle
    ingest_gate: IngestGate
    pacer: ResolvePacer
    meter: Meter
    is_at_rest: Callable[[], bool]
    may_answer: Callable[[], bool]
