"""Follower reads: historical reads at any replica, without a lease or locks (G15).

A replica has every version up to its closed timestamp, except those of transactions that are still prepared. A read
that meets one of these goes to the leaseholder, and waits there.
"""

from __future__ import annotations

from txndb.exceptions import TxndbError
from txndb.primitives.ids import Timestamp
from txndb.ranges import api
from txndb.ranges.reading import ReplicaReader
from txndb.ranges.state import RangeState


def read_closed(reader: ReplicaReader, request: api.SnapshotGet | api.SnapshotScan) -> api.Response | None:
    """Return the response that the leaseholder would give, or None if only the leaseholder can give it."""
    if isinstance(request, api.SnapshotGet):
        start = min(request.keys)
        end = max(request.keys) + b"\0"
    else:
        start, end = api.bounding_span(request)
    state = reader.state
    if not state.descriptor.contains_span(start, end):
        return None
    if not state.gc_threshold <= request.at <= readable_ts(state, start, end):
        return None
    if isinstance(request, api.SnapshotGet):
        gathered = reader.gather(request.keys, request.at)
        return None if gathered is None else api.Values(b"", gathered[0], Timestamp(0))
    try:
        return None if request.period is not None else reader.page(request, request.at)
    except TxndbError as error:
        return api.Refused(error.code, error.message, error.detail)


def readable_ts(state: RangeState, start: bytes, end: bytes) -> Timestamp:
    """Return the newest timestamp at which this replica can serve a follower read of [start, end).

    That is its closed timestamp, or lower if a prepared transaction may still commit in the span at or below it.
    """
    undecided = (
        prepared.bound - 1 for prepared in state.prepares.values() if prepared.part_of(start, end) is not None
    )
    return Timestamp(min([state.closed_ts, *undecided]))
