"""The checks for a one-phase commit or prepare that writes keys which it has not locked beforehand.

Those keys must be free to lock, and the keys listed in `absent` must not exist. Such a request never waits for a lock
and wounds no transaction (rule K2): it is declined, and nothing is changed. A delayed duplicate might still find the
locks free, so the gateway records ABORTED before it acts on the refusal (`txndb.txn.commit`).
"""

from __future__ import annotations

from typing import Final

from txndb.ranges import api
from txndb.ranges.locks import LockEntry, LockTable
from txndb.ranges.state import RangeState
from txndb.storage import mvcc

BUSY: Final = api.Declined()
EXISTS: Final = api.Declined(exists=True)


def decline(
    request: api.CommitRequest, entry: LockEntry, locks: LockTable, state: RangeState
) -> api.Declined | None:
    """Return `Declined` if the request's `unlocked` keys are not free or an `absent` key exists, and otherwise None.

    After None, the caller must propose the request before handling anything else. It will commit above every version in
    the range, including the deletion of a key that was found absent (T5).
    """
    if request.unlocked and not locks.can_take(entry, request.unlocked):
        return BUSY
    if request.absent:
        stored = mvcc.get_newest(state.engine, request.absent, 0, state.max_applied_ts)
        if stored is None or stored[0].count(None) != len(request.absent):
            return EXISTS
    if not request.token and type(request) is api.Prepare and _may_be_resolved(request, state):
        return BUSY
    return None


def _may_be_resolved(request: api.Prepare, state: RangeState) -> bool:
    """Whether this may be a delayed duplicate of a prepare whose transaction has already committed.

    Only one range records the outcome. In the others, the only evidence is a version of a written key at or above the
    request's candidate timestamp.
    """
    if state.max_applied_ts < request.candidate:
        return False
    newest = mvcc.get(state.engine, request.writes[0][0])[1]
    return max(newest, state.gc_threshold) >= request.candidate
