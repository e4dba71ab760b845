"""Decides whether a 1PC or a prepare may take the locks that it still lacks, and checks the keys it expects absent.

Such a request never waits for a lock and wounds no transaction (rule K2): it is declined, and nothing is changed. A
late copy may find the locks free, so the gateway records ABORTED before it acts on the refusal (`txndb.txn.commit`).
"""

from __future__ import annotations

from typing import Final

from txndb.ids import TIMESTAMP_MAX
from txndb.ranges import api
from txndb.ranges.locks import LockEntry, LockTable
from txndb.ranges.state import RangeState
from txndb.storage import mvcc

BUSY: Final = api.Declined()
EXISTS: Final = api.Declined(exists=True)


def decline(
    request: api.CommitRequest, entry: LockEntry, locks: LockTable, state: RangeState
) -> api.Declined | None:
    """Return the refusal, or None if the request may be proposed in this step. Its bound will be above every version
    here, including the deletion of a key that it found absent (T5)."""
    if request.unlocked and not locks.can_take(entry, request.unlocked):
        return BUSY
    if request.absent:
        stored = mvcc.get_all(state.engine, request.absent, TIMESTAMP_MAX, 0)
        if stored is None or stored[0].count(None) != len(request.absent):
            return EXISTS
    if not request.token and type(request) is api.Prepare and _may_be_resolved(request, state):
        return BUSY
    return None


def _may_be_resolved(request: api.Prepare, state: RangeState) -> bool:
    """Whether this may be a late duplicate of a prepare that has committed. Outside the anchor's range, the only
    evidence is the versions that it wrote, which are at or above its candidate timestamp.
    """
    if state.max_applied_ts < request.candidate:
        return False
    newest = mvcc.get(state.engine, request.writes[0][0])[1]
    return max(newest, state.gc_threshold) >= request.candidate
